#!/usr/bin/env bash
# West shares PostgreSQL and an HTTP app with east, revokes both, restores a backup and offboards east: two secure clusters on four hosts in network namespaces.
# East reaches one port of west, that of its gateway.
set -euo pipefail
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$0"
fi
program=$(cd "$(dirname "$0")/../.." && pwd)/dist/bin/isthmus.js
PATH=$PATH:$(printf '%s:' /usr/lib/postgresql/*/bin)/usr/sbin
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
# Only this script sees these files.
mount -t tmpfs tmpfs /run
mkdir /run/netns /run/files
cd /run/files
trap '[ $? = 0 ] || tail -n 5 ./*.log' EXIT
exec 3>&2

ip link add bridge type bridge && ip link set bridge up
host() {
  mkdir "$1"
  ip netns add "$1"
  ip link add "$1" type veth peer name eth0 netns "$1"
  ip link set "$1" master bridge up
  printf 'addr add %s/16 dev eth0\nlink set eth0 up\nlink set lo up\n' "$2" | ip -n "$1" -batch -
}
host west 10.0.1.1
host west-apps 10.0.1.2
host west-gateway 10.0.1.3

# East has no route into west's network. Its only link leads to the gateway's host, where a firewall admits port 8443.
mkdir east
ip netns add east
ip link add wan netns east type veth peer name wan netns west-gateway
printf 'addr add 203.0.113.9/24 dev wan\naddr add 10.1.0.1/32 dev lo\nlink set wan up\nlink set lo up\n' | ip -n east -batch -
printf 'addr add 203.0.113.5/24 dev wan\nlink set wan up\n' | ip -n west-gateway -batch -
ip netns exec west-gateway nft 'add table ip wan; add chain ip wan in { type filter hook input priority 0; }
  add rule ip wan in iifname wan tcp dport 8443 accept; add rule ip wan in iifname wan drop'

on() { HOME=$PWD/$1 ip netns exec "$1" unshare --uts sh -c 'hostname "$0" && exec "$@"' "$@"; }
quietly() { on "$1" node "$program" "${@:2}"; }
isthmus() { echo "$1 \$ isthmus ${*:2}" | tee -a commands >&3 && quietly "$@"; }
# Repeats a command until it succeeds, where a person would wait.
await() {
  local end=$((SECONDS + 120))
  until "$@" >await.log 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 0.3; done
}

# What west runs anyway. PostgreSQL trusts 127.0.0.1, as by default, and refuses to run as root.
export PGUSER=shop PGDATABASE=postgres PGPASSWORD=$RANDOM$RANDOM$RANDOM
as_postgres() { on west-apps unshare --map-user=65534 --map-group=65534 "$@"; }
as_postgres initdb --no-sync -D pg -U shop --pwfile <(echo "$PGPASSWORD") &>initdb.log
# The sidecar connects from this address, so the partner needs the password.
echo 'host all all 127.0.0.6/32 scram-sha-256' >>pg/pg_hba.conf
as_postgres postgres -D pg -h 127.0.0.1 -k '' -c dynamic_shared_memory_type=mmap 2>postgres.log &
on west-apps node -e 'http.createServer((_, response) => response.end("orders of west\n")).listen(8080, "127.0.0.1")' &

isthmus west agent --secure --datacenter west --data-dir west/data --client 0.0.0.0 &>west.log &
isthmus east agent --secure --datacenter east --data-dir east/data --bind 10.1.0.1 &>east.log &
await quietly west members
await quietly east members
isthmus west config write - <<<'Kind = "mesh", Peering { PeerThroughMeshGateways = true }'
isthmus west join-token create --service mesh-gateway >gateway.enrol
isthmus west-gateway gateway --join gateway.enrol --address 10.0.1.3:8443 --wan-address 203.0.113.5:8443 &>gateway.log &
isthmus west join-token create --service api,db >apps.enrol
isthmus west-apps sidecar --join apps.enrol --as api --port 8080 --protocol http &>api.log &
isthmus west-apps sidecar --join apps.enrol --as db --port 5432 --source-address 127.0.0.6 &>db.log &
for each in gateway api db; do await grep 'is running' $each.log; done
isthmus west peering generate-token --name east >west.peering
isthmus east peering establish --name west --peering-token @west.peering
isthmus west share api db --with web@east --for 30d

http=(east run --as web -- curl -fsS http://api.virtual.west.consul/)
sql=(east run --as web --upstream db@west:5432 -- psql -h 127.0.0.1 -Atc "select 'rows of west'")
await quietly "${http[@]}"
await quietly "${sql[@]}"
isthmus "${http[@]}" | grep 'orders of west'
isthmus "${sql[@]}" | grep 'rows of west'
if PGPASSWORD=wrong quietly "${sql[@]}" &>sql.log; then exit 1; fi
grep 'password authentication failed' sql.log

quietly west snapshot save backup.tgz

# There is no wait: each command returns when the proxies enforce it.
no_call_passes() {
  if quietly "${http[@]}" &>http.log || quietly "${sql[@]}" &>sql.log; then return 1; fi
  echo "Both calls fail now."
}
isthmus west unshare api db --with web@east
no_call_passes
echo "$(wc -l <commands) commands so far"
[ "$(wc -l <commands)" -le 14 ]

# The backup is older than the revocation. The restore keeps both shares closed, and says so.
isthmus west snapshot restore backup.tgz | tee restore.log
for each in api db; do grep -q "Stays closed: $each for web@east" restore.log; done
no_call_passes

isthmus west peering offboard --name east
no_call_passes
