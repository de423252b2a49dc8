# Flushes the device $disk, and prints the type of its mapping, its last option, and the milliseconds that the flush took.
# The caller sets $disk, and reads $target and $options from the mapping.
# shellcheck shell=bash disable=SC2154,SC2086
read -r from _ </proc/uptime
sync "/dev/mapper/$disk"
read -r to _ </proc/uptime
# The uptime has two decimal places.
echo $target ${options##* } $(((${to/./} - ${from/./}) * 10))
