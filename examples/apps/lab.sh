# Sourced by each recipe: two secure, peered clusters in network namespaces, 80 ms apart. Everything ends with the recipe.
#
#   app-0, app-1, app-2 (10.1.0.10...) -- west (10.1.0.1: server, gateway) == 80 ms == east (10.2.0.1: server, callers)
#
# With BEHIND_NAT=1, west can only dial out, and east's calls return over its reverse sessions.
set -euo pipefail
if [ $$ != 1 ]; then exec unshare --net --mount --pid --fork --kill-child --mount-proc bash "$0"; fi
recipes=$(cd "$(dirname "$0")" && pwd)
project=$(cd "$recipes/../.." && pwd)
# install.sh puts the applications here.
apps=$project/.build/apps
PATH=$apps/python/bin:$PATH:$(printf '%s:' /usr/lib/postgresql/*/bin)/usr/sbin:$apps/conda/bin
unset {http,https,no,all}_proxy {HTTP,HTTPS,NO,ALL}_PROXY
mount -t tmpfs tmpfs /run
mkdir /run/netns /run/files
cd /run/files
trap '[ $? = 0 ] || tail -n 8 ./*.log' EXIT
exec 3>&2

# on HOST COMMAND...
on() { HOME=/run/files/$1 ip netns exec "$1" unshare --uts --mount sh -c 'hostname "$0" && mount --bind "$HOME/hosts" /etc/hosts && exec "$@"' "$@"; }
quietly() { on "$1" node "$project/dist/bin/isthmus.js" "${@:2}"; }
isthmus() { echo "$1 \$ isthmus ${*:2}" >&3 && quietly "$@"; }
# Repeats a command until it succeeds, where a person would wait.
await() {
  local end=$((SECONDS + 90))
  until "$@" >await.log 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 0.5; done
}
# Runs a command as an ordinary user who may still read the checkout.
as_user() { on "$1" setpriv --reuid 65534 --regid 65534 --clear-groups --{inh,ambient}-caps=+dac_override "${@:2}"; }

host() {
  mkdir "$1"
  echo "127.0.0.1 localhost $1" >"$1/hosts"
  ip netns add "$1"
  ip -n "$1" link set lo up
}
for each in west east app-{0,1,2}; do host "$each"; done
ip -n west -batch - <<<$'link add lan type bridge\naddr add 10.1.0.1/24 dev lan\nlink set lan up'
for n in 0 1 2; do
  ip -n west link add "app-$n" master lan up type veth peer name eth0 netns "app-$n"
  ip -n "app-$n" -batch - <<<"addr add 10.1.0.1$n/24 dev eth0"$'\nlink set eth0 up'
done
for each in west east; do ip -n $each -batch - <<<$'tuntap add wan mode tun\nlink set wan txqueuelen 20000 up\nroute add default dev wan'; done
ip -n east addr add 10.2.0.1/32 dev wan
cc -O1 -o wanlink "$project/bench/wan/wanlink.c"
./wanlink /run/netns/west wan /run/netns/east wan < <(echo "rtt=80 nat=${BEHIND_NAT:+300}" && sleep infinity) &
# No name server exists: only the mesh gives east a name of west.
echo 'nameserver 127.0.0.1' >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

# Gives the hosts app-0 to app-2 the names SERVICE-0.west.example and so on, inside west only.
name_members() { for n in 0 1 2; do echo "10.1.0.1$n $1-$n.west.example" | tee -a app-?/hosts >/dev/null; done; }

isthmus west agent --secure --datacenter west --data-dir west/data --bind 10.1.0.1 --client 0.0.0.0 &>west.log &
isthmus east agent --secure --datacenter east --data-dir east/data --bind 10.2.0.1 &>east.log &
await quietly west members
await quietly east members
isthmus west gateway --address 10.1.0.1:8443 &>gateway.log &
await grep 'is running' gateway.log
if [ -n "${BEHIND_NAT:-}" ]; then
  isthmus east gateway --address 10.2.0.1:8443 &>east-gateway.log &
  await grep 'is running' east-gateway.log
  isthmus east peering generate-token --name west >token
  isthmus west peering establish --name east --peering-token @token
else
  isthmus west peering generate-token --name east >token
  isthmus east peering establish --name west --peering-token @token
fi

# sidecar HOST SERVICE FLAGS...: enrols the host, and starts a sidecar for the app that runs there.
sidecar() {
  isthmus west join-token create --service "$2" >"$1/$2.enrol"
  isthmus "$1" sidecar --join "$1/$2.enrol" --as "${@:2}" &>"$1-$2-sidecar.log" &
  await grep 'is running' "$1-$2-sidecar.log"
}

# Starts the sidecar of east's service "billing", and redirects the connections and DNS queries of `as_user east` to it.
capture() {
  echo 'service { name = "billing", connect { sidecar_service { proxy { mode = "transparent" } } } }' >billing.hcl
  isthmus east sidecar --service billing.hcl &>billing-sidecar.log &
  await grep 'is running' billing-sidecar.log
  isthmus east connect redirect-traffic --service billing --app-uid 65534 --proxy-uid 0 --dns
}

# Both operators see a healthy mesh. Calls that failed while the app started count for ten seconds.
check() { for each in west east; do await isthmus $each check && cat await.log || return; done; }
