#!/usr/bin/env bash
# libfaketime 0.9.10, with a slowed clock: it stretches the timeout of ppoll only if that is at least one second, although it stretches
# every timeout of poll. An event loop that uses ppoll, such as QEMU's, wakes too early and goes back to sleep many times for each timer.
#
# Seen (at a quarter of the speed, real time divided by the timeout):
#   poll, 900 ms: 4
#   ppoll, 900 ms: 1
#   ppoll, 1000 ms: 4
#
# Needs Debian 12 and a C compiler.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -qq download libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb --extract libfaketime_*.deb .

cc -o waiter -x c - <<'C'
#define _GNU_SOURCE
#include <poll.h>
#include <stdlib.h>
#include <string.h>
int main(int argc, char **argv) {
  int ms = atoi(argv[2]);
  struct timespec timeout = {ms / 1000, ms % 1000 * 1000000L};
  return strcmp(argv[1], "poll") ? ppoll(NULL, 0, &timeout, NULL) : poll(NULL, 0, ms);
}
C

measure() {
  local began
  began=$(date +%s%3N)
  LD_PRELOAD=$(echo "$work"/usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME='+0 x0.25' ./waiter "$1" "$2"
  echo "$1, $2 ms: $((($(date +%s%3N) - began + $2 / 2) / $2))"
}

seen=$(measure poll 900 && measure ppoll 900 && measure ppoll 1000)
echo "$seen"
[ "$seen" = "$expected" ]
