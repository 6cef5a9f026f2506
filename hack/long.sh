#!/usr/bin/env bash
# Runs parts of `make test-long`: `hack/long.sh "PART..." [ARGUMENTS OF PYTEST]`. A failed part does not stop the next one.
#
#     extended  `make test-extended`: the further fixed seeds, sizes and variants
#     seeds     the tests without real programs, with new seeds and examples, and their coverage
#     mutants   a sample of mistakes in the code that decides
#     marked    the tests with the marker `long`
set -euo pipefail
cd "$(dirname "$0")/.."

NO_TESTS_COLLECTED=5 # pytest's status if the arguments select only tests of another part
export CRIER_FIRST_SEED=${CRIER_FIRST_SEED:-$(date +%s)}
echo "CRIER_FIRST_SEED=$CRIER_FIRST_SEED"

run_part() {
    case $1 in
    extended)
        PYTHONHASHSEED=0 .venv/bin/python -m pytest -q -n 2 --no-skips -m "not system and (extended or hypothesis)" "${@:2}" ||
            [ $? = $NO_TESTS_COLLECTED ]
        ;;
    seeds)
        CRIER_VIRTUAL_SEEDS=10 .venv/bin/python hack/coverage.py -q -n 2 -m "not system and not alone" \
            --hypothesis-profile=random "${@:2}" || [ $? = $NO_TESTS_COLLECTED ]
        ;;
    mutants)
        PYTHONHASHSEED=0 .venv/bin/python hack/mutants.py --deciding --fresh --sample 200 --seed "$CRIER_FIRST_SEED" --min-percent 85
        ;;
    marked) .venv/bin/python hack/tests.py long "${@:2}" ;;
    *) echo "long: $1: extended, seeds, mutants or marked expected" >&2; exit 2 ;;
    esac
}

status=0
for part in $1; do
    began=$SECONDS result=passed
    run_part "$part" "${@:2}" || result=failed status=1
    echo "long: $part $result after $(((SECONDS - began) / 60)) min"
done
exit $status
