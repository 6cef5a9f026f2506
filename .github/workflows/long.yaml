# Looks for faults that the fixed seeds miss. The log prints each seed that fails.
name: long tests
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test-long:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      image: golang:1.25-bookworm
      options: --privileged --init # the tests create network namespaces
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the updates start from earlier releases
      - run: git config --global --add safe.directory "$PWD"
      - run: make test-long
