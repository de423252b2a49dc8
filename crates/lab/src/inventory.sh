# Prints what a repair may change on a node, one "NAME<tab>STATE" per line. It runs all the time, so it starts few processes.
# With DEPTH=content, the state of a file is its content, and a service has none, so that a change which was undone does not show.
# shellcheck shell=bash disable=SC2154
places=(/etc /root /var/tmp /usr/local/sbin /run/containers/systemd)
file=%C@ service=%l
if [ "$DEPTH" = content ]; then
  file='%m %u %l' service=running
  { find "${places[@]}" -type f -size -8M -exec cksum {} + 2>/dev/null || true; } | sed -E 's/^([0-9]+ [0-9]+) (.*)/the content of \2\t\1/'
fi
# systemd keeps a link for each unit that runs, whose target is new after every start. Not every node has every place.
find "${places[@]}" /var/lib/etcd /run/systemd/units \
  -path '/var/lib/etcd/*' -prune -printf '%p\tthere\n' -o \
  -path '/run/systemd/units/*' \( -name 'invocation:*.service' ! -name '*@*' ! -name '*:systemd-*' -printf "%f\t$service\n" -o -true \) -o \
  ! -type d -printf "%p\t$file\n" 2>/dev/null || true
# Kubernetes creates its own tables when it needs them.
while read -r table; do
  [[ $table =~ ^table\ ip6?\ (kube-proxy|filter|mangle|nat|raw)$ ]] || printf 'the firewall %s\tthere\n' "$table"
done < <(exec nft list tables)
read -r boot </proc/sys/kernel/random/boot_id
printf 'the clock\t%s\nboot\t%s\n' $(((EPOCHSECONDS - NOW) / 600)) "$boot"
