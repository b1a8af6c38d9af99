#!/bin/sh
# Boots the system manager of systemd with only a journal. Run it as process 1 of new namespaces, in an empty directory: all changes to
# /etc, /run and /var are then temporary. /var/test gets a copy of the program in $PACKAGE, and $NODE behind a link, as snap installs it.
set -e
[ $$ = 1 ]
mkdir -p upper dev units test/node/1/bin test/isthmus/dist test/isthmus/node_modules
cp -R "$PACKAGE/dist/bin" "$PACKAGE/dist/envoy" test/isthmus/dist && cp "$PACKAGE/package.json" test/isthmus
cp "$NODE" test/node/1/bin/node && ln -s 1 test/node/current && ln -s "${NODE%/bin/*}/lib" test/node/1/lib
mount --bind -o ro "$PACKAGE/node_modules" test/isthmus/node_modules
mount -t tmpfs tmpfs upper && mkdir upper/etc upper/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=upper/etc,workdir=upper/work /etc
for each in /run /var /etc/systemd/system dev; do mount -t tmpfs -o mode=755 tmpfs $each; done
mkdir /var/lib /var/cache /var/log /var/tmp /var/test && mount --rbind test /var/test
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev && ln -s pts/ptmx dev/ptmx && mkdir dev/pts dev/shm
mount --bind dev /dev && mount -t devpts -o newinstance devpts /dev/pts
mount --bind -o ro /proc/sys /proc/sys && mount -t sysfs -o ro sysfs /sys && mount -t cgroup2 cgroup2 /sys/fs/cgroup
for each in sysinit basic multi-user network-online shutdown; do printf '[Unit]\nDefaultDependencies=no\n' >units/$each.target; done
cp /lib/systemd/system/systemd-journald.socket units
printf '[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/lib/systemd/systemd-journald\nStandardOutput=null\n' >units/systemd-journald.service
printf '[Journal]\nReadKMsg=no\nAudit=\n' >/etc/systemd/journald.conf
echo Wants=systemd-journald.socket >>units/multi-user.target
echo isolated
exec env -i container=other SYSTEMD_UNIT_PATH="/etc/systemd/system:$PWD/units" SYSTEMD_GENERATOR_PATH=/nonexistent \
  /lib/systemd/systemd --system --unit=multi-user.target >/dev/null 2>&1
