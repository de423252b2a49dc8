#!/usr/bin/env bash
# Stands in for ktcw-vm on simulated clusters. It prints its arguments, refuses to rewind, and runs a drill until it is interrupted.
case $* in
  "snapshot restore"*)
    printf 'error: a fault is active\nNo changes were made.\nhint: ktcw-vm fault repair -c ktcw\n' >&2
    exit 1
    ;;
  "drill run"*)
    trap 'exit 130' INT
    echo "measuring the baseline"
    for _ in {1..300}; do sleep 0.1; done
    ;;
  *) printf '[%s]' "$@" && echo ;;
esac
