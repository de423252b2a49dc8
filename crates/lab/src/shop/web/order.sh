#!/bin/sh
# Passes an order on to one replica of `orders`. The customer gets a confirmation only if that has stored it.
if wget -q -T 2 -O /dev/null "http://orders.lab-shop.svc.cluster.local./cgi-bin/order?$QUERY_STRING"; then
  printf 'Content-Type: text/plain\r\n\r\nconfirmed\n'
else
  printf 'Status: 503 Service Unavailable\r\n\r\n'
fi
