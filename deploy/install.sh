#!/bin/sh
# Installs the built checkout $1 into the image. Containers have a read-only root, so the code caches are written here.
set -eu
mkdir -p /opt/isthmus/dist
cp -R "$1/package.json" "$1/LICENSE" "$1/node_modules" /opt/isthmus/
cp -R "$1/dist/bin" "$1/dist/envoy" /opt/isthmus/dist/
cache=/opt/isthmus/dist/bin/program/cache
rm -rf $cache
find /opt/isthmus/dist -name '*.map' -exec rm {} +
ln -s /opt/isthmus/dist/bin/isthmus.js /usr/local/bin/isthmus
echo 'isthmus:x:5995:5995::/nonexistent:/bin/false' >>/etc/passwd

await() {
  for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done
  echo "timed out: $*" >&2
  exit 1
}
has_cache() { ls $cache/"$1"-*; }

work=$(mktemp -d)
export HOME="$work"
isthmus agent --secure --bind 127.0.0.1 --node warm-up --data-dir "$work/data" &
agent=$!
await isthmus members
echo '{"service": {"name": "warm-up", "port": 8080}}' >"$work/service.json"
isthmus sidecar --service "$work/service.json" --address 127.0.0.1 &
sidecar=$!
await has_cache agent
await has_cache sidecar
for each in $sidecar $agent; do kill "$each" && wait "$each"; done
isthmus connect redirect-traffic --proxy-uid 5995 --proxy-inbound-port 20000 --print >/dev/null
# The other proxies run mostly the same functions of the same bundle. Without a cache, each container would stall its requests to write one.
for each in "$cache"/sidecar-*; do
  for command in pod-proxy gateway run; do cp "$each" "$cache/$command-${each##*/sidecar-}"; done
done
rm -rf "$work"
