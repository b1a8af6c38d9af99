#!/bin/bash
# Makes localhost/isthmus:lab from the built checkout, like the last stage of deploy/Dockerfile. Nothing can be pulled, so the base image is this machine's
# node (or $IMAGE_NODE), nft and busybox.
set -euo pipefail
R=$KUBE_DIR/rootfs
mkdir -p "$R"/{bin,dev,etc,proc,source/dist,usr/bin,usr/lib,usr/local/bin}; mkdir -m 1777 "$R/tmp"; touch "$R/dev/null"
cp "$(command -v busybox)" "$R/bin/"
for applet in $(busybox --list | grep -vx 'busybox\|ip'); do ln -s busybox "$R/bin/$applet"; done
ln -s /bin/busybox "$R/usr/bin/env"
for program in "${IMAGE_NODE:-node}" nft; do cp "$(command -v "$program")" "$R/usr/bin/"; done
"$(dirname "$0")/copy-libraries.sh" "$R" nft "${IMAGE_NODE:-node}"
cp -L --parents -t "$R" /lib/*-linux-gnu/librt.so.1
cp -R --parents -t "$R/source" package.json LICENSE dist/bin dist/envoy deploy/install.sh
jq -r '.packages | to_entries[] | select(.key != "" and (.value.dev | not)) | .key' package-lock.json |
  while read -r module; do [[ ! -d $module ]] || cp -R --parents -t "$R/source" "$module"; done
unshare --net --mount --pid --fork --mount-proc="$R/proc" bash -ec '
  ip link set lo up; mount --bind /dev/null "$0/dev/null"
  chroot "$0" /bin/env -i PATH=/usr/local/bin:/usr/bin:/bin sh /source/deploy/install.sh /source' "$R" >"$KUBE_DIR/log/image.log" 2>&1 ||
  { cat "$KUBE_DIR/log/image.log" >&2; exit 1; }
rm -r "$R/source"
cp dist/test/kubernetes/cluster/app.js "$R/app.mjs"
"$(dirname "$0")/kube.sh" image isthmus "$R" isthmus
rm -r "$R"
