name: Toolchain
description: Installs Rust, Python, Go, Node.js and Java, and micromamba, with which the make targets get their pinned tools

runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@v1
      with:
        # One version, because warnings are errors and a new Rust adds warnings.
        toolchain: 1.100.1
        components: clippy, rustfmt
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
