#!/usr/bin/env bash
# Builds the image from the Dockerfile on a machine without container engine and registry, and unpacks it:
# `hack/image.sh DIRECTORY [amd64|arm64]`. buildah runs the instructions in a chroot, and debootstrap makes the base image. Needs
# Debian and root, and takes four minutes. Then, for instance:
#     CRIER_IMAGE=DIRECTORY make test-system ARGS=tests/e2e/image
set -euo pipefail
cd "$(dirname "$0")/.."

die() { echo "image: $*" >&2; exit 1; }

[ $# = 1 ] || [ $# = 2 ] || die "usage: hack/image.sh DIRECTORY [amd64|arm64]"
[ ! -e "$1" ] || die "$1 exists"
[ "$(id -u)" = 0 ] || die "only root can make a base image"
for tool in buildah debootstrap; do
    command -v $tool >/dev/null || PATH=$PATH:/usr/sbin command -v $tool >/dev/null || die "no $tool: apt-get install --no-install-recommends buildah debootstrap"
done

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
image() { buildah --storage-driver vfs --root "$scratch/images" --runroot "$scratch/run" "$@"; }

echo "image: a base image"
base=$scratch/base
# Debian 12's debootstrap has no script of that name yet, and all are links to sid's.
debootstrap --variant=minbase trixie "$base" "$(hack/debian-mirror.sh)" sid >"$scratch/log" 2>&1 ||
    { tail -n 5 "$scratch/log" >&2; die "debootstrap failed"; }
# Let the base image reach Debian's packages and PyPI like this machine, with its proxies and certificate authorities.
cp -r /etc/apt/apt.conf.d "$base/etc/apt/"
[ ! -e /etc/pip.conf ] || cp /etc/pip.conf "$base/etc/"
mkdir -p "$base/usr/local/share/ca-certificates"
[ ! -e /etc/ssl/certs/ca-certificates.crt ] || cp /etc/ssl/certs/ca-certificates.crt "$base/usr/local/share/ca-certificates/machine.crt"
made=$(image from scratch)
image add -q "$made" "$base" / >/dev/null
image commit -q --rm "$made" docker.io/library/debian:trixie-slim >/dev/null
rm -rf "$base"

echo "image: the Dockerfile"
image bud --isolation chroot --network host --pull-never --target crier -t crier:test ${2:+"--platform=linux/$2"} \
    --build-arg "BUILDPLATFORM=linux/$(dpkg --print-architecture)" ${2:+--build-arg "TARGETARCH=$2"} \
    --build-arg "SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)" . >"$scratch/log" 2>&1 || { tail -n 20 "$scratch/log" >&2; die "the build failed"; }
grep ' STEP ' "$scratch/log"
echo "$(image inspect --type image --format 'image: {{.OCIv1.Architecture}}, user {{.OCIv1.Config.User}}, command {{.OCIv1.Config.Cmd}}' crier:test)"
made=$(image from --pull-never localhost/crier:test)
cp -a "$(image mount "$made")" "$1"
echo "image: $(find "$1" -type f -printf '%s\n' | awk '{bytes += $1} END {print int(bytes / 1e6)}') MB in $1"
if [ $# = 1 ] || [ "$2" = "$(dpkg --print-architecture)" ]; then
    echo "image: it says: crier $(chroot "$1" /usr/bin/crier --version)"
fi
