#!/usr/bin/env bash
# Installs the newest releases of frameworks that create the Socket.IO server themselves, and of test runners, beside the worker packages.
#   cluster-tests/js/frameworks/prepare.sh DIRECTORY
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
mkdir -p "${1:?name a directory}"
cd "$1"
rm -rf .venv node_modules package-lock.json python

echo '{ "private": true }' > package.json
npm install --loglevel=error --no-audit --no-fund --install-links sails sails-hook-sockets socket.io socket.io-client jest vitest "$root/workers/node"
npm list --install-links --depth=0

# pip builds a package inside its source directory, so it gets a copy.
cp -R "$root/workers/python" python
python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check --no-compile nicegui pytest pytest-xdist './python[socketio]'
.venv/bin/pip list --disable-pip-version-check --format=freeze | grep -E '^(nicegui|pytest|pytest-xdist|python-socketio)='
