#!/usr/bin/env bash
# Usage: tests/page/node.sh ARGUMENT…
# Runs Node.js in this directory, with Playwright and the path of Chromium.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root/tests/page"

KTCW_BROWSER=$(command -v chromium chromium-browser google-chrome | head -n 1) || true
[ -n "$KTCW_BROWSER" ] || die "$EX_HOST" "no browser found; run: setup/install.sh browser"
playwright=$("$root/setup/tool.sh" playwright-core)
export KTCW_BROWSER NODE_PATH=${playwright%/bin/*}/node_modules
exec node "$@"
