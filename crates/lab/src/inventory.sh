# Prints what a repair may change on a node, one "NAME<tab>STATE" per line.
# With DEPTH=content, the state of a file is its content, and a service has none, so that a change which was undone does not show.
# shellcheck shell=bash disable=SC2154
places=(/etc /root /var/tmp /usr/local/sbin /run/containers/systemd)
if [ "$DEPTH" = content ]; then
  find "${places[@]}" -type l -printf '%p\t%l\n' -o -type f -printf '%p\t%m %u\n' 2>/dev/null || true
  { find "${places[@]}" -type f -size -8M -exec cksum {} + 2>/dev/null || true; } | sed -E 's/^([0-9]+ [0-9]+) (.*)/the content of \2\t\1/'
  invocation=running
else
  find "${places[@]}" ! -type d -printf '%p\t%C@\n' 2>/dev/null || true
  invocation=%l
fi
find /var/lib/etcd -mindepth 1 -maxdepth 1 -printf '%p\tthere\n' 2>/dev/null || true
# systemd keeps a link for each unit that runs, whose target is new after every start.
find /run/systemd/units -name 'invocation:*.service' ! -name '*@*' ! -name '*:systemd-*' -printf "%f\t$invocation\n" | sed 's/^invocation://'
nft list tables | sed 's/.*/the firewall &\tthere/'
printf 'the clock\t%s\n' $(((EPOCHSECONDS - NOW) / 600))
printf 'boot\t%s\n' "$(</proc/sys/kernel/random/boot_id)"
