"""The tools with which people install Crier.  They run the documented command where there is one.

`apply(option, root)` installs or upgrades from the directory `root`/manifests, with one of the tool's
`options`.  `manifests()` returns what the tool has applied last.  MetalLB's chart always has its default
values.  `migrate(frr_k8s=True)` uses the guide's settings for an FRR-K8s that stays.
"""

import json
import re
import shutil
from dataclasses import dataclass

import yaml

from lab.comparison import metallb
from lab.kube.install import SYSTEM
from tests.docs.blocks import find_block
from tests.e2e.installers.site import downloaded
from tests.e2e.migration.metallb_source import source
from tests.manifests.helm import IMAGE
from tests.manifests.render import COMPONENTS

INSTALLATION, MIGRATING = "docs/install/installation.md", "docs/install/migrating.md"
PREPARE = find_block(MIGRATING, "f:caBundle")
DELETE_WEBHOOKS = find_block(MIGRATING, "delete validatingwebhookconfiguration")
DELETE_NETWORK_POLICIES = find_block(MIGRATING, "delete networkpolicy")
ROLLBACK = find_block(MIGRATING, "helm rollback").replace("REVISION", "1")
KEEP_FRR_K8S = find_block(MIGRATING, "frr-k8s.txt")
FRR_K8S_VALUES = yaml.safe_load(find_block(MIGRATING, "external: true"))
FLUX_CHART = yaml.safe_load(find_block(MIGRATING, "sourceRef"))["chart"]["spec"]["chart"]
UNINSTALL = find_block(INSTALLATION, "kubectl delete --wait=false")
README_POOL = find_block("README.md", "kind: IPAddressPool").split("EOF")[1].removeprefix("'")

POOL = {"ipAddressPools": {"lan": {"addresses": ["192.0.2.200-192.0.2.250"]}}}
ON, OFF = {"enabled": True}, {"enabled": False}
EXTRA = {"extraArgs": ["--log-level=debug"], "extraEnv": [{"name": "METALLB_NAMESPACE", "value": SYSTEM}]}
CHART_OPTIONS = {
    "pod-failover": {"podFailover": ON},
    "recreate": {"controller": {"strategy": {"type": "Recreate"}}},
    "ha": {"controller": {"replicas": 2}},
    "balance and egress": {"speaker": {"balance": True, "egress": ON}},
    "least": {
        "speaker": {"netAdmin": False, "memberlist": OFF, "excludeInterfaces": OFF, "startupProbe": OFF}
    },
    "on delete": {"speaker": {"updateStrategy": {"type": "OnDelete"}, "keepConnections": False}},
    "extra": {"controller": EXTRA, "speaker": EXTRA},
    "neighbors": {
        "frrk8s": {"external": True},
        "networkpolicies": ON | {"defaultDeny": True},
        "tls": {"controllerMetricsTLSSecret": "one", "speakerMetricsTLSSecret": "two"},
        "prometheus": {"serviceAccount": "prometheus", "namespace": "monitoring", "plainMetricsPort": 7472}
        | {"serviceMonitor": ON, "prometheusRule": ON, "dashboard": ON},
    },
}


@dataclass(frozen=True)
class Metallb:
    """An installation of MetalLB from which a migration starts."""

    version: str = metallb.VERSION
    mode: str = "frr-k8s"
    """Selects the file of the manifests.  With "native", the user has no BGP."""

    def __str__(self):
        return f"{self.version}-{self.mode}"

    @property
    def chart(self):
        return source(self.version) / "charts/metallb"

    @property
    def manifests(self):
        return source(self.version) / f"config/manifests/metallb-{self.mode}.yaml"


def migration_values(frr_k8s):
    return FRR_K8S_VALUES if frr_k8s else {}


def chart_values(option=None):
    """Return values with a pool, and with the image, which the chart of a checkout lacks."""
    values, image = POOL | CHART_OPTIONS.get(option, {}), {"image": {"repository": IMAGE}}
    return values | {name: values.get(name, {}) | image for name in ("controller", "speaker")}


class Helm3:
    detected_as = "helm"
    options = tuple(CHART_OPTIONS)

    def __init__(self, site):
        self.site = site

    def helm(self, arguments, values=None):
        if values is not None:
            self.site.write("values.yaml", values)
            arguments += " -f values.yaml --create-namespace"
        return self.site.run(f"helm {arguments} --namespace {SYSTEM}")

    def manifests(self):
        return self.helm("get manifest metallb")

    def install(self):
        self.site.run(re.sub(".*rollout status.*", "", find_block(INSTALLATION, "helm install")))

    def apply(self, option=None, root="dist"):
        self.helm(f"upgrade --install metallb {root}/manifests/chart", chart_values(option))

    def roll_back(self, option, root):
        self.helm("rollback metallb")

    def uninstall(self):
        self.site.run(find_block(INSTALLATION, "helm uninstall"))

    def install_metallb(self, metallb):
        self.helm(f"install metallb {metallb.chart} --create-namespace")

    def migrate(self, frr_k8s=False):
        if frr_k8s:
            self.site.write("values.yaml", FRR_K8S_VALUES)
        self.site.run(find_block(MIGRATING, "helm upgrade"))

    def return_to_metallb(self, metallb):
        if metallb.mode == "frr-k8s":
            self.helm(f"upgrade metallb {metallb.chart} --reset-values")
        else:
            self.site.run(ROLLBACK)


class Helm4(Helm3):
    def __init__(self, site):
        super().__init__(site)
        site.shell.use(downloaded("helm-4", "helm"))

    def return_to_metallb(self, metallb):
        self.site.run(ROLLBACK)


class HelmRelease(Helm4):
    """Does what Flux's helm-controller does with a HelmRelease, by default and before 1.6 always.

    It uninstalls the release first if the chart has another name than before: see `ReleaseTargetChanged` in
    the controller's internal/action/verify.go.
    """

    def reconcile(self, chart, values):
        name = yaml.safe_load((self.site.directory / chart / "Chart.yaml").read_text())["name"]
        if name != json.loads(self.helm("get metadata metallb --output json"))["chart"]:
            self.helm("uninstall metallb")
        self.helm(
            f"upgrade --install metallb {chart} --reset-values --take-ownership --force-conflicts", values
        )

    def migrate(self, frr_k8s=False):
        self.reconcile(FLUX_CHART, migration_values(frr_k8s))

    def return_to_metallb(self, metallb):
        self.reconcile(metallb.chart, {})


class FileTool:
    """A tool that applies the file rendered.yaml."""

    detected_as = "kubectl"

    def __init__(self, site):
        self.site = site

    def manifests(self):
        return (self.site.directory / "rendered.yaml").read_text()

    def roll_back(self, option, root):
        self.apply(option, root)

    def return_to_metallb(self, metallb):
        self.site.run(DELETE_NETWORK_POLICIES)
        self.install_metallb(metallb)


class ClientSide(FileTool):
    options = tuple(name for name in COMPONENTS if name != "no-admission-policies")
    command = "kubectl apply -f"

    def render(self, option=None, root="dist"):
        components = [f"{root}/manifests/components/{option}"] if option else []
        if self.site.minor_version < 30:
            components.append("dist/manifests/components/no-admission-policies")
        kustomization = {"resources": [f"{root}/manifests/base"], "components": components}
        self.site.write("kustomization.yaml", kustomization)
        self.site.run("kubectl kustomize > rendered.yaml")

    def install(self):
        file = "crier.yaml" if self.site.minor_version >= 30 else "crier-before-1.30.yaml"
        shutil.copyfile(self.site.directory / "dist" / file, self.site.directory / "rendered.yaml")
        self.site.run(f"{self.command} rendered.yaml")
        self.site.run(f"{self.command} - <<'EOF'{README_POOL}EOF")

    def apply(self, option=None, root="dist"):
        self.render(option, root)
        self.site.run(f"{self.command} rendered.yaml")

    def uninstall(self):
        self.site.run(UNINSTALL.replace("dist/crier.yaml", "rendered.yaml"))

    def install_metallb(self, metallb):
        shutil.copyfile(metallb.manifests, self.site.directory / "rendered.yaml")
        self.site.run(f"{self.command} rendered.yaml")

    def migrate(self, frr_k8s=False):
        self.render("frr-k8s" if frr_k8s else None)
        self.site.run(find_block(MIGRATING, self.command).replace("dist/crier-base.yaml", "rendered.yaml"))


class ServerSide(ClientSide):
    """Applies manifests as Flux does."""

    detected_as = "kubectl-server-side"
    command = "kubectl apply --server-side --force-conflicts -f"


class Template(FileTool):
    """Renders the chart without `lookup`, as Argo CD does."""

    options = tuple(CHART_OPTIONS)
    command = "helm template"

    def render_and_apply(self, root, values):
        script = find_block(INSTALLATION, self.command).replace("dist/", f"{root}/")
        script = script.replace("1.34.0", f"1.{self.site.minor_version}.0") + "kubectl apply -f rendered.yaml"
        if root != "dist":  # earlier charts have CRDs twice, and objects without a namespace
            script = script.replace("includeCRDs: true", "includeCRDs: false") + f" --namespace {SYSTEM}"
        self.site.write("values.yaml", values)
        self.site.run(script)

    def install(self):
        self.apply("pod-failover")

    def apply(self, option=None, root="dist"):
        if not self.site.rest.get(f"/api/v1/namespaces/{SYSTEM}"):
            self.site.run(find_block(INSTALLATION, "namespace.yaml").replace("dist/", f"{root}/"))
        self.render_and_apply(root, chart_values(option))

    def uninstall(self):
        script = re.sub("/(controller|speaker)", r"/metallb-\1", UNINSTALL)
        script = script.replace("app=", "app.kubernetes.io/name=")
        self.site.run(script.replace("dist/crier.yaml", "rendered.yaml"))

    def install_metallb(self, metallb):
        self.site.run("kubectl apply -f dist/manifests/base/namespace.yaml; mkdir -p metallb/manifests")
        self.site.run(f"cp -rT --no-preserve=mode {metallb.chart} metallb/manifests/chart")
        self.render_and_apply("metallb", {})

    def migrate(self, frr_k8s=False):
        self.render_and_apply("dist", migration_values(frr_k8s))


class HelmCharts(Template):
    command = "kustomize build"

    def __init__(self, site):
        super().__init__(site)
        for name in ("helm", "kustomize"):
            site.shell.use(downloaded("helm-4", name))


TOOLS = (Helm3, Helm4, ClientSide, ServerSide, Template, HelmCharts)
