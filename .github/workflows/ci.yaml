# Runs lint, the tests and the system tests for each pull request, as separate jobs. The release workflow calls it, too.
name: ci
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
    inputs:
      commands:
        description: a JSON list of commands, each of which gets a job
        type: string
permissions:
  contents: read
jobs:
  check:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(inputs.commands || '[".ci/run lint", ".ci/run test", ".ci/run system"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: 360
    container:
      image: golang:1.25-bookworm
      options: --privileged --init # the tests create network namespaces and load BPF programs
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the updates start from earlier releases
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2 # for Helm, kustomize and kube-apiserver
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ matrix.command }}
