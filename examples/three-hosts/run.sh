#!/usr/bin/env bash
# Three hosts in network namespaces: a server and two with an app each. Linux, with iproute2 and util-linux; no root needed where user namespaces are allowed.
set -euo pipefail
cd "$(dirname "$0")"
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$PWD/run.sh"
fi
# Only this script sees these files.
mount -t tmpfs tmpfs /run
# Proxies remember their cluster there, and each run creates a new one.
export XDG_CACHE_HOME=/run/cache
mkdir /run/netns

# One bridge connects the hosts.
ip link add bridge type bridge && ip link set bridge up
host() {
  ip netns add "$1"
  ip link add "$1" type veth peer name eth0 netns "$1"
  ip link set "$1" master bridge up
  ip -n "$1" addr add "$2/24" dev eth0
  ip -n "$1" link set eth0 up
  ip -n "$1" link set lo up
}
host server 10.0.0.1
host app-1 10.0.0.2
host app-2 10.0.0.3

# Runs a command on a host: in its network, and with its name.
on() {
  ip netns exec "$1" unshare --uts sh -c 'hostname "$0" && exec "$@"' "$@"
}
isthmus() {
  echo "$1 \$ isthmus ${*:2}" >&3
  on "$1" node ../../dist/bin/isthmus.js "${@:2}"
}
exec 3>&2
ready() {
  until on "$1" node ../../dist/bin/isthmus.js members >/dev/null 2>&1; do sleep 0.2; done
}

# The server. It has no ACLs, to keep this example short; a real cluster should stay secure (docs/tls.md).
isthmus server agent --hcl secure=false --data-dir /run/server >/run/server.log 2>&1 &
ready server
isthmus server join-token create --uses 2 >/run/join-token
isthmus server intention create -deny '*' '*'
isthmus server intention create -allow web api

# One command joins a host, another runs an app with its sidecar.
for each in app-1 app-2; do isthmus $each agent --join @/run/join-token --data-dir /run/$each >/run/$each.log 2>&1 & done
ready app-1
ready app-2
isthmus app-2 run --service api.hcl -- node app.js 9000 >/run/api.log 2>&1 &
isthmus app-1 run --service web.hcl -- node app.js 8080 5000 >/run/web.log 2>&1 &

isthmus app-1 members
for _ in $(seq 100); do
  answer=$(on app-1 curl -s --max-time 2 http://127.0.0.1:8080 || true)
  case $answer in *"app-2 was asked"*) break ;; esac
  sleep 0.3
done
echo
echo "app-1 \$ curl http://127.0.0.1:8080"
echo "$answer"
case $answer in *"app-2 was asked"*) ;; *) tail -n 5 /run/*.log; exit 1 ;; esac
