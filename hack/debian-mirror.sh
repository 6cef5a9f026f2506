#!/usr/bin/env bash
# Prints the URL from which this machine's apt gets Debian, or Debian's default if apt knows none.
set -euo pipefail
# shellcheck disable=SC2016
read -r mirror < <(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' 2>/dev/null) || true
echo "${mirror:-http://deb.debian.org/debian}"
