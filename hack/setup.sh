#!/usr/bin/env bash
# Installs the virtual environment in .venv, and as root on Debian the missing packages. Otherwise it names those,
# and fails. A second run takes milliseconds. `hack/setup.sh demo`, `test`, `generate` and `release` install only
# what that command needs; without an argument it installs what the system tests and the measurements need,
# and `long` adds the emulator of arm64 and an old Kubernetes.
set -euo pipefail
cd "$(dirname "$0")/.."

PYTHON=${PYTHON:-python3.11}
command -v "$PYTHON" >/dev/null || PYTHON=python3
command -v "$PYTHON" >/dev/null || { echo "setup: Crier needs Python 3.11 or newer (package python3)" >&2; exit 1; }
VENV=.venv
# command -> the Debian package that has it. iproute2 brings libbpf, which loads the speaker's BPF program.
declare -A TOOLS=([nft]=nftables [ip]=iproute2 [tc]=iproute2 [unshare]=util-linux [setpriv]=util-linux)
# Debian package -> its name elsewhere, for `make demo` and `make test`
declare -A DNF=([iproute2]="iproute iproute-tc" [procps]=procps-ng [iputils-ping]=iputils [python3-venv]=python3)
declare -A PACMAN=([procps]=procps-ng [iputils-ping]=iputils [python3-venv]=python)
# to compile the BPF programs
declare -A COMPILER=([clang-14]=clang-14 [llvm-strip-14]=llvm-14 [/usr/include/bpf/bpf_helpers.h]=libbpf-dev)
purpose=${1:-all}
extras=lab,dev

die() { echo "setup: $*" >&2; exit 1; }
have() { [[ $1 = /* && -e $1 ]] || PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null; }
cache=${XDG_CACHE_HOME:-$HOME/.cache}/crier
# download DIRECTORY PROGRAM PACKAGE...: installs packages of conda-forge into the cache, unless the program is there
download() {
    [ -x "$cache/$1/bin/$2" ] || { have micromamba &&
        micromamba create --quiet --yes --prefix "$cache/$1" --override-channels --channel conda-forge "${@:3}"; }
}
# ask_for DEBIAN-PACKAGE...: prints the commands that install them, and fails
ask_for() {
    local package dnf=() pacman=()
    [[ $purpose =~ demo|test ]] || die "this target needs Debian's packages: sudo apt install $*"
    for package; do dnf+=("${DNF[$package]:-$package}") pacman+=("${PACMAN[$package]:-$package}"); done
    die "programs are missing. Install them with one of these commands, and try again:
  sudo apt install $*
  sudo dnf install ${dnf[*]}
  sudo pacman -S ${pacman[*]}"
}

case $purpose in
test | generate) ;;
demo) extras=lab ;;
release) extras=lab TOOLS+=([qemu-aarch64-static]=qemu-user-static [kubectl]=kubernetes-client) ;;
all | long) TOOLS+=([keepalived]=keepalived [bird]=bird2 [/usr/lib/frr/bgpd]=frr [gobgpd]=gobgpd [etcd]=etcd-server
             [promtool]=prometheus [capsh]=libcap2-bin [chromium]=chromium [runc]=runc
             [fish]=fish [qemu-system-x86_64]=qemu-system-x86
             [arping]=arping [tcpdump]=tcpdump [ndisc6]=ndisc6 [kubectl]=kubernetes-client) ;;
*) die "$purpose: demo, test, long, generate or release expected" ;;
esac
[ "$purpose" != long ] || download kubernetes-1.29 kube-apiserver kubernetes-server=1.29 ||
    echo "setup: no download of Kubernetes 1.29 with micromamba, so its tests will fail" >&2
[ "$purpose" != long ] || purpose=all TOOLS+=([qemu-system-aarch64]=qemu-system-arm)
[ "$purpose" = demo ] || TOOLS+=([git]=git [sysctl]=procps [ping]=iputils-ping)
[[ ! $purpose =~ all|generate ]] || for tool in "${!COMPILER[@]}"; do TOOLS[$tool]=${COMPILER[$tool]}; done

if [ "$purpose" = all ]; then
    have go || have /usr/local/go/bin/go ||
        echo "setup: there is no Go, so the tests with MetalLB and Go's memberlist will fail: install Go 1.25 or newer" >&2
    # The tests compile kube-apiserver and Helm if they find none. That takes ten minutes, a download seconds.
    { have helm && have "${KUBEBUILDER_ASSETS:+$KUBEBUILDER_ASSETS/}kube-apiserver"; } ||
        download programs helm kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=3.18 ||
        echo "setup: no download of kube-apiserver and Helm with micromamba; the tests compile them once" >&2
    download helm-4 helm kubernetes-helm=4.2 kustomize=5.8 ||
        echo "setup: no download of Helm 4 and kustomize with micromamba, so their tests will fail" >&2
fi

# The stamp changes with everything that decides what is installed, and with the path of the checkout, which an
# editable install remembers.
stamp=$( { pwd; cat setup.cfg pyproject.toml constraints.txt hack/setup.sh; "$PYTHON" --version; } 2>/dev/null | sha256sum | cut -d' ' -f1)
missing=()
for tool in "${!TOOLS[@]}"; do
    have "$tool" || missing+=("${TOOLS[$tool]}")
done
installed=$(cat $VENV/.stamp 2>/dev/null || true)
current() { [[ $installed = "$stamp" || $installed = "$stamp $extras" ]]; }
if [ ${#missing[@]} -eq 0 ] && current; then exit 0; fi

"$PYTHON" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "$("$PYTHON" --version) is too old: Crier needs 3.11 or newer"
"$PYTHON" -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)

if [ ${#missing[@]} -gt 0 ]; then
    mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u)
    { [ "$(id -u)" = 0 ] && have apt-get; } || ask_for "${missing[@]}"
    echo "setup: installing ${missing[*]}"
    log=$(mktemp)
    # The tests start routers in their own namespaces, so the packages must not start any.
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        printf '#!/bin/sh\nexit 101\n' >$policy
        chmod +x $policy
        trap 'rm -f $policy' EXIT
    fi
    if ! { apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "${missing[@]}"; } >"$log" 2>&1; then
        tail -n 5 "$log" >&2; rm -f "$log"
        die "apt-get could not install: ${missing[*]}"
    fi
    rm -f "$log"
fi

if current; then exit 0; fi
[ ! -e $VENV ] || [ -w $VENV ] || die "$VENV belongs to another user. Take it over: sudo chown -R $(id -u) ."
echo "setup: Python packages into $VENV"
[ -x $VENV/bin/python ] || "$PYTHON" -m venv $VENV || die "cannot make a virtual environment in $VENV"
$VENV/bin/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt \
    --config-settings editable_mode=compat --editable ".[$extras]" ||
    die "pip could not install the Python packages named in setup.cfg"
[ $extras = lab ] && stamp="$stamp $extras"
echo "$stamp" >$VENV/.stamp
