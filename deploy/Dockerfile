# From the root of a checkout: docker build -f deploy/Dockerfile -t REGISTRY/isthmus:TAG .
ARG BASE=node:26-bookworm-slim

FROM ${BASE} AS build
WORKDIR /source
COPY package.json package-lock.json ./
RUN npm ci --ignore-scripts
COPY . .
RUN node scripts/build.js --package && node scripts/release/npm-sbom.js && npm prune --omit=dev --ignore-scripts
RUN tar -c dist/bin package-lock.json deploy | sha256sum >/build-digest

FROM ${BASE}
RUN apt-get update && apt-get install -y --no-install-recommends iproute2 nftables && rm -rf /var/lib/apt/lists/*
# Podman's cache ignores the contents of a mount, and would otherwise install the previous build.
COPY --from=build /build-digest /opt/isthmus/
RUN --mount=from=build,source=/source,target=/source sh /source/deploy/install.sh /source
# Everything that must outlive a container is stored under this home directory. A new volume there inherits its owner.
RUN install -d -o 65534 -g 65534 -m 700 /data
ENV HOME=/data
# Not the sidecar's user, whose traffic is not captured: an app or a debug container may use this image.
USER 65534:65534
ENTRYPOINT ["isthmus"]
