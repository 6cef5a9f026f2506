#!/usr/bin/env bash
# Prints the URL from which this machine's apt gets Debian, or Debian's default if apt knows none.
# `hack/debian-mirror.sh security` prints that of the security fixes.
set -euo pipefail
# shellcheck disable=SC2016
read -r mirror < <(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' "Label: Debian${1:+-Security}" 2>/dev/null) || true
echo "${mirror:-http://deb.debian.org/debian${1:+-security}}"
