# shellcheck shell=bash disable=SC2154
# Reseeds the kernel's random number generator, and records when, and whether the kernel had already done so by itself.
# The caller sets: bytes (random, in hexadecimal), record (the path of the record).
set -eu -o pipefail

# printf is a shell builtin, so the bytes do not appear in the process list.
printf %s "$bytes" | perl -e 'open my $random, "+<", "/dev/urandom" or die "/dev/urandom: $!\n";
  syswrite $random, pack "H*", <STDIN>;
  ioctl $random, 0x5207, 0 or die "RNDRESEEDCRNG: $!\n"'

read -r uptime _ </proc/uptime
mkdir -p /run/ktcw
read -r _ _ before 2>/dev/null <"$record" || before=-
last=$(dmesg | sed -n 's/^\[ *\([0-9.]*\)\].*crng reseeded due to virtual machine fork.*/\1/p' | tail -n 1)
if [ -n "$last" ] && [ "$last" != "$before" ]; then by='kernel'; else by='command'; fi
echo "$uptime $by ${last:--}" >"$record"
