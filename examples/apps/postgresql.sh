#!/usr/bin/env bash
# West's PostgreSQL trusts 127.0.0.1, as initdb leaves it. East still needs the password, and verifies the server's own certificate.
source "$(dirname "$0")/lab.sh"

password=$RANDOM$RANDOM$RANDOM
as_user app-0 initdb --no-sync -D pg -U shop &>initdb.log
as_user app-0 openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db.west.example -keyout pg/server.key -out pg/server.crt 2>openssl.log
echo 'hostssl all all 127.0.0.6/32 scram-sha-256' >>pg/pg_hba.conf
as_user app-0 postgres -D pg -k '' -c ssl=on -c dynamic_shared_memory_type=mmap 2>postgres.log &
await on app-0 psql -h 127.0.0.1 -U shop postgres -c "alter user shop password '$password'"
sidecar app-0 db --port 5432 --source-address 127.0.0.6

isthmus west share db --with billing@east
isthmus east import db@west --for billing --host db.west.example
capture
query() { as_user east psql -wAt "host=db.west.example user=shop dbname=postgres sslmode=verify-full sslrootcert=pg/server.crt $1" -c "select 'rows of west'"; }
await query "password=$password"
query "password=$password" | grep 'rows of west'
(query '' 2>&1 || true) | grep 'no password supplied'
(query password=wrong 2>&1 || true) | grep 'password authentication failed'
check
