#!/usr/bin/sh
# The entry point of the image. It passes its arguments to redis-server.
# shellcheck shell=sh
set -eu

# After a power cut, the log can end in zeros, because its new length has reached the disk and its data has not. Redis then refuses
# to start with "Bad file format". This is the repair that it advises: cut the log off after its last complete command.
directory=/data/appendonlydir
manifest=appendonly.aof.manifest
if [ -e $directory/$manifest ] && ! redis-check-aof $directory/$manifest >/dev/null; then
  (cd $directory && echo y | redis-check-aof --fix $manifest)
fi
exec redis-server "$@"
