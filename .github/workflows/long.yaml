# Runs the tests that are too slow for each pull request, and looks for faults that the fixed seeds miss.
# The log prints each seed that fails. The release workflow calls it, too.
name: long tests
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  test-long:
    uses: ./.github/workflows/ci.yaml
    with:
      # Together, these are `make test-long`, which is too long for one job.
      commands: >-
        ["make test-long PARTS='extended seeds mutants'",
        "make test-long PARTS=marked ARGS='tests/e2e/long/test_programs.py'",
        "make test-long PARTS=marked ARGS='tests/e2e/long --ignore=tests/e2e/long/test_programs.py'",
        "make test-long PARTS=marked ARGS='tests/e2e --ignore=tests/e2e/long'",
        "make test-long PARTS=marked ARGS='--ignore=tests/e2e'"]
