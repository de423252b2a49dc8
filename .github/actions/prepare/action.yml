name: Prepare the runner
description: Frees disk space, and installs Go and Rust.
runs:
  using: composite
  steps:
    - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version-file: images/hyperkube/go.mod
        cache-dependency-path: images/*/go.sum
    - run: rustup default 1.95 && rustup component add clippy rustfmt
      shell: bash
