name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The tests need namespaces, FUSE and loop devices, and a /tmp that is no overlay.
      options: --privileged --init --shm-size 4g --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: .ci/run
      - run: make docs
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: logs
          path: build/logs
  # The README's commands on other distributions, as a user who is not root.
  newcomer:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - image: ubuntu:22.04
            install: >-
              apt-get update && apt-get install -y --no-install-recommends
              ca-certificates curl git make g++ patch xz-utils libclang-dev python3-venv sqlite3 openssl fuse3 iproute2
          - image: fedora:latest
            install: >-
              dnf install -y
              git make gcc-c++ patch diffutils gawk xz clang-devel python3 sqlite openssl fuse3 iproute iproute-tc util-linux
    container: ${{ matrix.image }}
    env:
      DEBIAN_FRONTEND: noninteractive
    steps:
      - run: ${{ matrix.install }}
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: useradd --create-home user && cp -r . ~user/libdqlitepy && chown -R user ~user
      - run: runuser --login user -c 'curl --proto =https -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal'
      - run: runuser --login user -c 'cd libdqlitepy && make demo && make test'
