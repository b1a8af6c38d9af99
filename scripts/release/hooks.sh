#!/bin/sh
# The maintainer scripts of the .deb and the .rpm: each is this file, followed by a call of one function.
# Units and users belong to "isthmus up", so these scripts act only on a host that it has set up with this package.
set -e
program=/opt/isthmus/bin/isthmus
# The proxies stop before their agent.
units='isthmus-sidecars isthmus-gateway isthmus-agent'
# Only a host with --dns has this unit.
names_unit=
[ ! -e /etc/systemd/system/isthmus-dns.service ] || names_unit=isthmus-dns
unit_file=/etc/systemd/system/isthmus-agent.service
data_dir=$(sed -n '1s/^# Written by "isthmus up" for //p' $unit_file 2>/dev/null || true)

uses_package() { [ -n "$data_dir" ] && grep -qF "$(readlink -f /opt/isthmus)/dist/bin/isthmus.js" $unit_file; }
has_systemd() { [ -d /run/systemd/system ] && ! systemd-detect-virt --quiet --chroot; }

apply_upgrade() {
  disabled=$(for unit in $units $names_unit; do systemctl --quiet is-enabled "$unit" || echo "$unit"; done)
  status=0
  # The administrator's variables, such as NODE_OPTIONS or the token of another cluster, must not reach the command.
  env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin $program up --data-dir "$data_dir" 2>&1 || status=$?
  # 75 means that an item of the file of --apply has failed, perhaps because of a partner. The upgrade is applied by then.
  [ $status != 75 ] || status=0
  # "up" enables the units, but an upgrade must not change what starts at boot.
  for unit in $disabled; do systemctl --quiet disable "$unit"; done
  [ $status = 0 ] || echo "The files of isthmus are installed, but \"isthmus up\" has failed. Correct the cause above, and run: $1" >&2
  return $status
}

# $1 is the command that retries after a failure.
after_install() {
  if [ -z "$data_dir" ] || ! has_systemd; then
    return 0
  elif ! uses_package; then
    echo "This host still runs another installation of isthmus. To move it to this package, run: $program up"
  elif systemctl is-active $units | grep -qxE 'inactive|failed'; then
    echo 'isthmus is stopped on this host, wholly or in part, so nothing was restarted. To start this version, run: isthmus up'
  else
    apply_upgrade "$1"
  fi
}

# $1 is the argument of dpkg or rpm, which also run this script for an upgrade.
before_remove() {
  rm -rf /opt/isthmus/dist/bin/program/cache
  case $1 in remove | 0) ;; *) return 0 ;; esac
  uses_package || return 0
  # This does not call "isthmus down", so that a damaged installation can be removed too.
  for unit in $units $names_unit; do
    [ -e "/etc/systemd/system/$unit.service" ] || continue
    systemctl --quiet disable "$unit"
    if has_systemd; then systemctl stop "$unit"; fi
  done
  echo "isthmus is stopped. Its keys and data stay in $data_dir. To delete them, install it again and run: isthmus down --purge"
}
