#!/usr/bin/env bash
# Two teams in one cluster, in a network namespace. Linux, with iproute2 and util-linux; no root needed where user namespaces are allowed.
set -euo pipefail
cd "$(dirname "$0")"
if [ "${IN_NAMESPACES:-}" = "" ]; then
  exec env IN_NAMESPACES=1 unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc bash "$PWD/run.sh"
fi
# Only this script sees it.
mount -t tmpfs tmpfs /run
# Proxies remember their cluster there, and each run creates a new one.
export XDG_CACHE_HOME=/run/cache
ip link set lo up
exec 3>&2

# Runs a command with the token of an operator. The token of a team selects its partition, so no command needs --partition.
as() {
  echo "$1 \$ isthmus ${*:2}" >&3
  CONSUL_HTTP_TOKEN_FILE=/run/$1.token node ../../dist/bin/isthmus.js "${@:2}"
}
secret() { sed -n 's/^SecretID: *//p'; }
# Calls a port of web's sidecar until the answer has this text.
call() {
  for _ in $(seq 100); do
    answer=$(curl -s --max-time 2 "http://127.0.0.1:$1" || true)
    case $answer in *"$2"*) printf 'web of team-b $ curl http://127.0.0.1:%s\n%s\n\n' "$1" "$answer" && return ;; esac
    sleep 0.3
  done
  echo "port $1 answers \"$answer\", not \"$2\"" && tail -n 5 /run/*.log && exit 1
}

# The operator of the cluster creates a partition and a token for each team.
node ../../dist/bin/isthmus.js agent --config-file agent.hcl --data-dir /run/server >/run/server.log 2>&1 &
until curl -sf http://127.0.0.1:8500/v1/status/leader >/dev/null; do sleep 0.2; done
node ../../dist/bin/isthmus.js acl bootstrap | secret >/run/cluster.token
for team in team-a team-b; do
  as cluster partition create --name $team >/dev/null 2>&1
  as cluster acl token create --partition $team --policy-name partition-management | secret >/run/$team.token
done

# Both teams use the same names: a key, a config entry and the service api.
for team in team-a team-b; do
  as $team kv put owner $team
  as $team config write http.hcl
done
as team-a kv get owner
as team-a kv get --partition team-b owner && exit 1
server=(--http-addr 127.0.0.1:8500)
as team-a run "${server[@]}" --service api-a.hcl -- node app.js 9001 'api of team-a' >/run/api-a.log 2>&1 &
as team-b run "${server[@]}" --service api-b.hcl -- node app.js 9002 'api of team-b' >/run/api-b.log 2>&1 &
as team-b run "${server[@]}" --service web.hcl -- node app.js 8080 'web of team-b' >/run/web.log 2>&1 &
as team-b intention create -allow web api 2>/dev/null
call 5000 'api of team-b'

# An export lets team-b find the service. Its calls are denied until an intention names the partition.
as team-a services export --name api --consumer-partitions team-b
call 5001 'denied'
as team-a config write allow-team-b.hcl
call 5001 'api of team-a'

# A partition that is in use is not deleted.
as cluster partition delete team-a && exit 1
echo "Done."
