# Builds the files of a release as artifacts. It publishes nothing: CONTRIBUTING.md has that step.
name: Release
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - name: The tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(packaging/version)"
      - run: make deb dist
      - run: packaging/publish pypi
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          if-no-files-found: error
          path: |
            build/dist
            build/publish/pypi
  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: packaging/container/build
      - uses: actions/upload-artifact@v5
        with:
          name: image
          if-no-files-found: error
          path: build/dist
