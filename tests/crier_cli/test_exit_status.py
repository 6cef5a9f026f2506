"""Exit status 5 means that the kind which a subcommand needs is forbidden."""

import pytest

from crier.kube.errors import api_error
from crier.kube.transport import Transport
from crier_cli.common.exit_status import Exit
from lab.kubeconfig import write_kubeconfig
from tests.crier_cli.command import crier


@pytest.mark.parametrize(("code", "status"), [(403, Exit.FORBIDDEN), (404, Exit.WRONG), (429, Exit.WRONG)])
@pytest.mark.parametrize(
    ("arguments", "needed"),
    [
        ("why web", "services"),
        ("simulate fail a", "ipaddresspools"),
        ("drain a", "nodes"),
        ("pools lan", "ipaddresspools"),
        ("events", "events"),
    ],
)
def test_only_the_needed_kind_decides(arguments, needed, code, status, tmp_path, monkeypatch):
    errors = {needed: code, "servicebgpstatuses": 403}

    def respond(self, method, path, **options):
        kind = path.rpartition("/")[2]
        if kind in errors:
            raise api_error(errors[kind], b"refused")
        return b'{"metadata": {}, "items": [%s]}' % (b'{"metadata": {"name": "a"}}' * (kind == "nodes"))

    monkeypatch.setattr(Transport, "request", respond)
    done = crier(write_kubeconfig(tmp_path / "config", "http://127.0.0.1:1"), *arguments.split())
    assert done.returncode == status
    assert f"cannot read {needed}: " in done.stderr
