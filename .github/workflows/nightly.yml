name: Long tests
on:
  schedule:
    - cron: '17 1 * * *'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      # The tests need namespaces, FUSE and loop devices, and a /tmp that is no overlay.
      options: --privileged --init --shm-size 4g --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of mixed versions build released commits
      - uses: ./.github/actions/tools
      - run: make setup
      - run: scripts/fetch-tools
      - run: make test-long
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: logs
          path: build/logs
