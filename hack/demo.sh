#!/usr/bin/env bash
# Runs `crier demo` with the given arguments: on Linux in .venv, and on other systems in the demo's container.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "$(uname -s)" = Linux ]; then
    bash hack/setup.sh demo
    exec .venv/bin/python -m crier_cli.main demo "$@"
fi

for engine in docker podman; do
    "$engine" info >/dev/null 2>&1 || continue
    "$engine" build --target demo --tag crier-demo .
    mkdir -p demo-report
    options=(--rm --privileged --volume "$PWD/demo-report:/report")
    if [ -t 0 ] && [ -t 1 ]; then options+=(--interactive --tty); fi
    exec "$engine" run "${options[@]}" crier-demo "$@"
done
echo "demo: it needs Linux, so here it runs in a container: install or start Docker or Podman" >&2
exit 2
