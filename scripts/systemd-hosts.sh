#!/usr/bin/env bash
# Runs the first tutorial from the packed tarball on two containers that boot systemd, one of them behind NAT: power cuts, a new DHCP
# address, an upgrade under load, and `down --purge`. Then it follows examples/systemd. The containers reach only each other.
# Needs root, podman, debootstrap and nftables. Usage: scripts/systemd-hosts.sh [DIRECTORY that keeps the Debian system between runs]
set -euo pipefail
cd "$(dirname "$0")/.."

if [ -z "${HOSTS_WORK:-}" ]; then
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  base=$(realpath "${1:-$work/base}")
  [ -x "$base/usr/bin/psql" ] ||
    debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,curl,iproute2,procps,libatomic1,postgresql bookworm "$base" >/dev/null
  npm pack --silent --pack-destination "$work" >/dev/null
  npm install --silent -g --prefix "$work/package" "$work"/isthmus-*.tgz
  cp "$(node -p process.execPath)" "$work/package/bin/node"
  HOSTS_WORK=$work unshare --net --mount scripts/systemd-hosts.sh "$base"
  exit
fi

work=$HOSTS_WORK base=$1
# Acme has Node and the package in a home directory, as with nvm.
declare -A prefix=([vendor]=/usr/local [acme]=/home/ann/.local)
podman() { command podman --root "$work/storage" --runroot "$work/run" --tmpdir "$work/tmp" --cgroup-manager cgroupfs --events-backend none "$@"; }
on() { podman exec -w /srv -e "PATH=${prefix[$1]}/bin:/usr/sbin:/usr/bin" "$1" bash -euo pipefail -c "$2"; }
shown() { echo "$1# $2" && on "$@"; }
step() { printf '\n== %s\n' "$*"; }
fail() { echo "FAILED: $*" >&2 && exit 1; }
refused() {
  local said began=$SECONDS
  if said=$(shown "$1" "$2" 2>&1); then fail "not refused: $said"; fi
  echo "$said ($((SECONDS - began)) s)"
  grep -q "$3" <<<"$said" || fail "expected: $3"
}
await() {
  local end=$((SECONDS + 120))
  until "$@" &>/dev/null; do
    ((SECONDS < end)) || fail "$*"
    sleep 0.5
  done
}
finish() {
  (($? == 0)) || for host in vendor acme; do on $host 'journalctl -u "isthmus-*" -n 25 -o cat' || true; done
  podman rm -af -t 0 >/dev/null
}
trap finish EXIT

# This namespace is the router. Each boot gets a new network stack, so that no connection survives a power cut.
sysctl -qw net.ipv4.ip_forward=1
nft -f - <<'END'
table ip router {
  chain nat { type nat hook postrouting priority 100; oifname vendor masquerade; }
  chain wall { type filter hook forward priority 0; policy drop; ct state established,related accept; }
}
END
inside() { nsenter -t "$(podman inspect -f '{{.State.Pid}}' "$1")" -n "${@:2}"; }
lease() { inside "$1" sh -ec "ip address flush eth0; ip address add $2/24 dev eth0; ip link set eth0 up; ip route replace default via ${2%.*}.1"; }
boot() {
  # The units need SYS_ADMIN for their own mount namespaces.
  podman run -d --name "$1" --hostname "$1" --systemd always --cap-add SYS_ADMIN --network none --http-proxy=false --no-hosts \
    --ulimit nofile=16384:16384 --ulimit nproc=4096:4096 --rootfs "$work/$1" /sbin/init >/dev/null
  ip link add "$1" up type veth peer name eth0 netns "$(podman inspect -f '{{.State.Pid}}' "$1")"
  ip address add "${2%.*}.1/24" dev "$1"
  lease "$@"
  await on "$1" 'systemctl is-active multi-user.target'
}
cut_power() { ip link delete "$1" && podman kill "$1" >/dev/null && podman rm -f "$1" >/dev/null; }

for each in vendor:8080 acme:9000; do
  host=${each%:*} root=$work/${each%:*}
  mkdir "$root"{,.upper,.work}
  mount -t overlay overlay -o "lowerdir=$base,upperdir=$root.upper,workdir=$root.work" "$root"
  mkdir -p "$root${prefix[$host]}"
  cp -a "$work/package/." "$root${prefix[$host]}"
  printf '127.0.0.1 localhost\n203.0.113.5 vendor.example\n' >"$root/etc/hosts"
  : >"$root/etc/resolv.conf"
  cat >"$root/etc/systemd/system/app.service" <<END
[Service]
ExecStart=${prefix[$host]}/bin/node -e 'http.createServer((_, response) => response.end("$host")).listen(${each#*:}, "127.0.0.1")'
END
  ln -s ../app.service "$root/etc/systemd/system/multi-user.target.wants/"
done
chmod 700 "$work/acme/home/ann"
rm -r "$work"/acme/etc/postgresql/*
sed -i 's/^port = .*/port = 5432/' "$work"/vendor/etc/postgresql/*/main/postgresql.conf
echo 'host shop acme samehost scram-sha-256' | tee -a "$work"/vendor/etc/postgresql/*/main/pg_hba.conf >/dev/null
boot vendor 203.0.113.5
boot acme 192.168.1.10
password=$RANDOM$RANDOM
await on vendor "runuser -u postgres -- psql -c \"create user acme password '$password'\" -c 'create database shop'"

calls() {
  on acme "curl -fsSm 2 localhost:8080 | grep vendor; PGCONNECT_TIMEOUT=2 PGPASSWORD=$password psql -h localhost -U acme shop -Atc 'select inet_client_addr()' | grep 203.0.113.5" &&
    on vendor 'curl -fsSm 2 localhost:9000 | grep acme'
}
recovers() {
  local began=$SECONDS
  "$@"
  await calls
  echo "All three calls pass after $((SECONDS - began)) s."
}
is_clean() {
  local left
  left=$(on "$1" 'find /etc /var /run /tmp /root -name "*isthmus*"; grep isthmus /etc/{passwd,group} || true; systemctl list-units --all --no-legend "isthmus*"; pgrep -af "isthmus[.]js" || true')
  [ -z "$left" ] || fail "left on $1: $left"
  echo "Nothing is left on $1."
}
pids() { on "$1" 'systemctl show --value -p MainPID isthmus-{agent,gateway,sidecars} | grep .'; }

step "The tutorial's commands, first with a blocked port"
mapfile -t commands < <(grep -Em 9 '^isthmus (up|invite|share|import) ' docs/first-share.md | sed s/203.0.113.5/vendor.example/)
refused vendor "runuser -u nobody -- ${commands[0]}" 'add --foreground'
for line in "${commands[@]:0:5}"; do shown vendor "$line"; done
cp "$work"/{vendor,acme}/srv/acme.invite
refused acme "${commands[5]}" 'a firewall drops'
is_clean acme
nft add rule ip router wall iifname acme tcp dport 8443 accept
for line in "${commands[@]:5}"; do shown acme "umask 077; $line"; done
calls
shown vendor 'isthmus status'
refused vendor 'runuser -u nobody -- isthmus share' 'as root'
refused vendor 'runuser -u isthmus-gateway -- ls /var/lib/isthmus/agent' 'Permission denied'
open_ports() { on "$1" 'ss -Hltun' | awk '$5 !~ /^(127\.|\[::1\])/ { print $5 }'; }
[ "$(open_ports vendor)/$(open_ports acme)" = '*:8443/' ] || fail 'further ports face the network'

step 'Repeating up'
before=$(pids acme)
shown acme "${commands[5]}"
[ "$(pids acme)" = "$before" ] || fail 'a process was restarted'

step 'A power cut at the vendor'
cut_power vendor
recovers boot vendor 203.0.113.5
step 'A power cut at Acme, which boots with a new address'
cut_power acme
recovers boot acme 192.168.1.23
step 'A new address while Acme runs'
recovers lease acme 192.168.1.42

step 'Memory after an idle minute'
sleep 60
for host in vendor acme; do
  inside $host sh -c 'for pid in $(pgrep --ns $$ --nslist net -f "isthmus[.]js"); do cat /proc/$pid/smaps_rollup; done' |
    awk -v host=$host '/^Pss:/ { sum += $2 } END { printf "%s: %d MiB PSS\n", host, sum / 1024 }'
done

step 'An upgrade of both hosts under load'
load='const counts = { passed: 0, failed: 0 }
await Promise.all(["close", "keep-alive", "keep-alive"].map(async connection => {
  while (!fs.existsSync("stop")) {
    const status = await fetch(process.argv[1], { method: "POST", headers: { connection } }).then(each => each.text().then(() => each.status), String)
    counts[status === 200 ? "passed" : "failed"] += 1
    await timers.promises.setTimeout(10)
  }
}))
console.log(process.argv[1], counts)
process.exit(counts.failed === 0 && counts.passed > 0 ? 0 : 1)'
loads=()
on acme "node --input-type=module -e '$load' http://127.0.0.1:8080" & loads+=($!)
on vendor "node --input-type=module -e '$load' http://127.0.0.1:9000" & loads+=($!)
on acme "until [ -e stop ]; do echo 'select 1;'; sleep 0.1; done | PGPASSWORD=$password psql -h localhost -U acme shop -At | wc -l | sed 's/$/ queries on one connection/'" & loads+=($!)
for host in vendor acme; do
  # Like npm, this replaces the package's directory.
  on $host "cd ${prefix[$host]}/lib/node_modules; cp -a isthmus new; sed -i 's/ is ready/ is upgraded/g' new/dist/bin/program/*.cjs; rm -r isthmus; mv new isthmus"
  shown $host 'isthmus up'
  await on $host '[ $(systemctl show -p StatusText isthmus-{agent,gateway,sidecars} | grep -c upgraded) = 3 ]'
done
sleep 10
touch "$work"/{vendor,acme}/srv/stop
for pid in "${loads[@]}"; do wait "$pid" || fail 'a call failed during the upgrade'; done

step 'down lasts across a reboot'
shown acme 'isthmus down'
cut_power acme
boot acme 192.168.1.42
[ "$(pids acme | sort -u)" = 0 ] || fail 'a process runs'
recovers shown acme 'isthmus up'

step 'down --purge, of a stopped and of a running host'
shown acme 'isthmus down; isthmus down --purge --yes'
await on vendor 'isthmus peering list | grep TERMINATED'
shown vendor 'isthmus down --purge --yes'
step 'Another data directory, and a privileged port'
shown vendor 'isthmus up --name again --public 203.0.113.5:443 --data-dir "/root/isthmus data"; ss -Hltn | grep :443; isthmus down --purge --yes'
is_clean vendor
is_clean acme

step 'examples/systemd, whose units up leaves alone'
shown vendor 'cp /usr/local/lib/node_modules/isthmus/examples/systemd/isthmus-*.service /etc/systemd/system/ && systemctl daemon-reload
mkdir -p /etc/isthmus/agent.d && cd /etc/isthmus && echo "secure = true" > agent.d/agent.hcl
systemctl enable --now isthmus-agent
for each in gateway:mesh-gateway sidecars:api; do
  secret=$(isthmus acl token create --service-identity ${each#*:} | sed -n "s/^SecretID: *//p")
  printf "%s\n" ADDRESS=203.0.113.5:8443 ISTHMUS_{HTTP_TOKEN=$secret,HTTP_ADDR=https://127.0.0.1:8501,CACERT=/run/isthmus/ca.pem} > ${each%:*}.env
  systemctl enable --now isthmus-${each%:*}
done
isthmus share api --app http://localhost:8080 --with web@acme
systemctl stop isthmus-agent
systemctl restart --job-mode=ignore-dependencies isthmus-gateway isthmus-sidecars'
refused vendor 'isthmus up --name vendor' 'has not written'
step Passed
