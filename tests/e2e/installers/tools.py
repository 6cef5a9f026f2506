"""The tools with which people install Crier.  They run the documented command where there is one.

`apply(option, root)` installs or upgrades from the directory `root`/manifests, with one of the tool's
`options`.  `manifests()` returns what the tool has applied last.
"""

import json
import re
import shutil

import yaml

from lab.kube.install import SYSTEM
from tests.docs.blocks import find_block
from tests.e2e.installers.site import downloaded
from tests.manifests.helm import IMAGE
from tests.manifests.render import COMPONENTS

INSTALLATION, MIGRATING = "docs/installation.md", "docs/migrating.md"
PREPARE = find_block(MIGRATING, "f:caBundle")
DELETE_WEBHOOKS = find_block(MIGRATING, "delete validatingwebhookconfiguration")
DELETE_NETWORK_POLICIES = find_block(MIGRATING, "delete networkpolicy")
FLUX_CHART = yaml.safe_load(find_block(MIGRATING, "sourceRef"))["chart"]["spec"]["chart"]
UNINSTALL = find_block(INSTALLATION, "kubectl delete --wait=false")
README_POOL = find_block("README.md", "kind: IPAddressPool").split("EOF")[1].removeprefix("'")

POOL = {"ipAddressPools": {"lan": {"addresses": ["192.0.2.200-192.0.2.250"]}}}
METALLB_VALUES = {"frrk8s": {"enabled": False}, "speaker": {"logLevel": "debug"}}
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

    def install_metallb(self, source):
        self.helm(f"install metallb {source}/charts/metallb", METALLB_VALUES)

    def migrate(self):
        self.site.run(find_block(MIGRATING, "helm upgrade"))

    def add_pool(self):
        self.apply()

    def return_to_metallb(self, source):
        self.site.run(find_block(MIGRATING, "helm rollback").replace("REVISION", "1"))


class Helm4(Helm3):
    def __init__(self, site):
        super().__init__(site)
        site.shell.use(downloaded("helm-4", "helm"))


class HelmRelease(Helm4):
    """Does what Flux's helm-controller does with a HelmRelease, by default and before 1.6 always.

    It uninstalls the release first if the chart has another name than before: see `ReleaseTargetChanged` in
    the controller's internal/action/verify.go.
    """

    def reconcile(self, chart, values):
        name = yaml.safe_load((self.site.directory / chart / "Chart.yaml").read_text())["name"]
        if name != json.loads(self.helm("get metadata metallb --output json"))["chart"]:
            self.helm("uninstall metallb")
        self.helm(f"upgrade --install metallb {chart} --take-ownership --force-conflicts", values)

    def migrate(self):
        self.reconcile(FLUX_CHART, METALLB_VALUES)

    def add_pool(self):
        self.reconcile(FLUX_CHART, chart_values())

    def return_to_metallb(self, source):
        self.site.run(find_block(MIGRATING, "helm rollback").partition("helm rollback")[0])
        self.reconcile(source / "charts/metallb", METALLB_VALUES)


class FileTool:
    """A tool that applies the file rendered.yaml."""

    detected_as = "kubectl"

    def __init__(self, site):
        self.site = site

    def manifests(self):
        return (self.site.directory / "rendered.yaml").read_text()

    def roll_back(self, option, root):
        self.apply(option, root)

    def return_to_metallb(self, source):
        self.site.run(DELETE_NETWORK_POLICIES)
        self.install_metallb(source)


class ClientSide(FileTool):
    options = tuple(name for name in COMPONENTS if name != "no-admission-policies")
    command = "kubectl apply -f"

    def render(self, base, option=None, root="dist"):
        components = [f"{root}/manifests/components/{option}"] if option else []
        if self.site.minor_version < 30:
            components.append("dist/manifests/components/no-admission-policies")
        kustomization = {"resources": [f"{root}/manifests/{base}"], "components": components}
        self.site.write("kustomization.yaml", kustomization)
        self.site.run("kubectl kustomize > rendered.yaml")

    def install(self):
        self.render("recommended")
        self.site.run(f"{self.command} rendered.yaml")
        self.add_pool()

    def apply(self, option=None, root="dist"):
        self.render("base", option, root)
        self.site.run(f"{self.command} rendered.yaml")

    def uninstall(self):
        self.site.run(UNINSTALL.replace("dist/crier.yaml", "rendered.yaml"))

    def install_metallb(self, source):
        """Choose the manifests with sidecars, which the migration must remove."""
        shutil.copyfile(source / "config/manifests/metallb-frr.yaml", self.site.directory / "rendered.yaml")
        self.site.run(f"{self.command} rendered.yaml")

    def migrate(self):
        self.render("base")
        self.site.run(find_block(MIGRATING, self.command).replace("dist/crier-base.yaml", "rendered.yaml"))

    def add_pool(self):
        self.site.run(f"{self.command} - <<'EOF'{README_POOL}EOF")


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

    def install_metallb(self, source):
        self.site.run("kubectl apply -f dist/manifests/base/namespace.yaml; mkdir -p metallb/manifests")
        self.site.run(f"cp -rT --no-preserve=mode {source}/charts/metallb metallb/manifests/chart")
        self.render_and_apply("metallb", METALLB_VALUES)

    def migrate(self):
        self.render_and_apply("dist", METALLB_VALUES)

    def add_pool(self):
        self.apply()


class HelmCharts(Template):
    command = "kustomize build"

    def __init__(self, site):
        super().__init__(site)
        for name in ("helm", "kustomize"):
            site.shell.use(downloaded("helm-4", name))


TOOLS = (Helm3, Helm4, ClientSide, ServerSide, Template, HelmCharts)
