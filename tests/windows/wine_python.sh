#!/usr/bin/env bash
# wine_python.sh FOLDER ARGUMENT...: runs the Python that install_wine.sh has put into this folder.
set -euo pipefail
folder=$(realpath "$1")
shift

export WINEPREFIX=$folder/prefix WINEPATH="Z:$folder/python;Z:$folder/python/Library/bin" WINEDEBUG=-all
# No downloads of .NET and a browser, no debugger, no menus. The mount manager would make each `os.stat` four times slower.
export WINEDLLOVERRIDES="mscoree,mshtml,winedbg.exe,winemenubuilder.exe,mountmgr.sys=d"
# The broadcast of Wine 8's own C++ library does not end a timed wait in RocksDB, whose close would then seem to hang.
WINEDLLOVERRIDES+=";msvcp140=n"
export LC_ALL=C.UTF-8  # For the names of files. Programs get the code page 1252.
unset PYTHONDONTWRITEBYTECODE

trap 'wineserver --kill || true' EXIT  # It ends only the processes of this prefix.
[ -e "$WINEPREFIX" ] || { wine winecfg -v win10 && wineserver --wait; } < /dev/null

# Under Wine, Python can't use a file that this shell has opened, but it can use a pipe.
: | wine "$folder/python/python.exe" "$@" 2>&1 | cat
