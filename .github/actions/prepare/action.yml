name: Prepare the runner
description: Frees disk space, installs Go, Rust and Node.js, and chooses a Debian mirror.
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
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - run: rustup default 1.100 && rustup component add clippy rustfmt
      shell: bash
    # Ubuntu has no Debian mirror configured, and a pull request from a fork gets no repository variables. debootstrap knows Debian's default.
    - run: |
        sudo apt-get update && sudo apt-get install --yes debootstrap
        grep -m 1 '^DEF_MIRROR="http' /usr/sbin/debootstrap | tr -d '"' | sed 's/^DEF_//' >>"$GITHUB_ENV"
      shell: bash
