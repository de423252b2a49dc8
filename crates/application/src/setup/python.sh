# Usage: sh -e python.sh check|install DIRECTORY PYTHON_VERSIONS [PACKAGE…]
# `check` succeeds if DIRECTORY is a complete virtual environment. `install` makes it one.
# shellcheck shell=sh
verb=$1 directory=$2 versions=$3
shift 3

# After an upgrade of Python, the environment's interpreter still starts, but no longer finds the packages.
is_complete() { [ -e "$directory/complete" ] && [ "$(cat "$directory/complete")" = "$("$directory/bin/python" --version)" ]; }

if [ "$verb" = check ]; then
    is_complete
    exit
fi
mkdir -p "${directory%/*}"
exec 9>"$directory.lock"
flock 9
if is_complete; then exit; fi
trap 'is_complete || rm -rf -- "$directory"' EXIT
python3 -m venv --clear "$directory"
"$directory/bin/python" -c '
import platform, sys
from pip._vendor.packaging.specifiers import SpecifierSet
if platform.python_version() not in SpecifierSet(sys.argv[1]):
    sys.exit(f"the script requires Python {sys.argv[1]}, but python3 is {platform.python_version()}")
' "$versions"
[ $# -eq 0 ] || "$directory/bin/python" -m pip install --quiet --no-input --disable-pip-version-check --no-user -- "$@"
# A power cut must not leave an environment that only looks complete.
sync -f "$directory"
"$directory/bin/python" --version >"$directory/complete"
