# Everything that is too slow for ci.yml. Needs the same repository variable, DEBIAN_MIRROR.
name: Nightly
on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
env:
  MIRROR: ${{ vars.DEBIAN_MIRROR }}
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      goals: ${{ steps.list.outputs.goals }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        # Naming the shell turns on pipefail. Without it, an error would leave only the soak test in the matrix.
        shell: bash
        run: |
          goals=$(setup/suite.sh --list | jq --null-input --raw-input --compact-output '[inputs | "e2e-full PARTS=" + .] + ["soak"]')
          echo "goals=$goals" >>"$GITHUB_OUTPUT"
  vms:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      # A test that hangs must fail before the job is cancelled, or its evidence would be lost.
      KTCW_E2E_DEADLINE: 6000
      # Without this, a change that breaks KVM would make the tests fall back to emulation.
      KTCW_E2E_MODE: kvm
    strategy:
      fail-fast: false
      matrix:
        goal: ${{ fromJSON(needs.list.outputs.goals) }}
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - if: matrix.goal == 'e2e-full PARTS=search-valkey' || matrix.goal == 'e2e-full PARTS=mongodb'
        uses: mamba-org/setup-micromamba@v2
      - run: sudo --preserve-env env "PATH=$PATH" make setup images ${{ matrix.goal }}
      - if: failure()
        run: sudo chown --recursive "$USER" target
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: evidence-${{ strategy.job-index }}
          path: |
            target/bench
            target/e2e-artefacts
            target/suite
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
