#!/usr/bin/env bash
# Checks the differential test itself: its linters and its unit tests. Ends at the first tool that finds something.
set -euo pipefail
cd "$(dirname "$0")/../.."

ruff=$(tests/clients/install.sh linters)/bin/ruff
"$ruff" check --no-cache --config scripts/ruff.toml tests/differential
"$ruff" format --no-cache --config scripts/ruff.toml --diff tests/differential
shellcheck tests/differential/check.sh scripts/differential.sh

cache=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/differential
# mypy reads only the syntax of the Python that runs it.
cache+=-$(python3 -c 'import sys; print(sys.implementation.cache_tag)')
"$cache/bin/python" -m pip --version >/dev/null 2>&1 || python3 -m venv --clear "$cache"
"$cache/bin/python" -m pip install --quiet --disable-pip-version-check --requirement tests/differential/linters.txt
"$cache/bin/python" -m mypy --strict --cache-dir "$cache/mypy" tests/differential

python3 -m unittest discover --top-level-directory tests --start-directory tests/differential/unit
