#!/usr/bin/env bash
# Checks the files of the clients' suite, in all their languages. Ends at the first tool that finds something.
set -euo pipefail
cd "$(dirname "$0")"

kit=$(./install.sh linters)
"$kit/bin/ruff" check --no-cache --config ruff.toml . ../openapi ../../docs
"$kit/bin/ruff" format --no-cache --config ruff.toml --diff . ../openapi ../../docs/*.py
shellcheck ./*.sh ../openapi/check.sh ../../scripts/{clients,tahu}.sh

kit=$(./install.sh node)
(cd "$kit" && node_modules/.bin/eslint --max-warnings 0 ./*.js && node_modules/.bin/tsc)
[ -d ../js/node_modules/sparkplug-client ] || npm ci --prefix ../js --no-audit --no-fund --loglevel=error
(cd ../js && "$kit/node_modules/.bin/eslint" --config "$kit/eslint.config.js" --max-warnings 0 plant.js)
"$kit/node_modules/.bin/tsc" --checkJs --noEmit --strict --skipLibCheck --module nodenext --target es2022 \
    --typeRoots "$kit/node_modules/@types" ../js/plant.js

kit=$(./install.sh go)
GOROOT=$kit/go CGO_ENABLED=0 "$kit/go/bin/go" vet -C adapters/go
"$kit/go/bin/gofmt" -d adapters/go | diff /dev/null -

# Compiles with -Xlint:all -Werror.
./install.sh java >/dev/null
