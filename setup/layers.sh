#!/usr/bin/env bash
# Fails if modules with the same parent form a cycle, if one command uses another, or if a crate has a forbidden dependency. A module counts
# together with its submodules. Test code does not count.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints "USER USED" for the modules in directory $1, cut off at depth $2, or else where their paths part.
dependencies() (
  cd "$1"
  # shellcheck disable=SC2016 # the variables are Perl's
  find . -name '*.rs' ! -path '*tests*' ! -path ./lib.rs ! -path ./main.rs -print0 | DEPTH=${2:-} xargs -0 perl -0777 -ne '
    s/^#\[cfg\(test\)\]\n\S* ?mod \w+ \{.*//ms;
    s,//.*,,g;
    1 while s/([\w:]+::)\{([^{}]*)\}/my $prefix = $1; join ",", map "$prefix$_", $2 =~ m,[\w:]+,g/e; # a::{b, c} is a::b, a::c
    my @own = split "/", $ARGV =~ s,^\./|(/mod)?\.rs$,,gr;
    while (/\b(?:crate::|((?:super::)+))([\w:]+)/g) {
      my @used = ($1 ? @own[0 .. $#own - length($1) / length("super::")] : (), split "::", $2);
      my $shared = 0;
      $shared++ while $shared < @own and $own[$shared] eq $used[$shared];
      my $last = $ENV{DEPTH} ? $ENV{DEPTH} - 1 : $shared;
      next if $last > $#own;
      my ($from, $to) = map join("/", @$_[0 .. $last]), \@own, \@used;
      print "$from $to\n" if $from ne $to and (-e "$to.rs" or -d $to);
    }' | sort -u
)

status=0
for sources in src crates/*/src; do
  dependencies "$sources" | tsort >/dev/null || { echo "these modules of $sources use each other" >&2 && status=1; }
done
if dependencies crates/commands/src 2 | grep .; then
  echo "the first command uses the second; move what they share to crates/engine" >&2 && status=1
fi
# The judge must reach no cluster, and a change to the labs must not rebuild what runs drills.
for rule in judge:engine drill:lab; do
  if cargo tree --locked --package "ktcw-${rule%:*}" --edges normal,build,dev --prefix none | grep "^ktcw-${rule#*:} "; then
    echo "crates/${rule%:*} must not depend on crates/${rule#*:}" >&2 && status=1
  fi
done
exit "$status"
