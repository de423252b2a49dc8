#!/usr/bin/sh
# The entry point of the image. Its first argument is the broker's configuration, and the others are passed to Kafka.
# shellcheck shell=sh
set -eu

# Without its optimizing compiler, Java starts much sooner on one processor.
java='/java/bin/java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp /kafka/*'
set -f
if [ ! -e /data/kafka/meta.properties ]; then
  $java kafka.tools.StorageTool format --config "$1" --cluster-id ZXhhbXBsZS1jbHVzdGVyMQ
  busybox sync
fi
exec $java kafka.Kafka "$@"
