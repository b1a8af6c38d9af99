#!/bin/bash
# old-glibc.sh ARCHIVE TOOLCHAIN: runs the main job, the store's tests and the released data in a root with the toolchain's glibc
# 2.28 and a static busybox. Node, the program and the native modules are those of the archive. Run it as root in a built checkout.
set -euo pipefail
archive=$1 toolchain=$2
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
mkdir -p "$root"/{bin,dev,etc,lib64,opt,proc,source,tmp,tools}
cp -a "$toolchain"/*/sysroot/lib64/*.so* "$root/lib64"
ln -s lib64 "$root/lib"
# An official Node uses the system's GCC libraries. The build has verified that the versions of RHEL 8 suffice.
cp -L "$toolchain"/lib/{libatomic.so.1,libstdc++.so.6,libgcc_s.so.1} "$root/lib64"
cp "$(command -v busybox)" "$toolchain"/*/sysroot/usr/bin/getconf "$root/bin"
chroot "$root" /bin/busybox --install -s /bin
# The tools that the tests drive keep this machine's libraries, in a directory that Node does not search.
for tool in $(type -P bash curl strace tar); do
  ldd "$tool" | grep -o '/[^ ]*' | xargs cp -L -t "$root/tools" "$tool"
  printf '#!/bin/sh\nexec /tools/ld-linux* --library-path /tools /tools/%s "$@"\n' "${tool##*/}" | install /dev/stdin "$root/bin/${tool##*/}"
done
cp -a /dev/{null,zero,urandom} "$root/dev"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
echo 'root:x:0:0::/tmp:/bin/sh' >"$root/etc/passwd"
tar -xf "$archive" -C "$root/opt"
cp -a package.json dist node_modules scripts test "$root/source"
for path in dist/bin node_modules/{@lmdb,@koromix}; do
  rm -r "$root/source/$path"
  cp -a "$root/opt/isthmus/$path" "$root/source/$path"
done
unshare --net --mount --pid --fork --kill-child --mount-proc="$root/proc" \
  chroot "$root" /bin/env -i PATH=/opt/isthmus/runtime/bin:/bin HOME=/tmp sh -ec '
  getconf GNU_LIBC_VERSION | grep -x "glibc 2.28"
  ip link set lo up
  cd /source
  node scripts/test.js test/e2e/main-job.test.ts test/released.test.ts $(ls test/agent/state/store/*.test.ts | grep -v etcd)'
