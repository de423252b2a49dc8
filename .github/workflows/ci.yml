name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Build the VM image and run the tests
        run: sudo --preserve-env env "PATH=$PATH" "CARGO_TARGET_DIR=$HOME/.cache/ktcw-vm/ci-target" sh -c 'make setup images && .ci/run'
