#!/usr/bin/env bash
# East opens west's Vite dev server in Chromium, and sees a change at once. Vite accepts only "localhost", which is ::1 on this host.
source "$(dirname "$0")/lab.sh"

mkdir site
echo '<!doctype html><body><script type="module" src="/main.js"></script>' >site/index.html
echo 'document.body.textContent = "first version"' >site/main.js
echo '::1 localhost' >app-0/hosts
on app-0 "$apps/vite/node_modules/.bin/vite" site &>vite.log </dev/null &
sidecar app-0 site --port 5173 --protocol http --source-address ::1

isthmus west share site --with billing@east --host-header localhost
isthmus east import site@west --for billing --host site.west.example
await quietly east run --as billing -- curl -f http://site.west.example/
isthmus east run --as billing -- node "$recipes/browser.js" vite http://site.west.example/
check
