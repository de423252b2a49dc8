# Creates a draft release for a version tag.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  ci:
    permissions:
      contents: read
    uses: ./.github/workflows/ci.yml
  nightly:
    permissions:
      contents: read
    uses: ./.github/workflows/nightly.yml
  release:
    needs: [ci, nightly]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: make dist
      - run: tests/e2e/installed.sh
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file CHANGELOG.md dist/*
        env:
          GH_TOKEN: ${{ github.token }}
