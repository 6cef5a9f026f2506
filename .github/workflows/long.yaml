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
    uses: ./.github/workflows/ci.yaml
    with:
      commands: '["make test-long"]'
