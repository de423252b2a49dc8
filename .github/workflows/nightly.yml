# Everything that is too slow for ci.yml.
name: Nightly
on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  vms:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      # Without this, a change that breaks KVM would make the tests fall back to emulation.
      KTCW_E2E_MODE: kvm
    strategy:
      fail-fast: false
      matrix:
        # `make test` checks that these are all parts of tests/e2e/parts, except for the benchmarks.
        part:
          - commands
          - smoke
          - labs
          - drills
          - etcd
          - inside
          - faults
          - crashes
          - workloads
          - nodes
          - hosts
          - release
          - default-cluster
          - page
          - cheats
          - killed-drills
          - interruptions
          - sizes
          - forks
          - software
          - pods
          - verdicts
          - setups
          - charts
          - databases
          - data
          - searches
          - nats-searches
          - upgrades
          - more-hosts
          - lost-hosts
          - docs
          - clients
          - rebuild
          - soak
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - if: matrix.part == 'searches' || matrix.part == 'databases' || matrix.part == 'data' || matrix.part == 'clients'
        uses: mamba-org/setup-micromamba@v2
      - if: matrix.part == 'clients'
        run: sudo apt-get update && sudo apt-get install --yes mariadb-server-core mariadb-client-core pgbouncer nutcracker
      # The budget ends before the job is cancelled, which would lose the logs.
      - run: sudo --preserve-env env "PATH=$PATH" make e2e-full PARTS=${{ matrix.part }} SINCE=now BUDGET=220m
      - if: failure()
        run: sudo chown --recursive "$USER" target
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: evidence-${{ matrix.part }}
          path: |
            target/bench
            target/e2e/logs
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        goal: [fuzz, audit, vet]
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - run: setup/install.sh build test
      - run: make ${{ matrix.goal }}
