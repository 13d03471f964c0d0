#!/usr/bin/env bash
# Checks the files of the clients' suite, in all their languages. Ends at the first tool that finds something.
set -euo pipefail
cd "$(dirname "$0")"

kit=$(./install.sh linters)
"$kit/bin/ruff" check --no-cache --config ruff.toml . ../openapi ../../docs
"$kit/bin/ruff" format --no-cache --config ruff.toml --diff . ../openapi ../../docs/*.py
shellcheck ./*.sh ../openapi/check.sh ../../scripts/{affected,clients,keycloak,require,tahu}.sh

kit=$(./install.sh node)
(cd "$kit" && node_modules/.bin/eslint --max-warnings 0 ./*.js && node_modules/.bin/tsc)
npm ls --prefix ../js >/dev/null 2>&1 || npm ci --prefix ../js --no-audit --no-fund --loglevel=error
(cd ../js && "$kit/node_modules/.bin/eslint" --config "$kit/eslint.config.js" --max-warnings 0 plant.js)
"$kit/node_modules/.bin/tsc" --checkJs --noEmit --strict --skipLibCheck --module nodenext --target esnext \
    --typeRoots "$kit/node_modules/@types" --types node ../js/plant.js

../../scripts/require.sh go
CGO_ENABLED=0 go vet -C adapters/go
gofmt -d adapters/go | diff /dev/null -

# Compiles with -Xlint:all -Werror.
./install.sh java >/dev/null
