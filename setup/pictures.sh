#!/usr/bin/env bash
# Usage: setup/pictures.sh
# Creates the pictures of the documentation. Needs a running cluster with three controllers and two workers.
#
#   docs/pictures/ui.webp     an election on the page
#   docs/pictures/top.svg     the live view during drill leader-kill
#   docs/pictures/drill.svg   the timeline in the report of that drill
#   docs/pictures/tour.svg    a step of the tour
#
# docs/pictures/report.png is a screenshot, 1100 pixels wide, of the HTML report of a run like the one in docs/your-application.md.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

pictures=docs/pictures
columns=100
work=$(mktemp -d)
terminal() { tmux -f /dev/null -L "ktcw-pictures-$$" "$@"; }
trap 'terminal kill-server 2>/dev/null || true; rm -rf -- "$work"' EXIT

# start ROWS COMMAND…: runs a command in a terminal of that height.
start() { terminal new-session -d -x "$columns" -y "$1" -- "${@:2}"; }
screen() { terminal capture-pane -p -e; }

# wait_for PATTERN: waits until a line on the screen matches.
wait_for() {
  for _ in $(seq 300); do
    if terminal capture-pane -p | grep -qE -- "$1"; then return; fi
    sleep 0.2
  done
  screen >&2
  die 1 "the terminal does not show '$1'"
}

# to_svg TITLE: converts a captured screen to SVG.
to_svg() {
  awk -v title="$1" -v columns="$columns" '
    function escaped(text) {
      gsub(/&/, "\\&amp;", text); gsub(/</, "\\&lt;", text); gsub(/>/, "\\&gt;", text)
      return text
    }
    function span(text) {
      if (text == "") return ""
      class = colour (bold ? " bold" : "") (dim ? " dim" : "") (underlined ? " underlined" : "")
      sub(/^ /, "", class)
      return class == "" ? escaped(text) : "<tspan class=\"" class "\">" escaped(text) "</tspan>"
    }
    function style(codes, list, count, i) {
      count = split(codes, list, ";")
      if (count == 0) list[count = 1] = 0
      for (i = 1; i <= count; i++) {
        if (list[i] == 0) { colour = ""; bold = dim = underlined = 0 }
        else if (list[i] == 1) bold = 1
        else if (list[i] == 2) dim = 1
        else if (list[i] == 4) underlined = 1
        else if (list[i] == 22) bold = dim = 0
        else if (list[i] == 24) underlined = 0
        else if (list[i] == 39) colour = ""
        else if (list[i] == 38 && list[i + 1] == 5) { colour = names[30 + list[i + 2]]; i += 2 }
        else if (list[i] in names) colour = names[list[i]]
      }
    }
    BEGIN { names[31] = "red"; names[32] = "green"; names[33] = "yellow" }
    {
      count = split($0, parts, "\033\\[")
      line = span(parts[1])
      for (i = 2; i <= count; i++) {
        end = index(parts[i], "m")
        style(substr(parts[i], 1, end - 1))
        line = line span(substr(parts[i], end + 1))
      }
      lines[NR] = line
      if (line != "") last = NR
    }
    END {
      width = int(columns * 7.83) + 32; height = last * 17 + 28
      print "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 " width " " height "\" width=\"" width "\" role=\"img\" aria-label=\"" title "\">"
      print "<style>"
      print "  svg { --ink: #1c2128; --back: #f6f8fa; --line: #d6d9de; --red: #b3261e; --green: #1a7f37; --yellow: #9a6700; }"
      print "  @media (prefers-color-scheme: dark) {"
      print "    svg { --ink: #e6e8eb; --back: #15181c; --line: #353b43; --red: #ff7b72; --green: #56d364; --yellow: #e3b341; }"
      print "  }"
      print "  rect { fill: var(--back); stroke: var(--line); }"
      print "  text { font: 13px ui-monospace, \"DejaVu Sans Mono\", Menlo, Consolas, monospace; fill: var(--ink); white-space: pre; }"
      print "  .red { fill: var(--red); } .green { fill: var(--green); } .yellow { fill: var(--yellow); }"
      print "  .bold { font-weight: 700; } .dim { opacity: .65; } .underlined { text-decoration: underline; }"
      print "</style>"
      print "<rect x=\".5\" y=\".5\" width=\"" width - 1 "\" height=\"" height - 1 "\" rx=\"6\"/>"
      for (i = 1; i <= last; i++)
        if (lines[i] != "") print "<text x=\"16\" y=\"" i * 17 + 9 "\" xml:space=\"preserve\">" lines[i] "</text>"
      print "</svg>"
    }'
}

mkdir -p "$pictures"

say "an election on the page"
tests/page/node.sh election.mjs "$work" >"$work/frames"
mapfile -t frames <"$work/frames"
img2webp -loop 0 -min_size "${frames[@]}" -o "$pictures/ui.webp"

say "the live view, during drill leader-kill"
start 22 bin/ktcw-vm top
wait_for '^controller-2 .*active'
bin/ktcw-vm drill run leader-kill >"$work/drill.txt" &
drill=$!
while kill -0 "$drill" 2>/dev/null; do
  screen >"$work/now"
  # Keep the last screen that shows the dead member and its successor.
  if sed 's/\x1b[^m]*m//g' "$work/now" | grep -qE '^controller-.* silent' && grep -q LEADER "$work/now"; then mv "$work/now" "$work/top"; fi
  sleep 0.2
done
wait "$drill" || die 1 "the drill did not pass: $(cat "$work/drill.txt")"
terminal kill-server
to_svg "ktcw-vm top during a drill" <"$work/top" >"$pictures/top.svg"

say "the timeline in its report"
page=$(bin/ktcw-vm drill report --html)
{
  sed -n '/<svg.* id="timeline">/{s/<svg /<svg xmlns="http:\/\/www.w3.org\/2000\/svg" width="1000" /p;q}' "$page"
  sed -n '/<style>/,/<\/style>/p' "$page" | grep -vE '^(body|h1|p|table|th|td|dl|\.verdict|\.key)' | sed 's/^svg { width[^}]*}//'
  echo '<style>svg { background: var(--back); }</style>'
  sed -n '/<svg.* id="timeline">/,/<\/svg>/p' "$page" | sed 1d
} >"$pictures/drill.svg"

say "a step of the tour"
start 60 bin/ktcw-vm tour --step 6
wait_for 'Enter: run it'
terminal send-keys Enter
wait_for '^result: '
# Remove the next step, and wrap lines between words.
terminal capture-pane -p -J | sed '/^\[7\//,$d; s/ *$//' | fold -s -w "$columns" | cat -s | sed 1d >"$work/tour"
terminal kill-server
to_svg "a step of ktcw-vm tour" <"$work/tour" >"$pictures/tour.svg"
