name: Prepare the runner
description: Frees disk space, and installs Go and Rust.
runs:
  using: composite
  steps:
    - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
      shell: bash
    - uses: actions/setup-go@v6
      with:
        # A go.mod names the oldest Go that works. The audit and a release need the fixes of the newest patch release.
        go-version: "1.27"
        check-latest: true
        cache-dependency-path: images/*/go.sum
    - run: rustup default 1.100 && rustup component add clippy rustfmt
      shell: bash
