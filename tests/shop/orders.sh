#!/bin/sh
# The web front end, as a CGI program. POST /cgi-bin/orders?NUMBER stores an order. GET lists all orders, from either database.
export PGCONNECT_TIMEOUT=2
if [ "$REQUEST_METHOD" = POST ]; then
  hosts=db-0.db query="INSERT INTO orders VALUES (:'id')"
else
  hosts=db-0.db,db-1.db query='SELECT id FROM orders'
fi
if rows=$(echo "$query" | psql --host="$hosts" --quiet --no-align --tuples-only -v ON_ERROR_STOP=1 -v id="$QUERY_STRING" 2>&1); then
  status='200 OK'
else
  status='503 Service Unavailable'
fi
printf 'Status: %s\r\nContent-Type: text/plain\r\n\r\n%s\n' "$status" "$rows"
