#!/bin/sh
# Boots the Debian in $1, which stays unchanged. Run it as process 1 of new namespaces. The machine's changes go to the current directory,
# so a second run there is a reboot. The directory $2 is mounted at /mnt, read-only.
set -e
[ $$ = 1 ]
mkdir -p upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount --bind -o ro "$2" root/mnt
cd root
for each in dev run; do mount -t tmpfs -o mode=755 tmpfs $each; done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev && ln -s pts/ptmx dev/ptmx && mkdir dev/pts dev/shm run/outer
mount -t devpts -o newinstance devpts dev/pts
mount -t proc proc proc && mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys && mount -t cgroup2 cgroup2 sys/fs/cgroup
printf '[Journal]\nReadKMsg=no\nAudit=\n' >etc/systemd/journald.conf
: >etc/resolv.conf
[ -e etc/hosts ] || echo '127.0.0.1 localhost' >etc/hosts
# These units would change the kernel that the machine shares with its host.
for each in systemd-binfmt.service proc-sys-fs-binfmt_misc.automount modprobe@.service systemd-journald-audit.socket; do
  ln -sf /dev/null etc/systemd/system/$each
done
pivot_root . run/outer
umount -l /run/outer
echo isolated
exec env -i container=other setpriv --bounding-set -sys_time,-sys_module,-sys_rawio /lib/systemd/systemd --unit=multi-user.target >/dev/null 2>&1
