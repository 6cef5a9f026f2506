#!/usr/bin/env bash
# Runs a command in a copy of this checkout on a new, minimal Debian: `hack/bare.sh SUITE COMMAND [PACKAGE...]`.
#
#     hack/bare.sh forky 'make demo && make test'
#
# The system has only git, make, Python and the PACKAGEs, so a missing installation step fails even if this machine
# has the program. Needs root. The system and all its processes end with the command.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { echo "bare: $*" >&2; exit 1; }

[ $# -ge 2 ] || die "usage: hack/bare.sh SUITE COMMAND [PACKAGE...]"
[ "$(id -u)" = 0 ] || die "only root can install a system"
suite=$1 command=$2
packages="ca-certificates git make python3 ${*:3}"
hack/setup.sh bare

scratch=$(mktemp -d -p /var/tmp crier-bare-XXXXXX)
trap 'rm -rf --one-file-system "$scratch"' EXIT
root=$scratch/root

echo "bare: Debian $suite with $packages"
# A mirror may be an old snapshot. If this machine's apt accepts that, the new system does, too.
apt-config dump Acquire::Check-Valid-Until >"$scratch/apt.conf"
# In a mount namespace, an interrupted installation leaves nothing mounted.
unshare --mount mmdebstrap --mode=root --variant=minbase --include="$packages" --dpkgopt=force-unsafe-io \
    --aptopt="$scratch/apt.conf" "$suite" "$root" "$(hack/debian-mirror.sh)" >"$scratch/log" 2>&1 </dev/null ||
    { tail -n 10 "$scratch/log" >&2; die "mmdebstrap failed"; }
hack/copy-checkout.sh "$root/crier"

# The system reaches Debian and PyPI as this machine does: with its name servers, proxies and certificate authorities.
for file in /etc/hosts /etc/resolv.conf /etc/pip.conf /etc/ssl/certs/ca-certificates.crt; do
    [ ! -e $file ] || cp --remove-destination $file "$root$file"
done
environment=(HOME=/root LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin)
for name in http_proxy https_proxy no_proxy PIP_INDEX_URL TERM; do
    [ -z "${!name:-}" ] || environment+=("$name=${!name}")
done

# pivot_root, because the kernel refuses user namespaces after a chroot.
# shellcheck disable=SC2016
enter='
    mount --bind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount -t tmpfs -o mode=755 tmpfs run
    mount --rbind /sys sys
    mount --rbind /dev dev
    pivot_root . mnt
    umount --lazy /mnt
    cd /crier
    bash -c "$2"
'
echo "bare: $command"
env --ignore-environment "${environment[@]}" \
    unshare --mount --pid --kill-child bash -euc "$enter" bash "$root" "$command"
