#!/usr/bin/env bash
# The step `upgrade` of `npm run release:check`: builds the last two releases from their commits, and runs the tests that need them.
set -euo pipefail
previous=b5b46fe2
older=dedc0fac

for commit in "$previous" "$older"; do
  directory=.build/releases/$commit
  [ -f "$directory/dist/bin/isthmus.js" ] && continue
  mkdir -p "$directory"
  git archive "$commit" | tar -x -C "$directory"
  (cd "$directory" && npm ci --ignore-scripts && node scripts/build.js --no-types)
done

export RELEASED_BIN=$PWD/.build/releases/$previous/dist/bin/isthmus.js OLDER_BIN=$PWD/.build/releases/$older/dist/bin/isthmus.js
npm test -- test/e2e/rolling-upgrade.test.ts test/e2e/peering/instances.test.ts test/e2e/sharing/revocations.test.ts
