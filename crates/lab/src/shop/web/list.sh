#!/bin/sh
# Lists the orders of all replicas of `orders`. It goes on until two in a row do not answer.
printf 'Content-Type: text/plain\r\n\r\n'
replica=0 silent=0
while [ "$silent" -lt 2 ]; do
  if wget -q -T 5 -O - "http://orders-$replica.orders-pods.lab-shop.svc.cluster.local.:8080/cgi-bin/list" 2>/dev/null; then
    silent=0
  else
    silent=$((silent + 1))
  fi
  replica=$((replica + 1))
done
