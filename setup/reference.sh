#!/usr/bin/env bash
# Usage: setup/reference.sh PROGRAM
# Prints the command reference as Markdown, from the program's own help.
# To update docs/commands.md: KTCW_WRITE_DOCS=1 cargo test --test docs
set -euo pipefail
program=$(realpath -- "${1:?usage: setup/reference.sh PROGRAM}")

# An empty environment, so that the caller's settings and terminal do not change the text.
help_of() { env -i KTCW_STATE_DIR=/nonexistent "$program" "$@" -h </dev/null 2>/dev/null; }

global_options() { help_of | sed -n '/^Global options:/,/^$/p' | sed '1d; /^$/d; /^  -[hV], /d'; }

# Removes the options that every command has, and an "Options:" heading without options.
without_common() {
  sed -e '/^Global options:/,/^$/d' -e '/^  -h, --help /d' | sed -e '/^Options:$/{N;/\n$/d}'
}

subcommands() { sed -n '/^Commands:/,/^$/s/^  \([a-z][a-z]*\) .*/\1/p' | grep -vx help || true; }

section() {
  local help name
  help=$(help_of "$@" | without_common)
  # The first paragraph says what the command does.
  printf '\n## %s\n\n%s\n\n%stext\n%s\n%s\n' "$*" "$(sed '/^$/,$d' <<<"$help")" "$fence" "$(sed '1,/^$/d' <<<"$help")" "$fence"
  while read -r name; do section "$@" "$name"; done < <(subcommands <<<"$help")
}

fence='```'
cat <<END
# Commands

This page is generated from the help texts of the program (\`--help\`). [File formats](formats.md) lists the exit codes.

All commands accept these options:

${fence}text
$(global_options)
  -h, --help               Print help
$fence
END
while read -r name; do section "$name"; done < <(help_of | sed -n '/^Global options:/q; s/^  \([a-z][a-z]*\) .*/\1/p')
