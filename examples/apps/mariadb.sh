#!/usr/bin/env bash
# East uses west's MariaDB, which speaks first, and blocks an address after 100 connections that end before their handshake, as health checks do.
source "$(dirname "$0")/lab.sh"

export MYSQL_PWD=$RANDOM$RANDOM$RANDOM
mariadb-install-db --no-defaults --datadir="$PWD/db" --tmpdir="$PWD" --user=root >install.log
on app-0 mariadbd --no-defaults --datadir="$PWD/db" --tmpdir="$PWD" --user=root --socket="$PWD/db/socket" --max-connect-errors=2 2>mariadb.log &
await mariadb -S db/socket -e "create user shop@'127.0.0.6' identified by '$MYSQL_PWD'"
sidecar app-0 db --port 3306 --source-address 127.0.0.6

isthmus west share db --with billing@east
isthmus east import db@west --for billing --host db.west.example
capture
await as_user east mariadb -h db.west.example -u shop -e 'select 1'
sleep 30
as_user east mariadb -h db.west.example -u shop -Ne 'select current_user()' | grep 'shop@127.0.0.6'
check
