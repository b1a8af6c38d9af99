#!/bin/sh
# The step of CI: makes a quick test build of the archive with the Node of .ci/install, and runs the demo from it.
set -eu
output=$(mktemp -d)
trap 'rm -rf "$output"' EXIT
node scripts/release/packages.js --quick --runtime .build/node26 --output "$output"
ISTHMUS_RELEASE=$output node scripts/test.js test/release/archive.ts
