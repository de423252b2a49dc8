# shellcheck shell=bash
# Prints the number of cores that processes may use. Then counts for a second on up to $1 of them at once, and prints each result.
count() {
  local rounds i end=$((${EPOCHREALTIME/./} + 1000000))
  for ((rounds = 0; ${EPOCHREALTIME/./} < end && rounds < 100000; rounds++)); do
    for ((i = 0; i < 100; i++)); do :; done
  done
  echo "$rounds"
}
# nproc would print the values of these variables.
unset OMP_NUM_THREADS OMP_THREAD_LIMIT
cores=$(nproc)
echo "$cores"
for ((core = 0; core < cores && core < $1; core++)); do count & done
wait
