#!/bin/bash
# Writes the readiness of this node's API server to a file that keepalived tracks: 1 after a successful check, 0 after two failed checks
# in a row. A single curl process makes all checks, each on a new connection. One process per check would need ten times the CPU time.
ready=/run/apiserver-ready
now='' written='' missed=0
# curl limits the time of each check. A timeout of `read` would follow the wall clock, which may jump.
while read -r status; do
    if [[ $status == 200 ]]; then now=1 missed=0; elif ((++missed > 1)); then now=0; fi
    if [[ $now != "$written" ]]; then echo "$now" >"$ready"; fi
    written=$now
done < <(exec curl --silent --output /dev/null --write-out '%{stderr}%{http_code}\n' --rate {{ 3600 / timers.vip_check_s }}/h \
    --max-time {{ timers.vip_timeout_s }} --cacert /etc/kubernetes/pki/ca.pem --no-sessionid --header 'Connection: close' \
    'https://127.0.0.1:6443/readyz?[1-1000000000]' 2>&1)
# curl has exited. systemd restarts this script.
exit 1
