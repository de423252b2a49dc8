#!/bin/sh
# Lists the orders of all replicas of `orders`. Most of these names do not exist.
printf 'Content-Type: text/plain\r\n\r\n'
for replica in 0 1 2 3 4; do
  wget -q -T 5 -O - "http://orders-$replica.orders-pods.lab-shop.svc.cluster.local.:8080/cgi-bin/list" 2>/dev/null
done
