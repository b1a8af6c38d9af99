#!/usr/bin/env bash
# East clones from and pushes to west's git server. A bandwidth limit makes each transfer take over a minute.
source "$(dirname "$0")/lab.sh"

export GIT_{AUTHOR,COMMITTER}_NAME=example GIT_{AUTHOR,COMMITTER}_EMAIL=git@example.com
commit_16_mb() { head -c 16M /dev/urandom >"$1/$2" && git -C "$1" add "$2" && git -C "$1" commit -qm "Add $2"; }
git init -qb main work
commit_16_mb work west.bin
git clone -q --bare -c http.receivepack=true work orders.git

# git-http-backend behind nginx, as in git's manual.
cat >nginx.conf <<'END'
user root; daemon off; pid nginx.pid; error_log stderr; events {}
http {
  access_log off; client_max_body_size 0; client_body_temp_path bodies; fastcgi_temp_path responses;
  server {
    listen 127.0.0.1:8080;
    location / {
      include /etc/nginx/fastcgi_params;
      fastcgi_param SCRIPT_FILENAME /usr/lib/git-core/git-http-backend;
      fastcgi_param GIT_PROJECT_ROOT /run/files;
      fastcgi_param GIT_HTTP_EXPORT_ALL "";
      fastcgi_param PATH_INFO $uri;
      fastcgi_pass 127.0.0.1:9000;
    }
  }
}
END
on app-0 fcgiwrap -s tcp:127.0.0.1:9000 &
on app-0 nginx -p "$PWD" -c nginx.conf 2>nginx.log &
sidecar app-0 git --port 8080 --protocol http

isthmus west share git --with billing@east
isthmus west peering limit --name east --bandwidth 2Mbit/s
isthmus east import git@west --for billing --host git.west.example
await quietly east run --as billing -- git ls-remote http://git.west.example/orders.git

slowly() {
  local began=$SECONDS
  isthmus east run --as billing -- git "$@"
  echo "It took $((SECONDS - began)) s."
  [ $((SECONDS - began)) -ge 60 ]
}
slowly clone -q http://git.west.example/orders.git east/orders
cmp work/west.bin east/orders/west.bin
commit_16_mb east/orders east.bin
slowly -C east/orders push -q
git -C orders.git show main:east.bin | cmp - east/orders/east.bin
check | tee check.log
# The operator's own limit is not reported as a fault of the app.
if grep 'look at the app' check.log; then exit 1; fi
