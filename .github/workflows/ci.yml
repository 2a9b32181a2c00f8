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
    timeout-minutes: 90
    # scripts/deps.sh installs Debian's packages, and the tests create namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: .ci/run

  client:
    strategy:
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
      - run: go build -o bin/ ./cmd/fairlead
      - name: Run the client
        run: |
          bin/fairlead --version
          bin/fairlead auth context use local
          (bin/fairlead up 2>&1 || true) | grep 'only on Linux'
          (bin/fairlead get 2>&1 || true) | grep 'fairlead auth login'
