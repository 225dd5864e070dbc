name: Long tests
on:
  schedule:
    - cron: '17 1 * * *'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(scripts/release-check --names | jq -Rnc '[inputs]')" >> "$GITHUB_OUTPUT"
  test:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    env:
      PART: ${{ matrix.part }}
      DQLITEPY_TEST_SEED: ${{ github.run_number }}
    container:
      image: rust:1.95-bookworm
      # The tests need namespaces, FUSE and loop devices, and a /tmp that is no overlay.
      options: --privileged --init --shm-size 4g --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of mixed versions build the previous release
      - uses: ./.github/actions/tools
      - run: make test-long
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: logs-${{ matrix.part }}
          path: build/logs
