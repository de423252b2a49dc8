#!/bin/sh
# Stores an order, and confirms it when it is on the disk. The order `sample` takes the same way, but replaces the previous sample.
store() {
  if [ "$QUERY_STRING" = sample ]; then
    echo sample >/data/sample && sync /data/sample
  else
    echo "$QUERY_STRING" >>/data/orders && sync /data/orders
  fi
}
if store; then
  printf 'Content-Type: text/plain\r\n\r\nstored\n'
else
  printf 'Status: 500 Internal Server Error\r\n\r\n'
fi
