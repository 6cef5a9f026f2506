"""Builds CRDs for the Prometheus operator's kinds, so that an API server refuses a field that they lack.

These are some of the fields of version 0.93.  Before you add one, look it up for that kind in the operator's
API reference: the two monitors differ.
"""

GROUP = "monitoring.coreos.com"
TEXT, BOOLEAN = {"type": "string"}, {"type": "boolean"}
LABELS = {"type": "object", "additionalProperties": TEXT}
DURATION = {"type": "string", "pattern": "^([0-9]+(ms|[smhdwy]))+$"}


def fields(**properties):
    return {"type": "object", "properties": properties}


def list_of(items):
    return {"type": "array", "items": items}


ENDPOINT = {
    "authorization": fields(credentials=fields(name=TEXT, key=TEXT)),
    "honorLabels": BOOLEAN,
    "interval": DURATION,
    "metricRelabelings": list_of(fields(action=TEXT, regex=TEXT)),
    "path": TEXT,
    "port": TEXT,
    "relabelings": list_of(fields(action=TEXT, regex=TEXT)),
    "scheme": TEXT,
    "tlsConfig": fields(insecureSkipVerify=BOOLEAN),
}
MONITOR = {
    "jobLabel": TEXT,
    "namespaceSelector": fields(matchNames=list_of(TEXT)),
    "selector": fields(matchLabels=LABELS),
}
RULE = {"alert": TEXT, "record": TEXT, "annotations": LABELS, "expr": TEXT, "for": DURATION, "labels": LABELS}
SPECS = {
    "PodMonitor": fields(**MONITOR, podMetricsEndpoints=list_of(fields(**ENDPOINT))),
    "ServiceMonitor": fields(**MONITOR, endpoints=list_of(fields(**ENDPOINT, bearerTokenFile=TEXT))),
    "PrometheusRule": fields(
        groups=list_of(fields(name=TEXT, interval=DURATION, rules=list_of(fields(**RULE))))
    ),
}


def build_crds():
    for kind, spec in SPECS.items():
        plural, schema = f"{kind.lower()}s", {"openAPIV3Schema": fields(spec=spec)}
        yield {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{GROUP}"},
            "spec": {
                "group": GROUP,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
