"""`crier manifest`: prints a static pod or a systemd unit that runs Crier without the Kubernetes API.

In this standalone mode, a few machines share a virtual IP address (VIP), as with keepalived: one machine
whose health check passes has the address.  The usual case is an address for the Kubernetes API server itself.

The program is the speaker, which otherwise runs on each node of a cluster.  Its flags are passed through.
They describe one VIP with `--vip`, or several in `--vips-file`; the machines' gossip uses the key in
`--key-file`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from bgp_lite.host.health_checks import CommandCheck
from crier.ops.settings.flags import SettingsError, flag_names
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output
from crier_cli.common.parsers import make_parser
from speaker.standalone.settings import (
    KEY_FILE,
    Settings,
    VipSettings,
    explain_empty_check,
    find_without_effect,
    parse,
)

API_SERVER_CHECK: Final = "https://127.0.0.1:6443/livez"
API_SERVER_KEY: Final = "/etc/kubernetes/crier-key"
IMAGE_PYTHON: Final = "/usr/bin/python3"


def main(argv: list[str]) -> int:
    parser = make_parser("manifest")
    options, flags = parser.parse_known_args(argv)
    is_pod = options.kind == "api-server"
    given = flag_names(argv)
    # Refuse the flag that belongs to the other kind of manifest.
    if (foreign_flag := "program" if is_pod else "image") in given:
        Output(sys.stderr).say(
            f"crier manifest: --{foreign_flag}: has no effect with {options.kind}; remove it"
        )
        return Exit.USAGE
    try:
        flags += _choose_defaults(flags, is_pod=is_pod)
        settings, vips = parse(flags)
        _check_paths(settings, options.program)
        if is_pod:
            _check_pod(vips, options.image)
    except SettingsError as problem:
        Output(sys.stderr).say(f"crier manifest: {problem}")
        return Exit.USAGE
    for warning in _find_mistakes(flags, settings, vips):
        Output(sys.stderr).say(f"crier manifest: warning: {warning}")
    if is_pod:
        text = yaml.safe_dump(static_pod(options.image, flags, settings), sort_keys=False)
    else:
        text = systemd_unit(options.program, flags, settings, vips)
    Output(sys.stdout).write(text)
    return Exit.OK


def _choose_defaults(flags: Sequence[str], *, is_pod: bool) -> list[str]:
    """Return default flags for the health check and the key file, if the user has omitted them.

    Raises SettingsError.
    """
    settings, vips = parse(flags)
    # An empty check in `--vips-file` is usually an unset variable, so it gets no default, but an error.
    if why := explain_empty_check(vips):
        raise SettingsError(why)
    given, defaults = flag_names(flags), []
    # Check the API server by default, unless each VIP comes from the file and has a check of its own.
    if is_pod and "check" not in given and (settings.vip or not all(vip.check for vip in vips)):
        defaults.append(f"--check={API_SERVER_CHECK}")
    if "key-file" not in given:
        defaults.append(f"--key-file={API_SERVER_KEY if is_pod else KEY_FILE}")
    return defaults


def _find_mistakes(flags: Sequence[str], settings: Settings, vips: Sequence[VipSettings]) -> Iterator[str]:
    """Yield a warning for each flag that is valid, but probably not what the user wants."""
    given = flag_names(flags)
    if "check" in given and settings.check is None:
        yield "--check is empty, so a machine keeps the address although its service fails"
    if settings.key_file is None:
        yield "--key-file is empty, so any host that reaches the gossip port can take the address"
    yield from find_without_effect(settings, vips)


def _check_paths(settings: Settings, program: str) -> None:
    """Raise SettingsError for a relative path.  The speaker starts in another directory or machine."""
    paths = {"key-file": settings.key_file, "vips-file": settings.vips_file, "state-dir": settings.state_dir}
    paths["program"] = Path(program) if "/" in program else None  # systemd looks for a bare name itself
    for flag, path in paths.items():
        if path is not None and not path.as_posix().startswith("/"):
            raise SettingsError(f"--{flag}: {path} is relative; give the absolute path on the machines")


def _check_pod(vips: Sequence[VipSettings], image: str | None) -> None:
    """Raise SettingsError for a check that the static pod cannot run, or if it has no image."""
    for vip in vips:
        if isinstance(vip.check, CommandCheck) and (program := vip.check.command[0]) != IMAGE_PYTHON:
            raise SettingsError(
                f"the check of {vip.address}: the pod has no {program}, only {IMAGE_PYTHON}; use a URL or"
                " tcp://HOST:PORT, or `crier manifest systemd`"
            )
    if not image:
        raise SettingsError("--image: name an image of Crier that the nodes can pull")


def static_pod(image: str, flags: Sequence[str], settings: Settings) -> dict[str, Any]:
    """Return the manifest of a static pod, for the kubelet's directory `/etc/kubernetes/manifests`."""
    files = {"key": settings.key_file, "vips": settings.vips_file, "state": settings.state_dir}
    paths = {name: path.as_posix() for name, path in files.items() if path is not None}
    labels = {"app.kubernetes.io/name": "crier", "app.kubernetes.io/component": "vip"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "crier-vip", "namespace": "kube-system", "labels": labels},
        "spec": {
            "hostNetwork": True,
            "priorityClassName": "system-node-critical",
            "terminationGracePeriodSeconds": 5,
            "securityContext": {
                "runAsUser": 0,
                "runAsGroup": 0,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [_container(image, flags, settings, paths)],
            "volumes": [
                {
                    "name": name,
                    "hostPath": {"path": path, "type": "DirectoryOrCreate" if name == "state" else "File"},
                }
                for name, path in paths.items()
            ],
        },
    }


def _container(
    image: str, flags: Sequence[str], settings: Settings, paths: Mapping[str, str]
) -> dict[str, Any]:
    probe = {"host": str(settings.status_address), "path": "/healthz", "port": settings.status_port}
    return {
        "name": "crier",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["crier-speaker"],
        "args": [flag.replace("$", "$$") for flag in flags],  # Kubernetes replaces $$ and $(NAME)
        "livenessProbe": {
            "httpGet": probe,
            "initialDelaySeconds": 30,
            "timeoutSeconds": 5,
            "failureThreshold": 6,
        },
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            # SELinux lets the default type neither read the key nor write the state on the host.
            "seLinuxOptions": {"type": "spc_t"},
            "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN", "NET_RAW", "SYS_NICE"]},
        },
        "volumeMounts": [
            {"name": name, "mountPath": path, "readOnly": name != "state"} for name, path in paths.items()
        ],
    }


def systemd_unit(program: str, flags: Sequence[str], settings: Settings, vips: Sequence[VipSettings]) -> str:
    """Return a systemd unit that runs the speaker with these flags."""
    command = " ".join(_quote(word) for word in (program, *flags))
    # A command must work as in root's shell: it may signal other users' daemons, open their sockets, or
    # become one of these users.  With `User`, systemd also sets $HOME.
    runs_commands = any(isinstance(vip.check, CommandCheck) for vip in vips)
    return f"""\
[Unit]
Description=Crier: virtual IP address {", ".join(str(vip.address) for vip in vips)}
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStart={command}
Restart=always
RestartSec=1
StateDirectory=crier
{"User=root" if runs_commands else _format_sandbox(program, settings)}

[Install]
WantedBy=multi-user.target
"""


def _format_sandbox(program: str, settings: Settings) -> str:
    """Return the lines of a unit that leave the speaker only the privileges that it needs itself.

    Home directories stay readable: the program or a file may be there, for example with pipx.
    """
    capabilities = "CAP_NET_ADMIN CAP_NET_RAW CAP_SYS_NICE"
    files = (Path(program), Path(program).resolve(), Path(sys.executable).resolve())
    if any(file.is_relative_to("/home") for file in files):
        capabilities += " CAP_DAC_READ_SEARCH"  # other users' home directories are closed to root without it
    return f"""\
ReadWritePaths=-{_quote(settings.state_dir.as_posix())}
CapabilityBoundingSet={capabilities}
NoNewPrivileges=yes
ProtectHome=read-only
ProtectSystem=full"""


def _quote(word: str) -> str:
    """Quote a word for `ExecStart`, in which % and $ have a meaning (systemd.service(5))."""
    word = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    word = word.replace("\n", "\\n")
    return f'"{word}"' if set(word) & set(" \t'\"\\;") else word
