#!/bin/bash
# Builds deploy/Dockerfile, runs both files of examples/compose, and re-creates their containers. Needs root, podman and podman-compose.
# The arguments go to `podman build`, such as --build-arg BASE=IMAGE. The containers run inside a network namespace of this script.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
if [ "${1:-}" != --built ]; then
  podman build --network host -t localhost/isthmus -f "$root/deploy/Dockerfile" --ignorefile "$root/deploy/Dockerfile.dockerignore" "$@" "$root"
  exec unshare --net bash "$0" --built
fi
ip link set lo up
work=$(mktemp -d)
cp "$root"/examples/compose/*.{yaml,hcl} "$work"
cd "$work"
project=isthmus$$

compose() { podman-compose -p $project -f "$file" --podman-run-args=--pull=never "$@" >>compose.log 2>&1; }
inside() { podman exec -i "${project}_$1_1" "${@:2}"; }
containers() { podman ps -aq --filter "name=^${project}_"; }
remove() {
  containers | xargs -r podman rm -f -t 0
  for kind in volume network; do podman $kind ls -q | sed -n "/^${project}_/p" | xargs -r podman $kind rm; done
} >/dev/null
finish() {
  if [ $? != 0 ]; then
    tail compose.log
    for each in $(containers); do podman logs --names --tail 15 "$each"; done
  fi
  remove
  rm -rf "$work"
}
trap finish EXIT

await() {
  local end=$((SECONDS + 120))
  until "$@" >last.log 2>&1; do
    ((SECONDS < end)) || { echo "timed out: $*" && cat last.log && exit 1; }
    sleep 1
  done
}
logged() { podman logs "${project}_$1_1" 2>&1 | grep "$2"; }
shows() { inside "$1" isthmus status | grep "$2"; }
calls() {
  inside "$caller" node -e "fetch('$url', { signal: AbortSignal.timeout(3000) }).then(r => r.text()).then(console.log, () => {})" | grep -q hello
}
start() {
  compose up -d "$@"
  # A bridge otherwise takes the lowest MAC address of its ports, and changes it when that container goes.
  ip -br link show type bridge | while read -r name _ mac _; do ip link set "$name" address "$mac"; done
}

# Re-creates containers, which gives them new addresses and host names. Then calls must pass, and a revocation must be confirmed and work.
recreate() {
  local how=$1 began=$SECONDS
  shift
  for each; do
    podman "$how" "${project}_${each}_1" >/dev/null
    [ "$how" = kill ] || [ "$(podman wait "${project}_${each}_1")" != 137 ] || { echo "$each did not stop within 10 s" && exit 1; }
    podman rm -f "${project}_${each}_1" >/dev/null
  done
  start "$@"
  await calls
  await shows "$server" 'no problems'
  inside "$server" isthmus unshare api --with host@acme
  if calls; then echo 'a call passed after unshare' && exit 1; fi
  inside "$server" isthmus share api --with host@acme
  await calls
  echo "ok: $how and re-create $* ($((SECONDS - began)) s)"
}

file=compose.yaml server=vendor caller=web url=http://acme:8080
start
for each in vendor acme; do await logged $each Next; done
inside vendor isthmus invite acme >acme.invite
inside vendor isthmus share api --app http://api:8080 --with acme
inside acme isthmus accept - <acme.invite
inside acme isthmus import api@vendor --listen 0.0.0.0:8080
await calls
await shows vendor 'acme: connected, last called'
for each in vendor acme; do inside $each isthmus status; done
for each in api vendor acme; do recreate stop $each; done
recreate kill vendor acme api
remove

file=separate.yaml server=server caller=acme url=http://127.0.0.1:8080
start server acme
await inside server isthmus members
inside server isthmus join-token create --service mesh-gateway >gateway.enrol
inside server isthmus join-token create --service api >api.enrol
echo 'Kind = "mesh", Peering { PeerThroughMeshGateways = true }' | inside server isthmus config write -
start gateway api sidecar
await logged gateway 'is running'
await logged acme Next
inside server isthmus invite acme | inside acme isthmus accept -
inside server isthmus share api --with acme
inside acme isthmus import api@vendor --listen 8080
await calls
for each in server gateway sidecar api; do recreate stop $each; done
recreate kill server gateway sidecar api
inside server isthmus catalog nodes | tee nodes
[ "$(grep -c -- -- nodes)" = 2 ] || { echo 'a former container has left a node behind' && exit 1; }
echo 'ok: all'
