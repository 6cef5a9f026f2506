"""Runs Crier's controller and speaker in the lab as in a pod, but without a kubelet and a container runtime.

That tests the manifests.  Command, flags, environment, volumes, user and capabilities come from a rendered
manifest.  The root file system is that of an unpacked image, and only the volumes are writable.  There are no
cgroups (requests and limits) and no seccomp profile.  tests/e2e/image tests those with a real container
runtime.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from lab.errors import LabError

ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"
ROOT_UID: Final = 0
CAPSH: Final = "/usr/sbin/capsh"
KINDS: Final = {"controller": "Deployment", "speaker": "DaemonSet"}

_CAPABILITIES: Final = (
    "chown", "dac_override", "dac_read_search", "fowner", "fsetid", "kill", "setgid", "setuid", "setpcap",
    "linux_immutable", "net_bind_service", "net_broadcast", "net_admin", "net_raw", "ipc_lock", "ipc_owner",
    "sys_module", "sys_rawio", "sys_chroot", "sys_ptrace", "sys_pacct", "sys_admin", "sys_boot", "sys_nice",
    "sys_resource", "sys_time", "sys_tty_config", "mknod", "lease", "audit_write", "audit_control", "setfcap",
    "mac_override", "mac_admin", "syslog", "wake_alarm", "block_suspend", "audit_read", "perfmon", "bpf",
    "checkpoint_restore",
)  # fmt: skip

# Creates the mount points in a layer in memory, which becomes read-only before the program starts.
_ENTER: Final = """set -e
mount -t tmpfs -o size=16m,mode=755 crier "$2"
mkdir "$2/upper" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" crier "$2/root"
cd "$2/root"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o size=64k,mode=755 dev dev
for each in null zero random urandom; do touch dev/$each; mount --bind /dev/$each dev/$each; done
{mounts}
{seal}
shift 2
exec "$@"
"""


@dataclass(frozen=True, slots=True)
class PodPlacement:
    """The values of a pod that depend on its node."""

    pod: str
    namespace: str
    node: str
    address: str
    """The address of the node.  The pod has the same one, because it uses the host's network."""
    account: Path
    """Directory with the files `token`, `ca.crt` and `namespace` of the service account."""
    api: tuple[str, int]
    secrets: Mapping[str, Path]
    """Directory with the files of each Secret."""
    host_root: Path
    """Directory that stands for the node's `/`.  A hostPath volume is below it, and never this machine's."""

    @property
    def fields(self) -> dict[str, str]:
        """The fields that a manifest can use as environment variables (downward API)."""
        return {
            "metadata.name": self.pod,
            "metadata.namespace": self.namespace,
            "spec.nodeName": self.node,
            "status.hostIP": self.address,
            "status.podIP": self.address,
        }


@dataclass(frozen=True, slots=True)
class Launch:
    """The command and the environment of a container."""

    command: tuple[str, ...]
    environment: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Workloads:
    """Rendered manifests, and the unpacked image for all containers."""

    documents: tuple[Mapping[str, Any], ...]
    root: Path

    def find(self, kind: str, name: str) -> Mapping[str, Any] | None:
        for document in self.documents:
            if (document["kind"], document["metadata"]["name"]) == (kind, name):
                return document
        return None

    def template(self, component: str) -> Mapping[str, Any]:
        """Return the pod spec of a component.  Raises LabError unless the manifests have exactly one."""
        specs = [
            document
            for document in self.documents
            if document["kind"] == KINDS[component]
            and document["spec"]["template"]["metadata"]["labels"].get("component") == component
        ]
        if len(specs) != 1:
            raise LabError(f"{len(specs)} workloads of the component {component} are rendered, need one")
        spec: Mapping[str, Any] = specs[0]["spec"]["template"]["spec"]
        return spec

    def launch(self, component: str, place: PodPlacement, scratch: Path) -> Launch:
        """Return command and environment of a component's container.

        Args:
            scratch: an empty directory for this pod, which must exist as long as the pod runs.

        Raises:
            LabError: the manifest needs something that is missing or not supported here.
        """
        spec = self.template(component)
        container = next(
            (container for container in spec["containers"] if container["name"] == component), None
        )
        if container is None:
            raise LabError(f"{component}: there is no container of that name")
        security = {**spec.get("securityContext", {}), **container.get("securityContext", {})}
        user = int(security.get("runAsUser", ROOT_UID))
        if security.get("runAsNonRoot") and user == ROOT_UID:
            raise LabError(f"{component}: runAsNonRoot, and the user is root")
        mounts = self._mounts(spec, container, place, scratch)
        overlay = scratch / "overlay"
        overlay.mkdir(parents=True, exist_ok=True)
        program = self._program(container["command"][0])
        arguments = [*container["command"][1:], *container.get("args", ())]
        seal = "mount -o remount,ro ." if security.get("readOnlyRootFilesystem") else ""
        script = _ENTER.format(mounts="\n".join(mounts), seal=seal)
        return Launch(
            command=(
                *("unshare", "--mount", "--propagation", "private", "sh", "-c", script, "sh"),
                *(str(self.root), str(overlay), *_confined(security, user, overlay / "root")),
                *(f"--shell={program}", "--", *arguments),
            ),
            environment={
                **self._environment(container, place),
                "PATH": "/usr/bin:/bin",
                "KUBERNETES_SERVICE_HOST": place.api[0],
                "KUBERNETES_SERVICE_PORT": str(place.api[1]),
            },
        )

    def _program(self, name: str) -> str:
        """Return the path of a program in the image."""
        for place in ("",) if name.startswith("/") else ("/usr/bin/", "/bin/"):
            if (self.root / f"{place}{name}".lstrip("/")).exists():
                return place + name
        raise LabError(f"there is no {name} in the image")

    def _environment(self, container: Mapping[str, Any], place: PodPlacement) -> dict[str, str]:
        environment = {}
        for variable in container.get("env", ()):
            if "valueFrom" not in variable:
                environment[variable["name"]] = str(variable.get("value", ""))
                continue
            path = variable["valueFrom"].get("fieldRef", {}).get("fieldPath")
            if path not in place.fields:
                raise LabError(
                    f"env {variable['name']}: {json.dumps(variable['valueFrom'])} is not supported here"
                )
            environment[variable["name"]] = place.fields[path]
        return environment

    def wanted_mounts(
        self, spec: Mapping[str, Any], container: Mapping[str, Any], place: PodPlacement, scratch: Path
    ) -> list[tuple[str, Path, bool]]:
        """Return the mounts of a container: path, directory on this machine, and True if it is read-only.

        A mount inside another one comes after it.
        """
        volumes = {volume["name"]: volume for volume in spec.get("volumes", ())}
        wanted = [(ACCOUNT, place.account, True)]
        for mount in container.get("volumeMounts", ()):
            directory = self._volume(volumes[mount["name"]], place, scratch / "volumes")
            wanted.append((mount["mountPath"], directory, bool(mount.get("readOnly"))))
        wanted.sort()
        for path, _, _ in wanted:
            for outer, outside, _ in wanted:
                # Like a kubelet, create the mount point of a volume inside another volume.
                if path.startswith(outer + "/"):
                    (outside / path.removeprefix(outer + "/")).mkdir(parents=True, exist_ok=True)
        return wanted

    def _mounts(
        self, spec: Mapping[str, Any], container: Mapping[str, Any], place: PodPlacement, scratch: Path
    ) -> list[str]:
        """Return the shell commands that mount a container's volumes."""
        lines = []
        for path, directory, read_only in self.wanted_mounts(spec, container, place, scratch):
            target = shlex.quote(path.lstrip("/"))
            lines.append(f"mkdir -p {target}")
            lines.append(f"mount --bind {shlex.quote(str(directory))} {target}")
            if read_only:
                lines.append(f"mount -o remount,bind,ro {target}")
        return lines

    def _volume(self, volume: Mapping[str, Any], place: PodPlacement, scratch: Path) -> Path:
        name = str(volume["name"])
        directory = scratch / name
        directory.mkdir(parents=True, exist_ok=True)
        if "emptyDir" in volume:
            directory.chmod(0o777)
            return directory
        if "hostPath" in volume:
            return _host_path(name, volume["hostPath"], place.host_root)
        if "secret" in volume:
            secret = volume["secret"]["secretName"]
            if secret in place.secrets:
                return place.secrets[secret]
            if not volume["secret"].get("optional"):
                raise LabError(f"volume {name}: there is no Secret {secret}")
            return directory
        if "configMap" in volume:
            wanted = volume["configMap"]["name"]
            config_map = self.find("ConfigMap", wanted)
            if config_map is None and not volume["configMap"].get("optional"):
                raise LabError(f"volume {name}: there is no ConfigMap {wanted}")
            for key, text in (config_map or {}).get("data", {}).items():
                (directory / key).write_text(text, encoding="utf-8")
            return directory
        raise LabError(f"volume {name}: {', '.join(volume)} is not supported here")


def _host_path(name: str, source: Mapping[str, str], host_root: Path) -> Path:
    """Return the directory of a hostPath volume.  Raises LabError if a kubelet would not start the pod."""
    path, kind = source["path"], source.get("type")
    directory = host_root / path.lstrip("/")
    if kind not in ("Directory", "DirectoryOrCreate") or ".." in directory.parts:
        raise LabError(f"volume {name}: hostPath {json.dumps(source)} is not supported here")
    if kind == "DirectoryOrCreate":
        directory.mkdir(parents=True, exist_ok=True)
    if not directory.is_dir():
        raise LabError(f"volume {name}: the node has no directory {path}")
    return directory


def _confined(security: Mapping[str, Any], user: int, root: Path) -> Sequence[str]:
    """Return a command prefix that confines a program to the directory `root`.

    The program gets the user and the capabilities in the manifest.
    """
    capabilities = security.get("capabilities", {})
    kept = {text.lower() for text in capabilities.get("add", ())}
    if "ALL" not in capabilities.get("drop", ()):
        raise LabError("capabilities: the manifest must drop ALL")
    if unknown := kept - set(_CAPABILITIES):
        raise LabError(f"capabilities: {', '.join(sorted(unknown))}: unknown")
    drop = ",".join(f"cap_{capability}" for capability in _CAPABILITIES if capability not in kept)
    group = int(security.get("runAsGroup", user))
    privileges = [] if security.get("allowPrivilegeEscalation", True) else ["--no-new-privs"]
    return (
        *(CAPSH, f"--groups={group}", f"--gid={group}", f"--chroot={root}", f"--drop={drop}"),
        *(f"--uid={user}", *privileges),
    )
