#!/bin/bash
# Builds deploy/Dockerfile, runs each file of examples/compose, and re-creates their containers. Needs root, podman and podman-compose 1.6.
# The arguments go to `podman build`, such as --build-arg BASE=IMAGE. The containers run inside a network namespace of this script.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
if [ "${1:-}" != --built ]; then
  { echo 1.6 && podman-compose version --short 2>/dev/null | tail -1; } | sort -CV ||
    { echo 'The examples need podman-compose 1.6 or newer. Install it with: pipx install podman-compose' && exit 1; }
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
  for kind in pod volume network; do podman $kind ls --format '{{.Name}}' | sed -n "/^\(pod_\)\?${project}\(_\|$\)/p" | xargs -r podman $kind rm; done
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
fail() { echo "$1" && exit 1; }
get() { inside "$1" node -e "fetch('$2', { signal: AbortSignal.timeout(3000) }).then(r => r.text()).then(console.log, () => {})"; }
answers() { get "$1" "$2" | grep -q "${3:-hello}"; }
calls() { answers "$caller" "$url"; }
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
  if calls; then fail 'a call passed after unshare'; fi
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
remove

# Starts a partner on a published port, as if it were on another machine, and lets it share an app with the container acme.
partner() {
  podman network create "${project}_$1" >/dev/null
  podman run -d --pull=never --name "${project}_$1_1" --network "${project}_$1" -p "$2:$2" localhost/isthmus \
    up --foreground --name "$1" --public "192.0.2.1:$2" >/dev/null
  podman exec -d "${project}_$1_1" node -e "http.createServer((_, response) => response.end('hello from $1')).listen(8080, '127.0.0.1')" >/dev/null
  for each in "$1" acme; do await logged "$each" Next; done
  inside "$1" isthmus invite acme | inside acme isthmus accept -
  inside "$1" isthmus share api --app 8080 --with acme
}
address() { podman inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "${project}_$1_1"; }
resolves() { inside "$1" getent ahostsv4 "$2"; }
demand_unprivileged() {
  local found
  found=$(inside "$1" sh -c 'grep -hs -e ^Uid -e ^CapPrm /proc/[0-9]*/status; true' | sort -u | xargs)
  [ "$found" = 'CapPrm: 0000000000000000 Uid: 65534 65534 65534 65534' ] || fail "a process of $1 has privileges: $found"
}
ip address add 192.0.2.1/32 dev lo

file=alias.yaml server=vendor caller=web url=http://api.vendor.example
start
partner vendor 8443
inside acme isthmus import api@vendor --listen 0.0.0.0:80
await calls
demand_unprivileged acme
answers web "http://$(address acme)" || fail 'a caller cannot call the address of the alias'
if resolves other api.vendor.example; then fail 'another network resolves the alias'; fi
if answers other "http://$(address acme)"; then fail 'another network can call the partner'; fi
recreate stop acme
recreate kill web acme
inside acme isthmus unimport api@vendor
if calls; then fail 'a call passed after unimport'; fi
remove
echo 'ok: a network alias'

file=names.yaml server=vendor caller=web url=http://api.vendor.example:5000
start
partner vendor 8443
partner globex 8444
if answers web http://api.virtual.globex.consul; then fail 'a call passed before its import'; fi
inside acme isthmus import api@vendor --for host --host api.vendor.example
inside acme isthmus import api@globex --for host
await calls
for each in vendor globex; do await answers web "http://api.virtual.$each.consul" "hello from $each"; done
demand_unprivileged acme
virtual=$(resolves web api.vendor.example | awk 'NR == 1 { print $1 }')
if resolves other api.vendor.example; then fail 'another container resolves a name'; fi
nsenter --net --target "$(podman inspect -f '{{.State.Pid}}' "${project}_other_1")" ip route add 240.0.0.0/4 via "$(address names)"
if answers other "http://$virtual"; then fail 'another container can call a virtual address'; fi
podman stop "${project}_acme_1" >/dev/null
resolves web api.vendor.example | grep -q "^$virtual " || fail 'a name left the mesh while isthmus was stopped'
recreate stop acme
recreate stop web
recreate stop web acme names
recreate kill web acme names
await shows acme 'no problems'
inside acme isthmus unimport api@vendor --for host
if calls; then fail 'a call passed after unimport'; fi
answers web http://api.virtual.globex.consul || fail 'unimport closed the service of another partner'
echo 'ok: the namespace of up --dns'
echo 'ok: all'
