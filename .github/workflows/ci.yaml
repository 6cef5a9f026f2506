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
      image: golang:1.27-bookworm
      env:
        GOTOOLCHAIN: auto # fetches a newer Go for a module that needs it, which the image would refuse
      # The tests create network namespaces, load BPF programs, and run containers in cgroups of their own.
      options: --privileged --init --cgroupns=host
    steps:
      - name: Allow user namespaces, which Ubuntu restricts, for the demo without root
        run: sysctl --ignore --write kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the updates start from earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory "$PWD" # not --global: the lab's programs have another HOME
      - uses: mamba-org/setup-micromamba@v3 # for Helm, kustomize, kube-apiserver and Python
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: micromamba create --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
      - run: ln -s /opt/python/bin/python3* /usr/local/bin/
      - name: Keep the Go programs that the system tests build
        if: matrix.command == '.ci/run system'
        uses: actions/cache@v6
        with:
          path: |
            ~/.cache/crier-ci/crier/peers
            ~/.cache/crier-ci/crier/tools
          # Each program has its version or a hash of its sources in its name, so an older cache does no harm.
          key: go-programs-${{ hashFiles('**/*.go', '**/*.mod', 'lab/comparison/metallb.py', 'tests/manifests/helm.py') }}
          restore-keys: go-programs-
      - run: ${{ matrix.command }}
        env:
          CI_BASE: ${{ github.ref == 'refs/heads/main' && github.event.before || '' }} # a push can have several commits
  command:
    name: the command on ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install --constraint constraints.txt .
      - run: crier --version
      - run: python tests/crier_cli/smoke.py
