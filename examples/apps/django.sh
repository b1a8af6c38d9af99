#!/usr/bin/env bash
# East uses the admin site of a new Django project in Chromium. Django accepts only "localhost" as its host name.
source "$(dirname "$0")/lab.sh"

export DJANGO_SUPERUSER_PASSWORD=$RANDOM$RANDOM$RANDOM
django-admin startproject shop
python shop/manage.py migrate >migrate.log
python shop/manage.py createsuperuser --no-input --username admin --email admin@example.com
on app-0 python shop/manage.py runserver &>django.log &
sidecar app-0 shop --port 8000 --protocol http

isthmus west share shop --with billing@east --host-header localhost
isthmus east import shop@west --for billing --host shop.west.example
await quietly east run --as billing -- curl -f http://shop.west.example/
isthmus east run --as billing -- node "$recipes/browser.js" django http://shop.west.example/admin/
check
