#!/usr/bin/env bash
# Installs glibc 2.17, a Wine prefix, and Python and Node.js for Windows: prepare.sh FOLDER
set -euo pipefail
script=$(realpath "$0")
folder=$(realpath --canonicalize-missing "$1")
[ ! "$folder/prepared" -nt "$script" ] || exit 0
mkdir -p "$folder"

from_conda() {
    micromamba create --quiet --yes --channel conda-forge --prefix "$folder/$1" "${@:2}"
}
from_conda glibc --no-deps sysroot_linux-64=2.17
# Newer versions of Python crash under Wine 8.
from_conda windows --platform win-64 python=3.11 pip nodejs=26

export WINEPREFIX=$folder/wine WINEDEBUG=-all
WINEDLLOVERRIDES='mscoree=;mshtml=' wine winecfg -v win10
# Rust takes its random numbers from a library that came after Wine 8.
library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
[ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" "$(dirname "$script")/random.c" -lbcrypt
wineserver --wait
touch "$folder/prepared"
