# Tests each change, runs the deep tests weekly, and builds the artefacts of a tag. It publishes no release. actionlint accepts this file, but it has not run yet.
name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: '17 2 * * 0'
permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: npm ci && npm test

  deep:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: npm ci
      # Many of these tests need root, for network namespaces.
      - run: sudo env "PATH=$PATH" sh -c '.ci/install && npm run test:deep'

  artefacts:
    if: github.ref_type == 'tag'
    needs: test
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: ubuntu-24.04, arch: x64, conda: linux-64 }
          - { os: ubuntu-24.04-arm, arch: arm64, conda: linux-aarch64 }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the build tools
        run: |
          sudo apt-get update && sudo apt-get install -y rpm
          micromamba create -y -p "$PWD/.build/toolchain" -c conda-forge gxx_impl_${{ matrix.conda }} sysroot_${{ matrix.conda }}=2.28 kubernetes-helm
      - name: Build with the pinned Node
        run: |
          archive=$(grep -o 'node-v[0-9.]*-linux-${{ matrix.arch }}.tar.xz' scripts/release/node.sha256) ||
            { echo 'Pin a Node archive in scripts/release/node.sha256'; exit 1; }
          curl -fsS -o ".build/$archive" "https://nodejs.org/dist/$(echo "$archive" | cut -d- -f2)/$archive"
          npm ci
          PATH=$PATH:$PWD/.build/toolchain/bin npm run release -- --runtime ".build/$archive"
      - uses: actions/upload-artifact@v6
        with:
          name: isthmus-${{ matrix.arch }}
          path: .build/release
          include-hidden-files: true
