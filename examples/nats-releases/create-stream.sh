#!/bin/sh
# The drill ends this script if the servers never accept the stream.
until echo '{"id": 0, "op": "create"}' | python3 ../nats/client.py | grep '"ok"'; do sleep 1; done
