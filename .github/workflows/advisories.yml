# Separate from CI, because a new advisory must not block unrelated changes.
name: Advisories
on:
  pull_request:
    paths: [Cargo.lock, deny.toml]
  schedule:
    - cron: '47 0 * * *'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: scripts/fetch-cargo-deny
      - run: scripts/audit advisories
