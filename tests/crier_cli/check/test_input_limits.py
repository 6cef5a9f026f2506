"""Tests that the limits of `crier check` hold for all files together.  The tests lower the limits."""

import pytest

from crier_cli.check import command, documents, files


@pytest.mark.parametrize(
    ("text", "last", "cause"),
    [
        (f"# {'x' * 3000}", 3, "with this file, the input has more than"),
        ("", 19, "with this file, the input has more than"),
        ("[" + "{}," * 50 + "]", 3, "the input has too many values"),
    ],
    ids=["bytes", "files", "values"],
)
def test_the_file_that_exceeds_a_limit_is_the_only_error(tmp_path, monkeypatch, capsys, text, last, cause):
    for module in (files, documents):
        monkeypatch.setattr(module, "MAX_BYTES", 10_000)
    monkeypatch.setattr(documents, "MAX_VALUES", 1000)
    for number in range(30):
        (tmp_path / f"{number:02}.yaml").write_text(text)
    assert command.main([str(tmp_path)]) == 1
    finding, fix, summary = capsys.readouterr().out.splitlines()
    assert f"{last:02}.yaml:1: error: {cause}" in finding
    assert "check fewer files" in fix
    assert "errors: 1," in summary


def test_no_file_is_read_beyond_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "MAX_BYTES", 10_000)
    for number in range(5):
        (tmp_path / f"{number}.yaml").write_text("#" * 6000)
    assert [len(data) for _, data in files.read_input([str(tmp_path)]).files] == [6000, 4001]
