#!/usr/bin/env bash
# Runs apt with package lists of its own, so the machine's release and architecture do not matter, and its sources stay
# as they are: `hack/debian-apt.sh DIRECTORY ARCHITECTURE COMMAND`. The DIRECTORY, an absolute path, keeps the lists.
#
#     hack/debian-apt.sh /tmp/lists arm64 update trixie trixie-security
#     hack/debian-apt.sh /tmp/lists arm64 apt-get download libc6
set -euo pipefail
directory=$1 architecture=$2
shift 2

if [ "$1" = update ]; then
    mkdir -p "$directory/lists/partial" "$directory/archives/partial"
    for suite in "${@:2}"; do
        [[ $suite = *-security ]] && archive=security || archive=
        mirror=$(bash "$(dirname "$0")/debian-mirror.sh" $archive)
        echo "deb $mirror $suite main"
    done >"$directory/sources.list"
    set -- apt-get update --error-on=any # without one of the lists, apt would take older versions
fi
# Containers turn pkgcache off; then each call parses all lists.
exec "$1" -q \
    -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o APT::Sandbox::User=root \
    -o Acquire::Languages=none -o Acquire::Retries=3 -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false \
    -o "Dir::Etc::SourceList=$directory/sources.list" -o Dir::Etc::SourceParts=/dev/null \
    -o "Dir::State::Lists=$directory/lists" -o Dir::State::Status=/dev/null \
    -o "Dir::Cache=$directory" -o Dir::Cache::pkgcache=pkgcache.bin "${@:2}"
