#!/bin/bash
# Makes localhost/store:lab for store.yaml, from this machine's node, nginx, Redis and PostgreSQL.
set -euo pipefail
R=$KUBE_DIR/store HERE=$(dirname "$0") PG=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1)
mkdir -p "$R"/{bin,etc,usr/bin,usr/lib}; mkdir -m 1777 "$R/tmp"
cp "$(command -v busybox)" "$R/bin/"
for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "$R/bin/$applet"; done
echo 'nobody:x:65534:65534::/tmp:/bin/sh' >"$R/etc/passwd"
cp -RL --parents -t "$R" "$PG"/bin/{initdb,postgres,psql,pg_isready} "$PG"/lib/{plpgsql,dict_snowball}.so "/usr/share/postgresql/${PG##*/}" /usr/share/zoneinfo/UTC
for program in "$R$PG"/bin/*; do ln -s "${program#"$R"}" "$R/usr/bin/"; done
for program in node nginx redis-server redis-cli; do cp -L "$(command -v $program)" "$R/usr/bin/"; done
# Node comes last, so that its newer libraries replace the system's.
"$HERE/copy-libraries.sh" "$R" "$PG"/bin/{initdb,postgres,psql,pg_isready} nginx redis-server redis-cli node
cp "$HERE/../../../dist/test/kubernetes/cluster/store-api.js" "$R/api.mjs"
"$HERE/kube.sh" image store "$R"
rm -r "$R"
