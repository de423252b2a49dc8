#!/bin/sh
# Lists the orders of this replica. A power cut may have left half a line at the end.
printf 'Content-Type: text/plain\r\n\r\n'
[ ! -e /data/orders ] || cat /data/orders
echo
