#!/usr/bin/env bash
# Runs a command in a copy of this checkout, with a Python from conda-forge: `hack/with-python.sh VERSION COMMAND`.
#
#     hack/with-python.sh 3.15 'make demo test'
#
# The VERSION `newest` is the newest one that conda-forge has.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { echo "with-python: $*" >&2; exit 1; }

[ $# = 2 ] || die "usage: hack/with-python.sh VERSION COMMAND"
command -v micromamba >/dev/null || die "install micromamba, which downloads Python"
package=python=$1
[ "$1" != newest ] || package='python>=3.15'

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
chmod 755 "$scratch" # the lab's controller runs as another user
micromamba create --quiet --yes --prefix "$scratch/python" --override-channels --channel conda-forge "$package"
hack/copy-checkout.sh "$scratch/crier"
cd "$scratch/crier"
export PYTHON=$scratch/python/bin/python
echo "with-python: $("$PYTHON" --version): $2"
bash -c "$2"
