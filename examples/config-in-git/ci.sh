#!/bin/sh
# Applies mesh/common to each cluster, together with mesh/CLUSTER if that exists.
# Usage: ci.sh validate | plan | deploy | drift
set -eu

case "${1:-}" in
  validate) command='validate' ;;
  plan) command='config write --prune --dry-run' ;;
  deploy) command='config write --prune' ;;
  drift) command='config write --prune --exit-code' ;;
  *) echo 'usage: ci.sh validate | plan | deploy | drift' >&2 && exit 1 ;;
esac

status=0
for cluster in east=127.0.0.1:29400 west=127.0.0.1:29500 north=127.0.0.1:29600; do
  name=${cluster%=*}
  directories=mesh/common
  if [ -d "mesh/$name" ]; then directories="$directories mesh/$name"; fi
  echo "== $name"
  # A cluster that is down must not keep a change from the others.
  ISTHMUS_HTTP_ADDR=${cluster#*=} isthmus $command $directories || status=$?
done
exit $status
