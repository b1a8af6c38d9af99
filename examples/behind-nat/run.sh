#!/usr/bin/env bash
# West is behind NAT and may only dial out; east has one open port. Each calls the other. Linux, with iproute2, nftables and util-linux; no root needed where
# user namespaces are allowed.
set -euo pipefail
cd "$(dirname "$0")"
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$PWD/run.sh"
fi
# Only this script sees them.
mount -t tmpfs tmpfs /run
scratch=/run/behind-nat
mkdir /run/netns $scratch
export HOME=$scratch

# This namespace is the router of west. It lets connections out, to port 8443, and none in.
site() {
  ip netns add "$1"
  ip link add "$1" type veth peer name eth0 netns "$1"
  ip address add "$2.1/24" dev "$1"
  ip link set "$1" up
  ip -n "$1" address add "$2.10/24" dev eth0
  ip -n "$1" link set eth0 up
  ip -n "$1" link set lo up
  ip -n "$1" route add default via "$2.1"
}
site east 198.51.100
site west 10.2.0
sysctl -qw net.ipv4.ip_forward=1
nft -f - <<'END'
table ip router {
  chain nat { type nat hook postrouting priority 100; oifname east masquerade; }
  chain wall { type filter hook forward priority 0; policy drop; ct state established,related accept; iifname west tcp dport 8443 accept; }
}
END

exec 3>&2
quietly() {
  XDG_CACHE_HOME=$scratch/$1-cache ip netns exec "$1" node ../../dist/bin/isthmus.js "${@:2}"
}
isthmus() {
  echo "$1 \$ isthmus ${*:2}" >&3
  quietly "$@"
}
# Repeats a command until it succeeds, for a minute at most.
patiently() {
  for _ in $(seq 200); do "$@" 2>/dev/null && return; sleep 0.3; done
  tail -n 5 $scratch/*.log >&2
  return 1
}

for each in east:198.51.100.10 west:10.2.0.10; do
  name=${each%:*}
  ip netns exec "$name" node -e "require('http').createServer((_, answer) => answer.end('api of $name\n')).listen(9090, '127.0.0.1')" &
  isthmus "$name" agent --config-file "$name.hcl" --data-dir "$scratch/$name" >"$scratch/$name.log" 2>&1 &
  patiently quietly "$name" members >/dev/null
  isthmus "$name" sidecar --for api >"$scratch/$name-api.log" 2>&1 &
  isthmus "$name" gateway --address "${each#*:}:8443" >"$scratch/$name-gateway.log" 2>&1 &
done

echo "east \$ isthmus peering generate-token --name west"
patiently quietly east peering generate-token --name west >$scratch/token
patiently isthmus west peering establish --name east --peering-token @$scratch/token

for name in west east; do
  echo "$name \$ curl http://127.0.0.1:9191"
  patiently ip netns exec $name curl -sf --max-time 2 http://127.0.0.1:9191
done
isthmus east peering list | tee $scratch/list
grep -q 'out reverse, in direct' $scratch/list
