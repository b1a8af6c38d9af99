#!/bin/sh
# The step of CI: makes a quick test build of the archive with the Node 24 of .ci/install, and runs the demo from it.
set -eu
node=${NODE24_BIN:-.build/node24/bin/node}
output=$(mktemp -d)
trap 'rm -rf "$output"' EXIT
node scripts/release/packages.js --quick --runtime "${node%/bin/node}" --output "$output"
ISTHMUS_RELEASE=$output node scripts/test.js test/release/archive.ts
