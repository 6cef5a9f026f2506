#!/usr/bin/env bash
# Clones this checkout with its uncommitted changes: `hack/copy-checkout.sh ABSOLUTE-PATH`.
# Ignored files, such as .venv, stay behind.
set -euo pipefail
cd "$(dirname "$0")/.."

git -c safe.directory="$PWD/.git" clone --quiet --no-hardlinks -c advice.detachedHead=false . "$1"
git diff --binary HEAD | git -C "$1" apply --allow-empty
git ls-files -z --others --exclude-standard | xargs -0 --no-run-if-empty cp --parents --target-directory "$1"
