name: Toolchain
description: Installs Rust, and micromamba, with which the make targets get their pinned tools

runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@v1
      with:
        # One version, because warnings are errors and a new Rust adds warnings.
        toolchain: 1.95.0
        components: clippy, rustfmt
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
