#!/usr/bin/env bash
# Three servers and two hosts with an app each, in network namespaces; then one server loses its network. Linux, with iproute2, util-linux and etcd; no root
# needed where user namespaces are allowed.
set -euo pipefail
cd "$(dirname "$0")"
command -v etcd >/dev/null || { echo "there is no etcd in the PATH; install the package etcd-server" >&2; exit 1; }
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$PWD/run.sh"
fi
# Only this script sees these files.
mount -t tmpfs tmpfs /run
# Proxies remember their cluster there, and each run creates a new one.
export XDG_CACHE_HOME=/run/cache
mkdir /run/netns /run/tls

# One bridge connects the hosts.
ip link add bridge type bridge && ip link set bridge up
hosts=(server-1 server-2 server-3 app-1 app-2)
for i in "${!hosts[@]}"; do
  host=${hosts[$i]}
  ip netns add "$host"
  ip link add "$host" type veth peer name eth0 netns "$host"
  ip link set "$host" master bridge up
  ip -n "$host" addr add "10.0.0.$((i + 1))/24" dev eth0
  ip -n "$host" link set eth0 up
  ip -n "$host" link set lo up
done

# Runs a command on a host: in its network, and with its name.
on() {
  ip netns exec "$1" unshare --uts sh -c 'hostname "$0" && exec "$@"' "$@"
}
program=$(realpath ../../dist/bin/isthmus.js)
isthmus() {
  echo "$1 \$ isthmus ${*:2}" >&3
  on "$1" node "$program" "${@:2}"
}
exec 3>&2

# Certificates for etcd. Whoever has one can read and change everything in the cluster.
(
  cd /run/tls
  node "$program" tls ca create
  node "$program" tls cert create -server -dc west -additional-ipaddress 10.0.0.1 -additional-ipaddress 10.0.0.2 -additional-ipaddress 10.0.0.3
) >/dev/null

# The key with which the servers share their secrets, and the hosts join.
echo "encrypt = \"$(node "$program" keygen)\"" >/run/tls/encrypt.hcl

for i in 1 2 3; do
  tls=(cert-file=/run/tls/west-server-consul-0.pem key-file=/run/tls/west-server-consul-0-key.pem trusted-ca-file=/run/tls/consul-agent-ca.pem client-cert-auth)
  on server-$i etcd --name "server-$i" --data-dir "/run/etcd-$i" \
    --listen-client-urls "https://10.0.0.$i:2379" --advertise-client-urls "https://10.0.0.$i:2379" \
    --listen-peer-urls "https://10.0.0.$i:2380" --initial-advertise-peer-urls "https://10.0.0.$i:2380" \
    --initial-cluster server-1=https://10.0.0.1:2380,server-2=https://10.0.0.2:2380,server-3=https://10.0.0.3:2380 \
    --pre-vote "${tls[@]/#/--}" "${tls[@]/#/--peer-}" >/run/etcd-$i.log 2>&1 &
  isthmus server-$i agent --config-file server.hcl --config-file /run/tls/encrypt.hcl --data-dir /run/server-$i >/run/server-$i.log 2>&1 &
done
for host in app-1 app-2; do isthmus $host agent --config-file client.hcl --config-file /run/tls/encrypt.hcl --data-dir /run/$host >/run/$host.log 2>&1 & done
for host in "${hosts[@]}"; do
  until on "$host" node "$program" members >/dev/null 2>&1; do sleep 0.2; done
done
isthmus server-1 intention create -deny '*' '*'
isthmus server-3 intention create -allow web api
isthmus app-2 run --service ../three-hosts/api.hcl -- node ../three-hosts/app.js 9000 >/run/api.log 2>&1 &
isthmus app-1 run --service ../three-hosts/web.hcl -- node ../three-hosts/app.js 8080 5000 >/run/web.log 2>&1 &

isthmus server-1 members

# web on app-1 asks api on app-2.
answers() {
  for _ in $(seq 100); do
    answer=$(on app-1 curl -s --max-time 2 http://127.0.0.1:8080 || true)
    case $answer in *"app-2 was asked"*) echo "$answer"; return ;; esac
    sleep 0.3
  done
  tail -n 5 /run/*.log
  exit 1
}
echo && echo "app-1 \$ curl http://127.0.0.1:8080" && answers

echo && echo "The network of server-1 fails."
ip link set server-1 down
isthmus server-2 kv put still here
isthmus server-3 kv get still
echo "app-1 \$ curl http://127.0.0.1:8080" && answers
# Another server leads when nothing was heard of server-1 for some seconds.
until on server-2 node "$program" operator raft list-peers | grep -q 'server-[23].*leader'; do sleep 0.2; done
isthmus server-2 operator raft list-peers
