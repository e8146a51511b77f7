#!/usr/bin/env bash
# Installs the newest runtimes, package managers and libraries, without pins. Without micromamba, the tests are skipped.
#   cluster-tests/js/toolchains/prepare.sh DIRECTORY
#
#   DIRECTORY/conda     Node.js, Python and uv, from conda-forge
#   DIRECTORY/tools     pm2, pnpm, Bun and both lines of Yarn, from npm
#   DIRECTORY/workers   a copy of workers/, whose tests then use these runtimes and libraries
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
mkdir -p "${1:?name a directory}"
cd "$1"
rm -rf conda tools workers docs node cluster-tests
command -v micromamba > /dev/null || exit 0

micromamba create --quiet --yes --prefix "$PWD/conda" --channel conda-forge nodejs python uv
export PATH=$PWD/conda/bin:$PATH
add() { npm install --loglevel=error --no-audit --no-fund --prefix "$@"; }

mkdir tools
echo '{ "allowScripts": { "bun": true, "pnpm": true } }' > tools/package.json
add tools pm2 pnpm bun yarn@1 @yarnpkg/cli-dist

mkdir workers
cp -R "$root"/workers/{node,python,test} workers/
ln -s "$root"/{docs,node,cluster-tests} .
echo '{ "workspaces": ["node"] }' > workers/package.json
add workers socket.io socket.io-client express express-session koa signal-exit tsx ws

uv venv --quiet --python conda/bin/python workers/.venv
names_in() { sed 's/==.*//' "$1"; }
names_in "$root/workers/requirements.txt" | grep -vxE 'mypy|ruff' | uv pip install --quiet --python workers/.venv --requirement -
names_in workers/test/apps/launched/requirements.txt |
    uv pip install --quiet --python workers/.venv --target workers/.venv/launchers --requirement -
cp workers/test/python/lean_imports.{py,pth} workers/.venv/lib/python*/site-packages/

echo "Node.js $(node --version), npm $(npm --version), $(python --version), $(uv --version)"
npm list --prefix tools
npm list --prefix workers --depth=0
uv pip list --quiet --python workers/.venv --format=freeze | xargs
