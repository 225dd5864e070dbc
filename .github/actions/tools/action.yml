name: Tools
description: Adds to the image of Rust what our scripts do not install themselves.
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v6
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - shell: bash
      run: |
        git config --system --add safe.directory '*' # the runner's user owns the checkout
        rustup component add clippy rustfmt rust-src
        apt-get update && apt-get install -y --no-install-recommends debhelper doxygen fakeroot
