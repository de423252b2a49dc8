# shellcheck shell=bash
# The functions of the probe script. script.rs sets `token` before this text, and adds the calls after it.
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
shopt -s nullglob

# section NAME COMMAND...: prints the output of the command between two markers. The second one has its exit status.
section() {
  local name=$1 exit
  shift
  printf '@@%s begin %s\n' "${token:?}" "$name"
  "$@" 2>&1
  exit=$?
  printf '\n@@%s end %s %d\n' "$token" "$name" "$exit"
}

# lines PATTERN FILE...: works like `grep -H`, but without a process. It prints once at the end, because sshd sends a packet for each write.
lines() {
  local pattern=$1 file line all found=()
  shift
  for file; do
    mapfile -t all <"$file" || continue
    for line in "${all[@]}"; do
      # shellcheck disable=SC2053 # the pattern is a glob
      if [[ $line == $pattern ]]; then found+=("$file:$line"); fi
    done
  done
  printf '%s\n' "${found[@]}"
}

# certificates_of KUBECONFIG...: prints their lines with certificates. One that is named by its path is printed as if it were embedded.
# Private keys must not leave the node, although they may be in the same files.
certificates_of() {
  local with_path="^ *(certificate-authority|client-certificate): +[\"']?([^\"']+)" file line all path
  lines '*certificate*-data: *' "$@"
  for file; do
    mapfile -t all <"$file" || continue
    for line in "${all[@]}"; do
      [[ $line =~ $with_path ]] || continue
      path=${BASH_REMATCH[2]}
      [[ $path == /* ]] || path=${file%/*}/$path
      echo "$file:${BASH_REMATCH[1]}-data: $(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$path" | base64 --wrap 0)"
    done
  done
}
