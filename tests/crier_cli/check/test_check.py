"""Tests that `crier check` finds each mistake in a manifest at its line, and accepts what is right.

The helpers return YAML documents of five lines: `---`, apiVersion, kind, metadata and spec.  So line 10 is
the spec of the second one.  A row of a table has the text, the line, and a part of the message.
`crier.dev/egress` makes a Service's pods send from its address; `egress-to` and `egress-except` limit the
destinations.  `crier.dev/node` places a Service on a node.  `ON_ANY_KIND` has all known annotations with the
kind that they belong on, and `CRIER_EQUIVALENTS` those of other load balancers that Crier can replace.
"""

from __future__ import annotations

import io
import json
import re
from pathlib import Path

import pytest
import yaml

from crier.kube.model.annotations import CRIER_EQUIVALENTS, ON_ANY_KIND
from crier_cli.check.checker import Checker
from crier_cli.check.manifests import Finding
from crier_cli.main import main

ROOT = Path(__file__).parents[3]


def manifest(kind: str, spec: str, meta: str = "name: one", version: str = "metallb.io/v1beta1") -> str:
    return f"---\napiVersion: {version}\nkind: {kind}\nmetadata: {{{meta}}}\nspec: {{{spec}}}\n"


def service(name: str, spec: str = "", meta: str = "") -> str:
    return manifest(
        "Service", f"type: LoadBalancer, ports: [{{port: 80}}], {spec}", f"name: {name}, {meta}", "v1"
    )


def peer(spec: str, version: str = "v1beta2") -> str:
    spec = f"myASN: 1, peerASN: 2, peerAddress: 192.0.2.254, {spec}"
    return manifest("BGPPeer", spec, version=f"metallb.io/{version}")


def egress(name: str = "mail", annotations: str = "crier.dev/egress: 'true'", meta: str = "") -> str:
    return service(name, "selector: {app: mail, tier: out}", f"annotations: {{{annotations}}}, {meta}")


def workload(spec: str = "", labels: str = "app: mail, tier: out, more: x", kind: str = "Deployment") -> str:
    template = f"template: {{metadata: {{labels: {{{labels}}}}}, spec: {{{spec}}}}}"
    return manifest(
        kind, f"jobTemplate: {{spec: {{{template}}}}}" if kind == "CronJob" else template, version="a/v1"
    )


def check(text: str | bytes) -> list[Finding]:
    checker = Checker()
    checker.read("f", text.encode() if isinstance(text, str) else text)
    return checker.finish()


POOL = manifest("IPAddressPool", "addresses: [192.0.2.0/28]", "name: lan")
TYPO = manifest("L2Advertisement", "ipAddressPools: [lna]")
REQUESTS_IP = "loadBalancerIP: 192.0.2.1"
SHOP = manifest("IPAddressPool", "addresses: [192.0.2.0/28], serviceAllocation: {namespaces: [shop]}")
ALIAS_BOMB = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 10}]\n" for n in range(9))
ALIAS_CHAIN = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(200))
OLD_CONFIG_MAP = (
    "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: config}\ndata: {config: 'address-pools: []'}\n"
)
MISTAKES = [
    (POOL + manifest("IPAddressPool", "addresses: [192.0.2.8/29]", "name: a"), 10, "here or at f:3"),
    (POOL + TYPO, 10, "no IPAddressPool 'lna'"),
    (peer("") + manifest("BGPAdvertisement", "peers: [two]"), 10, "no BGPPeer"),
    (manifest("Community", "") + manifest("BGPAdvertisement", "communities: [x]"), 10, "no Community"),
    (
        POOL + manifest("BGPAdvertisement", "") + manifest("BGPAdvertisement", "localPref: 5", "name: b"),
        15,
        "one has",  # the advertisement named "one" has another localPref
    ),
    (manifest("L2Advertisement", "", "name: a, namespace: default"), 4, "reads only metallb-system"),
    (manifest("L2Advertisement", "", "name: 'A: b'"), 4, "name is invalid"),
    (manifest("L2Advertisement", "", ""), 4, "name is missing"),
    (manifest("L2Advertisement", "ipAddressPool: [a]"), 5, "write ipAddressPools"),
    (manifest("L2Advertisement", "nodeSelectors: [{role: edge}]"), 5, "nodeSelectors[0].role"),
    (manifest("L2Advertisement", "nodeSelectors: [{matchLabels: {a: yes}}]"), 5, "in quotes"),
    (manifest("L2Advertisement", "interfaces: [a], interfaces: [b]"), 5, "twice"),
    (manifest("L2Advertisement", "", version="metallb.io/v1"), 2, "write metallb.io/v1beta1"),
    (manifest("AddressPool", ""), 3, "IPAddressPool"),
    # Two documents without a separator.
    (POOL + TYPO.removeprefix("---\n"), 6, "---"),
    (POOL + POOL, 9, "f:3 defines the same"),
    (peer("vrf: red", "v1beta1"), 5, "use metallb.io/v1beta2"),
    (peer("passwordSecret: {name: one}") + manifest("Secret", "", version="v1"), 5, "basic-auth"),
    (peer("password:hunter2"), 5, "write password"),  # no space, so YAML takes it all for a key
    (peer("password: *hunter2"), 5, "quotes"),
    (peer("password: [hunter2]"), 5, "expected `str`"),
    (POOL + service("a", "loadBalancerIP: 192.0.2.99"), 10, "no pool offers it"),
    (POOL + service("a", meta="annotations: {metallb.io/address-pool: x}"), 9, "unknown pool"),
    (POOL + service("a", f"{REQUESTS_IP}, ipFamilies: [IPv6]"), 10, "ipFamily"),
    (SHOP + service("a", REQUESTS_IP, "namespace: other"), 10, "not for namespace"),
    (service("a", REQUESTS_IP) + service("b", REQUESTS_IP), 10, "in use by default/a"),
    (service("a", "loadBalancerIP: 192.0.2"), 5, "must be an IP address"),
    (OLD_CONFIG_MAP, 5, "create an IPAddressPool"),  # MetalLB 0.12; beside a pool, it is only a warning
    (
        service("a", meta="labels: {metallb.io/loadBalancerIPs: 192.0.2.1}"),
        4,
        "move it to metadata.annotations",
    ),
    (egress(annotations="crier.dev/egress: true"), 4, "put the value in quotes"),
    (egress(annotations="crier.dev/egress: 'on'"), 4, 'write "true" or "false"'),
    (egress(annotations="crier.dev/egress: "), 4, "is no switch"),
    (egress(annotations="crier.dev/egress: 'true',\n crier.dev/egress-to: a.example"), 5, "is no network"),
    (egress(annotations="crier.dev/egress: 'true', crier.dev/egress-to: [192.0.2.1]"), 4, "one text"),
    (egress(annotations="crier.dev/egress-to: 192.0.2.1"), 4, "no effect alone"),
    (egress(annotations="", meta="labels: {crier.dev/egress: 'true'}"), 4, "as a label"),
    ("a: 1\nb: {{ .Values.b }}\n", 2, "helm template"),
    ("a:\n\tb: 1\n", 2, "tabs"),
    ("a:\xa01\nb: 1\n", 2, "no-break"),
    (service("a").replace("80", "'80'"), 5, 'spec.ports[0].port: "80"'),
    (service("a", meta="labels: {a.b/c: 1}"), 4, "metadata.labels"),
    ("a: 1\nb: \x01\n", 2, "control character"),
    (b"a: 1\n# \xe4\n", 2, "UTF-8"),
    ("[" * 500, 1, "levels"),  # nested too deeply
    ("[" * 5000, 1, "nesting depth"),  # so deeply that libyaml refuses it first
    # The lines at which the expanded size exceeds 64 MiB, and the depth 100.
    (ALIAS_BOMB, 7, "aliases"),
    (ALIAS_CHAIN, 100, "aliases"),
]


@pytest.mark.parametrize(("text", "line", "words"), MISTAKES, ids=[words for _, _, words in MISTAKES])
def test_a_mistake_is_one_error_at_its_line(text: str | bytes, line: int, words: str) -> None:
    (finding,) = check(text)
    assert (finding.severity, finding.line) == ("error", line)
    assert words in f"{finding.cause} {finding.fix}"
    assert "hunter2" not in repr(finding)  # no message may show a password


@pytest.mark.parametrize(
    "text",
    [
        "---\n# Source: chart/empty.yaml\n---\n" + POOL + "---\n",
        manifest("BGPPeer", "peerIP: 192.0.2.1", version="projectcalico.org/v3"),
        manifest("BGPAdvertisement", "communities: [64512:10]"),
        manifest(
            "L2Advertisement", "nodeSelectors: [&a {matchLabels: {day: 2024-01-01}}], <<: {interfaces: [a]}"
        ),
        peer("passwordSecret: {name: elsewhere, namespace: x}, disableMP: true"),
        peer("peerPort: 0", "v1beta1"),  # in this version, 0 means "not set"
        egress() + workload("hostNetwork: false") + egress("b", "crier.dev/egress: 'false'"),
        # Egress does not work with hostNetwork, but the Service does not select these pods.
        egress() + workload("hostNetwork: true", "app: mail"),
        "".join(egress(name, "crier.dev/egress: 'true', metallb.io/allow-shared-ip: a") for name in "ab")
        + workload(),  # two Services may select the same pods if they share their address
        egress(meta="namespace: other") + egress() + workload(),  # only one of them selects the pods
        egress() + workload("hostNetwork: true", "app: [mail]") + manifest("Pod", "", "labels: 1", "v1"),
        service("a", "internalTrafficPolicy: Local, clusterIP: None, allocateLoadBalancerNodePorts: false"),
        # The key of an annotation is right as a label here, because the pool selects by that label.
        SHOP.replace("namespaces: [shop]", "serviceSelectors: [{matchLabels: {metallb.io/address-pool: a}}]")
        + service("a", meta="labels: {metallb.io/address-pool: a}"),
        service("a", REQUESTS_IP, "annotations: {metallb.io/address-pool: elsewhere, empty: }"),
        service("a", "loadBalancerIP: '2001:db8::1'"),  # with no pool in the input, any address may be valid
        POOL + service("a", "loadBalancerIP: 203.0.113.1, loadBalancerClass: other"),  # not for Crier
        POOL + service("a", meta="annotations: {metallb.io/address-pool: lan}") + service("b", REQUESTS_IP),
    ],
    ids=lambda _: "",
)
def test_what_is_right_is_accepted(text: str) -> None:
    assert check(text) == []


@pytest.mark.parametrize(
    "text",
    [TYPO, SHOP + service("a", REQUESTS_IP), service("a") * 2],
    ids=["pools", "namespace", "same name"],
)
def test_what_the_input_cannot_decide_is_a_warning(text: str) -> None:
    """The pool may be in another file, and a Service without a namespace may be applied to any."""
    assert [finding.severity for finding in check(text)] == ["warning"]


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        (POOL + OLD_CONFIG_MAP, 10, "MetalLB 0.12"),
        (service("a", meta="annotations: {kube-vip.io/loadbalancerIPs: 192.0.2.1}"), 4, "metallb.io/loadB"),
        # Unlike other annotations among the labels, this is no error: a pool elsewhere may select by it.
        (service("a", meta="labels: {metallb.io/address-pool: lan}"), 4, "as a label"),
        (service("a", "loadbalancerIP: 192.0.2.1"), 5, "write spec.loadBalancerIP"),
        (service("a", "annotations: {metallb.io/address-pool: lan}"), 5, "write metadata.annotations"),
        (service("a", meta="metallb.io/address-pool: lan"), 4, "move it to metadata.annotations"),
        (service("a", meta="annotations: {metallb.io/allow-shared-ip: '${KEY}'}"), 4, "${KEY}"),
        (service("a", meta="annotations: {metallb.io/address-pool: '${POOL}'}"), 4, "the variable"),
        (service("a", "externalIPs: ['${IP}']"), 5, "spec.externalIPs[0]: nothing has replaced"),
        (egress(annotations="crier.dev/egres: 'true'"), 4, 'did you mean "crier.dev/egress"'),
        (egress(annotations="crier.dev/egress: 'true', crier.dev/egress-to: '${TO}'"), 4, "the variable"),
        (service("a", meta="annotations: {crier.dev/egress: 'true'}"), 4, "needs it to find the pods"),
        (egress().replace("LoadBalancer", "NodePort"), 4, "is not LoadBalancer"),
        (egress() + workload("\n hostNetwork: true"), 11, "not from that of Service mail"),
        (workload("hostNetwork: true", kind="CronJob") + egress(), 5, "remove hostNetwork"),
        (egress() + egress("b") + workload(), 15, "the Services b, mail have crier.dev/egress"),
        (peer("password: 'hunter2${X}'"), 5, "spec.password: nothing has replaced"),
        (
            manifest("Service", "", "name: a, annotations: {crier.dev/node: n}", "v1"),
            4,
            "is not LoadBalancer",
        ),
        (
            manifest(
                "Deployment",
                "template: {metadata: {annotations: {metallb.io/address-pool: a}}}",
                version="apps/v1",
            ),
            5,
            "metadata.annotations of the Service",
        ),
    ],
    ids=lambda _: "",
)
def test_input_without_effect_gets_a_warning(text: str, line: int, words: str) -> None:
    (finding,) = check(text)
    assert (finding.severity, finding.line) == ("warning", line)
    assert words in f"{finding.cause} {finding.fix}"
    assert "hunter2" not in repr(finding)


@pytest.mark.parametrize(
    ("key", "is_foreign"),
    [
        ("kube-vip.io/egress", True),
        ("lbipam.cilium.io/sharing-cross-namespace", True),
        ("service.beta.kubernetes.io/aws-load-balancer-proxy-protocol", True),
        ("load-balancer.hetzner.cloud/location", True),
        ("loadbalancer.example.org/anything", True),
        ("kubernetes.io/elb.class", True),
        *((key, True) for key in CRIER_EQUIVALENTS),
        ("service.kubernetes.io/topology-mode", False),
        ("service.cilium.io/global", False),
        ("external-dns.alpha.kubernetes.io/hostname", False),
        ("traefik.ingress.kubernetes.io/service.nativelb", False),
    ],
)
def test_each_annotation_of_another_load_balancer_gets_a_warning(key: str, is_foreign: bool) -> None:
    findings = check(service("a", meta=f"annotations: {{{key}: x}}"))
    assert [f'"{key}" is for another load balancer' in each.cause for each in findings] == (
        [True] if is_foreign else []
    )


@pytest.mark.parametrize(
    ("version", "kind", "meant"),
    [
        ("v1", "Servcie", ["Service"]),
        ("v1", "service", ["Service"]),
        ("apps/v1", "Service", ["Service"]),
        ("metlalb.io/v1beta1", "IPAddressPool", ["IPAddressPool"]),
        ("v1", "ServiceAccount", []),
        ("serving.knative.dev/v1", "Service", []),
        ("projectcalico.org/v3", "BGPPeer", []),
    ],
)
def test_a_misspelled_kind_is_not_skipped_silently(version: str, kind: str, meant: list[str]) -> None:
    assert [each.fix.split()[-1] for each in check(manifest(kind, "", version=version))] == meant


@pytest.mark.parametrize(
    ("second", "flags", "counts"),
    [
        ("metallb", [], "errors: 0, warnings: 1"),
        ("metallb", ["-n", "metallb"], "errors: 0, warnings: 0"),
        ("metallb", ["-n", "crier"], "errors: 2"),
        ("default", [], "errors: 2"),
    ],
)
def test_files_that_agree_on_another_namespace_get_one_warning(second, flags, counts, tmp_path, capsys):
    pool = manifest("IPAddressPool", "addresses: [192.0.2.200-192.0.2.250]", "name: a, namespace: metallb")
    (file := tmp_path / "lb.yaml").write_text(
        pool + manifest("L2Advertisement", "", f"name: a, namespace: {second}")
    )
    main(["check", str(file), *flags])
    assert counts in capsys.readouterr().out


def test_each_form_of_a_file_gives_the_same_finding() -> None:
    text = POOL + TYPO
    objects = list(yaml.safe_load_all(text))
    listed = {"apiVersion": "v1", "kind": "List", "items": objects}
    forms = [
        text.replace("\n", "\r\n").encode("utf-16"),
        POOL.encode("utf-8-sig") + TYPO.encode("utf-8-sig"),
        yaml.safe_dump(listed),
        json.dumps(listed, indent="\t"),
        "\n".join(map(json.dumps, objects)),
    ]
    for form in forms:
        assert [finding.cause for finding in check(form)] == [check(text)[0].cause]


def test_the_examples_of_the_documents_are_accepted() -> None:
    examples = [
        example
        for file in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"))
        for example in re.findall(
            r"^apiVersion: .*?(?=^```|^EOF)", file.read_text("utf-8"), re.MULTILINE | re.DOTALL
        )
    ]
    assert len(examples) >= 5
    assert [each for example in examples for each in check(example) if each.severity == "error"] == []


def test_every_field_of_the_crds_is_known() -> None:
    def example(schema: dict) -> object:
        if "items" in schema:
            return [example(schema["items"])]
        return {key: example(each) for key, each in schema.get("properties", {}).items()} or None

    files = sorted(ROOT.glob("manifests/chart/files/crds/metallb.io_*"))
    assert files
    for file in files:
        crd = yaml.safe_load(file.read_text("utf-8"))["spec"]
        for version in crd["versions"]:
            spec = example(version["schema"]["openAPIV3Schema"]["properties"].get("spec", {})) or {}
            # Some decoders refuse null.
            text = json.dumps(spec).replace("[null]", "[]").replace('"weight": null', '"weight": 1')
            text = re.sub(r'("(?:key|operator|name|value)": )null', r'\1"a"', text)
            findings = check(
                manifest(crd["names"]["kind"], text[1:-1], version=f"metallb.io/{version['name']}")
            )
            assert [each for each in findings if re.search("no such|expected `", each.cause)] == []


def test_the_command_reads_directories_and_standard_input(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in {"a/pool.yml": POOL, ".git/old.yaml": POOL, "a/notes.txt": "{"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    assert main(["check", str(tmp_path)]) == 0
    assert capsys.readouterr().out == "objects checked: 1, errors: 0, warnings: 0\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(TYPO.encode())))
    assert main(["check", str(tmp_path), "-", "--json"]) == 1
    (finding,) = json.loads(capsys.readouterr().out)["findings"]
    assert (finding["file"], finding["line"], finding["object"]) == ("-", 5, "L2Advertisement one")
    # Standard input is empty now.
    assert main(["check", "-"]) == 1
    assert "-:1: error: there is no Kubernetes object" in capsys.readouterr().out
    with pytest.raises(SystemExit, match="2"):
        main(["check", str(tmp_path / "missing")])


@pytest.mark.parametrize(
    ("annotation", "field", "value"),
    [
        ("load-balancer-source-ranges", "loadBalancerSourceRanges", "[192.0.2.7/32]"),
        ("azure-allowed-ip-ranges", "loadBalancerSourceRanges", "[192.0.2.7/32]"),
        ("external-traffic", "externalTrafficPolicy", "Local"),
    ],
)
def test_an_annotation_for_a_cloud_names_its_field_unless_that_is_set(
    annotation: str, field: str, value: str
) -> None:
    meta = f"{{name: a, annotations: {{service.beta.kubernetes.io/{annotation}: x}}}}"
    head = f"apiVersion: v1\nkind: Service\nmetadata: {meta}\n"
    (finding,) = check(head + "spec: {type: LoadBalancer}")
    assert (finding.severity, finding.cause.endswith(f"write spec.{field}")) == ("warning", True)
    assert check(head + f"spec: {{type: LoadBalancer, {field}: {value}}}") == []


SET_BY_USERS = {
    name: each.kind for name, each in ON_ANY_KIND.items() if each.set_by_users and "crier" in name
}
SPECS = {
    "BGPPeer": ("metallb.io/v1beta2", "myASN: 1, peerASN: 2, peerAddress: 192.0.2.254"),
    "Service": ("v1", "type: LoadBalancer, ports: [{port: 80}]"),
    "IPAddressPool": ("metallb.io/v1beta1", "addresses: [192.0.2.0/28]"),
    "L2Advertisement": ("metallb.io/v1beta1", ""),
    "Node": ("v1", ""),
    "Namespace": ("v1", ""),
    "Job": ("batch/v1", ""),
}


def annotated(kind: str, key: str, value: str = "x", field: str = "annotations") -> list[str]:
    """Return the findings about the metadata of an object, each with its fix."""
    version, spec = SPECS[kind]
    findings = check(manifest(kind, spec, f"name: a, {field}: {{{key}: '{value}'}}", version))
    return [f"{each.cause} {each.fix}" for each in findings if each.line == 4]


@pytest.mark.parametrize("name", SET_BY_USERS)
def test_each_annotation_is_known_on_each_kind(name: str) -> None:
    last = name.partition("/")[2]
    for kind in SPECS:
        for wrong in (name[:-1], f"metallb.io/{last}", f"crier.io/{last}", f"cirer.dev/{last}"):  # misspelled
            (text,) = annotated(kind, wrong)
            assert wrong in text
            assert name in text.replace(wrong, "", 1)  # the right name is suggested
        if kind != SET_BY_USERS[name]:
            (text,) = annotated(kind, name)
            assert f"the {SET_BY_USERS[name]}" in text  # the finding names the right kind
    assert annotated(SET_BY_USERS[name], name, "Not a value!"), "a value without effect"
    assert "as a label" in annotated(SET_BY_USERS[name], name, field="labels")[0]


@pytest.mark.parametrize(
    ("kind", "key", "value", "has_effect"),
    [
        ("IPAddressPool", "crier.dev/gateways", "192.0.2.1/24", True),  # the routers for replies from VIPs
        ("IPAddressPool", "crier.dev/gateways", "", False),
        ("IPAddressPool", "crier.dev/gateways", "2001:db8::1/64", False),  # the pool has only IPv4
        ("IPAddressPool", "gateways", "192.0.2.1/24", False),
        ("Node", "crier.dev/drain", "*", True),
        ("Node", "crier.dev/drain", "true", False),  # it takes a list of VIPs, or "*"
        ("Job", "crier.dev/anything", "x", False),
        ("Job", "example.org/gateways", "x", True),  # not Crier's, so not judged
        ("Service", "crier.dev/egress: 'false', crier.dev/egress-to", "192.0.2.0/24", False),  # two keys
    ],
)
def test_an_annotation_without_effect_is_named(kind: str, key: str, value: str, has_effect: bool) -> None:
    assert len(annotated(kind, key, value)) == (0 if has_effect else 1)


def test_a_request_for_a_lease_needs_a_pool_with_dhcp() -> None:
    """0.0.0.0 requests an address by DHCP.  Without any pool in the input, that cannot be judged."""
    web = service("web", "loadBalancerIP: 0.0.0.0")
    advertisement = manifest("L2Advertisement", "")
    assert not check(web)
    assert not check(manifest("IPAddressPool", "addresses: [0.0.0.0/32]") + advertisement + web)
    (finding,) = check(POOL + advertisement + web)
    assert "by DHCP, which no pool uses" in finding.cause


def test_a_service_on_a_nodes_own_address_may_not_take_its_ssh_port_or_move() -> None:
    node = (
        manifest("Node", "", version="v1") + "status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}\n"
    )
    files = node + manifest("IPAddressPool", "addresses: [192.0.2.1/32]") + manifest("L2Advertisement", "")
    assert not check(files + service("web", REQUESTS_IP))
    (finding,) = check(files + service("git", REQUESTS_IP).replace("port: 80", "port: 22"))
    assert "needs port TCP/22 for SSH" in finding.cause
    (finding,) = check(files + service("web", REQUESTS_IP, "annotations: {crier.dev/node: other}"))
    assert "192.0.2.1 is the own address of node" in finding.cause


@pytest.mark.parametrize(
    ("annotations", "spec", "words"),
    [
        ("crier.dev/egress-to: '2001:db8::/32'", "", "only IPv6 networks, but the Service has only IPv4"),
        ("crier.dev/egress-except: '2001:db8::/32'", "", "only IPv6 networks"),
        ("crier.dev/egress-to: 10.0.0.0/8", "ipFamilies: [IPv6]", "only IPv4 networks"),
        (
            "crier.dev/egress-to: 10.1.0.0/16, crier.dev/egress-except: 10.0.0.0/8",
            "",
            "covers all its networks",
        ),
        ("crier.dev/egress-to: '2001:db8::/32,10.0.0.0/8'", "", ""),
        ("crier.dev/egress-to: '2001:db8::/32'", "ipFamilies: [IPv4, IPv6]", ""),
    ],
)
def test_egress_destinations_that_match_no_packet_are_named(annotations: str, spec: str, words: str) -> None:
    meta = f"annotations: {{crier.dev/egress: 'true', {annotations}}}"
    findings = check(
        POOL + manifest("L2Advertisement", "") + service("mail", f"selector: {{a: b}}, {spec}", meta)
    )
    assert [words in each.cause for each in findings] == ([True] if words else [])


@pytest.mark.parametrize(
    ("value", "mode", "words"),
    [
        ("true", "frr", ""),
        ("false", "frr-k8s", ""),
        ("true", "frr-k8s", "FRR-K8s"),
        ("on", "frr", "this value"),
    ],
)
def test_failover_by_gossip_without_effect(value: str, mode: str, words: str) -> None:
    """The annotation lets speakers reroute a dead node's VIPs at once, which the mode frr-k8s cannot do."""
    meta = f"name: one, annotations: {{crier.dev/gossip-failover: '{value}'}}"
    router = manifest("BGPPeer", "myASN: 1, peerASN: 2, peerAddress: 192.0.2.254", meta, "metallb.io/v1beta2")
    speakers = workload(
        f"containers: [{{env: [{{name: METALLB_BGP_TYPE, value: {mode}}}]}}]", kind="DaemonSet"
    )
    found = [(each.line, words in each.cause) for each in check(router + speakers)]
    assert found == ([(4, True)] if words else [])


def test_a_pin_gets_a_warning_but_an_exported_choice_of_the_controller_does_not() -> None:
    (found,) = check(service("web", meta="annotations: {crier.dev/node: a}"))
    assert (found.severity, found.line) == ("warning", 4)
    assert "preferredNodeSelectors" in found.fix
    assert not check(
        service("web", meta="annotations: {crier.dev/node: a, placement.crier.dev/chosen-node: a}")
    )
