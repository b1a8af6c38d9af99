#!/usr/bin/env bash
# Installs the applications and runs the named recipes, or all. Prints the output of those that fail, and ends with "N passed, N failed".
set -uo pipefail
cd "$(dirname "$0")"
recipes=${*:-git django vite postgresql redis mariadb s3 jupyter mongodb kafka kafka-behind-nat}
log=$(mktemp)
trap 'rm -f "$log"' EXIT
passed=0 failed=0
for recipe in $recipes; do
  began=$SECONDS
  if { ./install.sh "$recipe" && timeout 900 "./$recipe.sh"; } &>"$log"; then
    passed=$((passed + 1))
    echo "ok $recipe ($((SECONDS - began)) s)"
  else
    failed=$((failed + 1))
    cat "$log"
    echo "not ok $recipe"
  fi
done
echo "$passed passed, $failed failed"
[ $failed = 0 ]
