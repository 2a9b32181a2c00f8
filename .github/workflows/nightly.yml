name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        command: [test-all, test-race, test-newest, conformance, scenarios DURATION=60m]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: make ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ strategy.job-index }}
          include-hidden-files: true
          path: |
            .test-all-state
            /tmp/scenario*/*.log
            /tmp/scenario*/*.txt
