#!/bin/bash
# Usage: copy-libraries.sh ROOT PROGRAM...
# Copies the shared libraries and the loader of each program into an image's root folder. Those of a later program replace earlier ones.
# Name the installed program and not a copy, because a Node may find its libraries beside itself.
set -euo pipefail
root=$1
for program in "${@:2}"; do
  libraries=$(ldd "$(command -v "$program")")
  grep -oP '=> \K/\S+' <<<"$libraries" | xargs cp -L -t "$root/usr/lib"
  grep -oP '^\s+\K/\S+' <<<"$libraries" | xargs cp -L --parents -t "$root"
done
