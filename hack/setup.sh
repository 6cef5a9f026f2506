#!/usr/bin/env bash
# Prepares a target of the Makefile: `hack/setup.sh [demo|test|generate|image|release|system|long|bare]`; the default
# is `system`. It checks the programs that the target needs and their versions, and creates the virtual environment
# .venv. As root on Debian it installs missing packages. Otherwise it names them, and fails.
# `make image` also runs on macOS, so this script keeps to Bash 3.2.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each outside program. The oldest version is the oldest one that is known to work; "-" accepts any.
# A program without a package is optional, or is downloaded below. iproute2 brings libbpf, which loads the BPF program.
#
#   program                         oldest  Debian package   targets                    prints the version
PROGRAMS='
    ip                              5.9     iproute2         demo,test,system           -V
    tc                              5.9     iproute2         demo,test,system           -V
    nft                             1.0.6   nftables         demo,test,system           --version
    unshare                         2.36    util-linux       demo,test,system,bare      --version
    setpriv                         2.36    util-linux       demo,test,system           --version
    git                             2.30    git              test,system,release        --version
    git                             2.35    git              bare                       --version
    git                             2.30    -                image                      --version
    sysctl                          -       procps           test,system
    ping                            -       iputils-ping     test,system
    clang-22                        22      clang-22         generate,system            --version
    llvm-strip-22                   22      llvm-22          generate,system            --version
    /usr/include/bpf/bpf_helpers.h  -       libbpf-dev       generate,system
    python3                         3.14    -                image                      --version
    kubectl                         1.21    -                image,release              version --client
    qemu-aarch64                    7.2     qemu-user        release                    --version
    mmdebstrap                      1.3     mmdebstrap       bare                       --version
    go                              1.27    -                system                     version
    kubectl                         1.32    -                system                     version --client
    helm                            3.18    -                system                     version --short
    kube-apiserver                  1.34    -                system                     --version
    kube-controller-manager         1.34    -                system                     --version
    etcd                            3.4     etcd-server      system                     --version
    keepalived                      2.2     keepalived       system                     --version
    bird                            2.0     bird2            system                     --version
    /usr/lib/frr/bgpd               8.4     frr              system                     --version
    gobgpd                          3.10    gobgpd           system                     --version
    prometheus                      2.42    prometheus       system                     --version
    promtool                        2.42    prometheus       system                     --version
    runc                            1.1     runc             system                     --version
    fish                            3.6     fish             system                     --version
    qemu-system-x86_64              7.2     qemu-system-x86  system                     --version
    tcpdump                         4.99    tcpdump          system                     --version
    chromium                        -       chromium         system
    capsh                           -       libcap2-bin      system
    arping                          -       arping           system
    ndisc6                          -       ndisc6           system
    radvd                           2.19    radvd            system                     --version
    dnsmasq                         2.89    dnsmasq-base     system                     --version
    dhcpcd                          9.4     dhcpcd-base      system                     --version
    nginx                           1.22    nginx            system                     -v
    /usr/lib/nginx/modules/ngx_http_lua_module.so - libnginx-mod-http-lua system
    vsftpd                          -       vsftpd           system
    /usr/lib/postgresql/*/bin/initdb -      postgresql       system
    Xtigervnc                       -       tigervnc-standalone-server system
    tigervncpasswd                  -       tigervnc-tools   system
    kea-dhcp4                       2.2     kea-dhcp4-server long                       -v
    dhcpd                           4.4     isc-dhcp-server  long                       --version
    busybox                         -       busybox          long
    apparmor_parser                 3.0     apparmor         long                       --version
    depmod                          -       kmod             long
    ipset                           -       ipset            long
    iptables                        -       iptables         system
    qemu-system-aarch64             7.2     qemu-system-arm  long                       --version
'
OLDEST_PYTHON=3.14
VENV=.venv
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/crier
PYTHON=${PYTHON:-$(command -v $VENV/bin/python || command -v python$OLDEST_PYTHON || echo python3)}
target=${1:-system}
# The Makefile and the tests search these directories, too.
PATH=$PWD/$VENV/bin:$PATH:/usr/sbin:/sbin:/usr/local/go/bin
[[ ! $target =~ system|long ]] || PATH=${KUBEBUILDER_ASSETS:+$KUBEBUILDER_ASSETS:}$CACHE/programs/bin:$PATH

warn() { echo "setup: $*" >&2; }
die() { warn "$@"; exit 1; }

# ------------------------------------------------------------------------------------------ programs and versions

# needed_programs [PROGRAM]: prints the rows of PROGRAMS for the target. `long` needs all that `system` needs.
needed_programs() {
    local program oldest package targets arguments
    while read -r program oldest package targets arguments; do
        if [[ $program = "${1:-$program}" && ,$targets, =~ ,($target|${target/long/system}), ]]; then
            echo "$program $oldest $package $arguments"
        fi
    done <<<"$PROGRAMS"
}

is_installed() { { [[ $1 = /* ]] && compgen -G "$1" >/dev/null; } || command -v "$1" >/dev/null; }

# is_older VERSION OTHER
is_older() { [ "$1" != "$2" ] && [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" = "$1" ]; }

# find_outdated [PROGRAM]: prints a line for each installed program that is too old. An unreadable version passes.
find_outdated() {
    local program oldest package arguments
    needed_programs "$@" | while read -r program oldest package arguments; do
        if [ "$oldest" = - ] || ! is_installed "$program"; then continue; fi
        # shellcheck disable=SC2086
        if [[ $("$program" $arguments 2>&1 </dev/null) =~ [0-9]+(\.[0-9]+)+ ]] && is_older "${BASH_REMATCH[0]}" "$oldest"; then
            echo "  $(command -v "$program") is version ${BASH_REMATCH[0]}; $oldest or newer is needed"
        fi
    done
}

is_usable() { is_installed "$1" && [ -z "$(find_outdated "$1")" ]; }

check_python() {
    is_installed "$PYTHON" || die "Crier needs Python $OLDEST_PYTHON or newer"
    local version
    version=$("$PYTHON" --version)
    ! is_older "${version#Python }" $OLDEST_PYTHON || die "$version is too old: Crier needs $OLDEST_PYTHON or newer.
Install one, for example with uv or pyenv, and name it: make demo PYTHON=/path/to/python3"
}

# ------------------------------------------------------------------------------------------------ system packages

find_missing_packages() {
    local program oldest package arguments
    needed_programs | while read -r program oldest package arguments; do
        [ "$package" = - ] || is_installed "$program" || echo "$package"
    done
    [ -z "$extras" ] || [ -e $VENV/.stamp ] || "$PYTHON" -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv
}

# translate_packages dnf|pacman DEBIAN-PACKAGE...: prints their names for that package manager
translate_packages() {
    local package
    for package in "${@:2}"; do
        case $1:$package in
        dnf:iproute2) package="iproute iproute-tc" ;;
        dnf:python3-venv) package=python3 ;;
        pacman:python3-venv) package=python ;;
        *:procps) package=procps-ng ;;
        *:iputils-ping) package=iputils ;;
        esac
        printf ' %s' "$package"
    done
}

# ask_for_packages DEBIAN-PACKAGE...: prints the commands that install them, and fails
ask_for_packages() {
    [[ $target =~ demo|test ]] || die "this target needs Debian's packages: sudo apt install $*
Debian starts the servers among them. The tests run their own, so turn each off: sudo systemctl disable --now UNIT"
    die "programs are missing. Install them with one of these commands, and try again:
  sudo apt install $*
  sudo dnf install$(translate_packages dnf "$@")
  sudo pacman -S$(translate_packages pacman "$@")"
}

list_enabled_services() { compgen -G '/etc/systemd/system/multi-user.target.wants/*.service' || true; }

# disable_new_services EARLIER-LIST: Debian enables each server that it installs, so it would run after the next boot
disable_new_services() {
    local link
    for link in $(list_enabled_services); do
        if [[ $1 = *"$link"* ]]; then continue; fi
        systemctl disable "${link##*/}" >/dev/null 2>&1 || rm -f "$link"
        update-rc.d "$(basename "$link" .service)" disable >/dev/null 2>&1 || true # without systemd
        [ ! -d /run/systemd/system ] || systemctl stop "${link##*/}"
    done
}

install_packages() {
    { [ "$(id -u)" = 0 ] && is_installed apt-get; } || ask_for_packages "$@"
    echo "setup: installing $*"
    # The tests start routers and servers in their own namespaces, so the packages must not start any.
    local log enabled status=0 policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        printf '#!/bin/sh\nexit 101\n' >$policy
        chmod +x $policy
        # shellcheck disable=SC2064
        trap "rm -f $policy" EXIT
    fi
    enabled=$(list_enabled_services)
    log=$({ apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "$@"; } 2>&1) ||
        status=$?
    disable_new_services "$enabled"
    if [ $status != 0 ]; then
        tail -n 5 <<<"$log" >&2
        die "apt-get could not install: $*"
    fi
}

# -------------------------------------------------------------------------------------------- virtual environment

install_with_pip() {
    $VENV/bin/python -m pip install --quiet --disable-pip-version-check --no-compile --constraint constraints.txt "$@" ||
        die "pip could not install the Python packages named in setup.cfg"
}

install_python_packages() {
    # The stamp changes with everything that decides what is installed, and with the path of the checkout, which an
    # editable install remembers.
    local stamp installed
    stamp=$({ pwd; cat setup.cfg pyproject.toml constraints.txt; "$PYTHON" --version; } | sha256sum | cut -d' ' -f1)
    installed=$(cat $VENV/.stamp 2>/dev/null || true)
    if [[ $installed = "$stamp lab,dev" || $installed = "$stamp $extras" ]]; then return; fi
    [ ! -e $VENV ] || [ -w $VENV ] || die "$VENV belongs to another user. Take it over: sudo chown -R $(id -u) ."
    echo "setup: Python packages into $VENV"
    if [ ! -x $VENV/bin/pip ] || [ "$($VENV/bin/python --version 2>&1)" != "$("$PYTHON" --version)" ]; then
        "$PYTHON" -m venv --clear $VENV || die "cannot make a virtual environment in $VENV"
    fi
    install_with_pip --config-settings editable_mode=compat --editable ".[$extras]"
    # pip would compile everything, on one core. Most of that is generated code of `kubernetes`, which Crier never imports.
    $VENV/bin/python -m compileall -qq -j0 -x '/(kubernetes/(aio|client/(api|models))|mypyc?|pip|scapy/contrib)/' $VENV/lib ||
        warn "some Python packages could not be compiled ahead of their first use"
    echo "$stamp $extras" >$VENV/.stamp
}

# ------------------------------------------------------------------------------------------------------ downloads

# download DIRECTORY PROGRAM PACKAGE...: installs packages of conda-forge into the cache, unless the program is there
download() {
    [ -x "$CACHE/$1/bin/$2" ] || { is_installed micromamba &&
        micromamba create --quiet --yes --prefix "$CACHE/$1" --override-channels --channel conda-forge "${@:3}"; }
}

# Unpacks the kubectl of Debian 13 into the virtual environment. That of Debian 12 cannot render the manifests.
download_kubectl() (
    is_installed apt-get || exit 1
    echo "setup: kubectl of Debian 13 into $VENV"
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    apt=("$PWD/hack/debian-apt.sh" "$scratch" "$(dpkg --print-architecture)")
    (cd "$scratch" && "${apt[@]}" update trixie && "${apt[@]}" apt-get download kubectl &&
        dpkg-deb --extract kubectl_*.deb unpacked) >/dev/null &&
        cp "$scratch/unpacked/usr/bin/kubectl" $VENV/bin/
)

download_programs_of_system_tests() {
    is_installed go || warn "there is no Go, so the tests with MetalLB and Go's memberlist will fail"
    # The tests compile kube-apiserver and Helm if they find none. That takes ten minutes, a download seconds.
    { is_usable helm && is_usable kube-apiserver && is_usable kube-controller-manager; } ||
        download programs helm kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=3.18 ||
        warn "no download of kube-apiserver and Helm with micromamba; the tests compile them once"
    download helm-4 helm kubernetes-helm=4.2 kustomize=5.8 ||
        warn "no download of Helm 4 and kustomize with micromamba, so their tests will fail"
    [ "$target" != long ] || download kubernetes-1.29 kube-apiserver kubernetes-server=1.29 ||
        warn "no download of Kubernetes 1.29 with micromamba, so its tests will fail"
}

# ---------------------------------------------------------------------------------------------------------- steps

case $target in
image | bare) extras= ;; # no virtual environment
demo | release) extras=lab ;;
test | generate | system | long) extras=lab,dev ;;
*) die "$target: demo, test, generate, image, release, system, long or bare expected" ;;
esac

[[ $target = image || $(uname -s) = Linux ]] || die "this needs Linux; only make demo (in a container) and make image run here"
[ -z "$extras" ] || check_python
missing=$(find_missing_packages | sort -u)
# shellcheck disable=SC2086
[ -z "$missing" ] || install_packages $missing
[ -z "$extras" ] || install_python_packages
if [[ $target =~ release|system|long ]]; then
    # Tests and scripts run the kubectl on the Makefile's PATH, which lacks the cache.
    PATH=${PATH/"$CACHE/programs/bin:"/} is_usable kubectl || download_kubectl ||
        die "kubectl is missing or too old, and Debian's could not be downloaded: install a current one"
fi
[ "$target" != image ] || is_installed kubectl || die "kubectl is not installed"
[[ ! $target =~ system|long ]] || download_programs_of_system_tests
hash -r
outdated=$(find_outdated)
[ -z "$outdated" ] || die "programs are too old:
$outdated"
