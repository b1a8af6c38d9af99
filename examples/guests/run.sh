#!/usr/bin/env bash
# A partner without a mesh calls an app of a secure cluster, and renews its certificate. The two hosts are network namespaces.
set -euo pipefail
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$0"
fi
program=$(cd "$(dirname "$0")/../.." && pwd)/dist/bin/isthmus.js
PATH=$PATH:/usr/sbin
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
# Only this script sees these files.
mount -t tmpfs tmpfs /run
mkdir /run/netns /run/files
cd /run/files
export HOME=$PWD
trap '[ $? = 0 ] || tail -n 5 ./*.log' EXIT

# This namespace is west's host. The partner's hosts file stands in for the DNS record.
ip netns add acme
ip link add wan type veth peer name wan netns acme
printf 'addr add 203.0.113.5/24 dev wan\nlink set wan up\nlink set lo up\n' | ip -batch -
printf 'addr add 203.0.113.9/24 dev wan\nlink set wan up\n' | ip -n acme -batch -
echo '203.0.113.5 api--acme.partners.west.example' >hosts
mount --bind hosts /etc/hosts

quietly() { node "$program" "$@"; }
isthmus() { echo "west \$ isthmus $*" | tee -a commands >&2 && quietly "$@"; }
at_acme() { ip netns exec acme "$@"; }
# Repeats a command until it succeeds, where a person would wait.
await() {
  local end=$((SECONDS + 120))
  until "$@" >await.log 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 0.3; done
}
make_key() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=billing.acme \
    -addext extendedKeyUsage=clientAuth -keyout "$1.key" -out "$1.pem" 2>openssl.log
}
call_as() { at_acme curl -sS --cert "$1.pem" --key "$1.key" --cacert partners.west.example-ca.pem https://api--acme.partners.west.example:8443/v1/orders; }

# The running cluster.
node -e 'http.createServer((_, response) => response.end("orders of west\n")).listen(8080, "127.0.0.1")' &
quietly agent --secure --datacenter west --data-dir data --bind 203.0.113.5 &>west.log &
await quietly members
quietly gateway --address 203.0.113.5:8443 &>gateway.log &
quietly sidecar --as api --port 8080 --protocol http &>api.log &
for each in gateway api; do await grep 'is running' $each.log; done
await quietly check

make_key billing
isthmus guest create acme --domain partners.west.example --caller billing=@billing.pem
isthmus share api --with billing@acme --path /v1 --rate 100/s --for 30d
isthmus guest instructions acme | tee acme.txt
[ "$(wc -l <commands)" = 3 ]

# The instructions are a shell script, and the first call needs no wait.
at_acme bash -e acme.txt 2>curl.log | grep 'orders of west'

make_key renewed
isthmus guest update acme --caller billing=@renewed.pem
call_as billing | grep 'orders of west'
call_as renewed | grep 'orders of west'
isthmus guest update acme --remove @billing.pem
call_as billing | grep 'not registered'

isthmus guest delete acme
call_as renewed | grep 'not registered'
