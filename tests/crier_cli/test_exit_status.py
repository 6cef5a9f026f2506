"""Tests what subcommands do after a failed list.  Exit status 5 means that a needed kind is forbidden."""

import pytest

from crier.inspect.cluster import FIELDS
from crier.kube.errors import api_error
from crier.kube.transport import Transport
from crier_cli import pools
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
    done = crier(
        write_kubeconfig(tmp_path / "config", "http://127.0.0.1:1"), *arguments.split(), "--timeout=0.5"
    )
    assert done.returncode == status
    assert f"cannot read {needed}: " in done.stderr


@pytest.mark.parametrize("refused", [*FIELDS, "pods"])
@pytest.mark.parametrize(
    "arguments", ["drain a --force", "undrain a --force", "rebalance", "simulate fail a"]
)
def test_nothing_is_changed_or_predicted_after_a_failed_list(arguments, refused, tmp_path, monkeypatch):
    def respond(self, method, path, **options):
        assert method == "GET"
        if path.endswith(f"/{refused}"):
            raise api_error(500, b"etcd is gone")
        return b'{"metadata": {}, "items": [%s]}' % (b'{"metadata": {"name": "a"}}' * path.endswith("/nodes"))

    monkeypatch.setattr(Transport, "request", respond)
    done = crier(write_kubeconfig(tmp_path / "config", "http://127.0.0.1:1"), *arguments.split())
    assert (done.returncode, done.stdout) == (Exit.WRONG, "")
    assert f"cannot read {refused}: etcd is gone" in done.stderr


def refuse(monkeypatch, plural):
    send = Transport.request

    def respond(self, method, path, **options):
        if path.endswith(f"/{plural}"):
            raise api_error(500, b"etcd is gone")
        return send(self, method, path, **options)

    monkeypatch.setattr(Transport, "request", respond)


@pytest.mark.parametrize("refused", sorted(FIELDS.keys() - {"services"}))
@pytest.mark.parametrize("arguments", ["why web --no-client-test", "pools"])
def test_a_failed_list_is_named_and_nothing_is_blamed(arguments, refused, stage, monkeypatch):
    if arguments == "pools" and refused not in pools.OPTIONS.kinds:
        refused = "services"
    refuse(monkeypatch, refused)
    done = crier(stage.kubeconfig, *arguments.split(), "-o", "json")
    assert done.returncode == Exit.PARTIAL
    assert refused in done.stdout
    assert "etcd is gone" in done.stdout


@pytest.mark.parametrize("refused", FIELDS)
@pytest.mark.parametrize("subcommand", ["status", "doctor"])
def test_the_overviews_go_on_after_a_failed_list(subcommand, refused, stage, monkeypatch):
    refuse(monkeypatch, refused)
    assert "could not be read: etcd is gone" in crier(stage.kubeconfig, subcommand, "-o", "json").stdout
