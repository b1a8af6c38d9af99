#!/bin/sh
# Runs isthmus with its own Node. To put it on the PATH, link to this file.
self=$(readlink -f -- "$0")
root=${self%/*/*}
if [ ! -e "$root/runtime/bin/node" ]; then
  echo "isthmus cannot find $root/runtime. Keep the unpacked directory together, and link to its bin/isthmus instead of copying it." >&2
  exit 1
fi
exec "$root/runtime/bin/node" "$root/dist/bin/isthmus.js" "$@"
