"""Lists what the user docs show to users and programs, with one line for each thing.

    python tests/compatibility/surface.py > tests/compatibility/released.txt

Run it for each release.  README.md says more.
"""

from __future__ import annotations

import argparse
import ast
import dataclasses
import enum
import functools
import importlib
import inspect
import json
import pkgutil
import re
import runpy
import sys
import typing
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import msgspec
import yaml

import crier

ROOT = Path(crier.__file__).parents[1]
PACKAGES = ("allocator", "crier", "crier_cli", "speaker")
LIBRARIES = (
    "memberlist", "bgp_lite", "memberlist.broadcasts:Broadcasts", "bgp_lite.adj_rib_out:AdjRibOut",
    "bgp_lite.bfd.driver:Driver,Peer", "bgp_lite.bfd.session:Changed,Profile,Session",
)  # fmt: skip
"""The modules in the libraries' READMEs.  Without names: all that they export."""
DOCUMENTS = {
    "crier doctor": "crier_cli.doctor:Report", "crier drain": "crier_cli.drain.node_drain:Drained",
    "crier events": "crier.inspect.objects:Event", "crier pools": "crier.diagnosis.overview:PoolLine",
    "crier rebalance": "crier_cli.rebalance:Rebalanced", "crier simulate": "crier_cli.simulate:Simulation",
    "crier status": "crier.diagnosis.overview:Overview", "crier undrain": "crier_cli.undrain:Undrained",
    "crier verify": "crier_cli.verify.command:Verification", "crier why": "crier_cli.why.command:Explanation",
}  # fmt: skip
"""The classes of the documents of `-o json`."""
HANDED_OUT = ("Events", "Member")
"""Classes whose objects the library makes, so their constructors may change."""
NAME = re.compile(r"(crier\.dev|metallb\.io|metallb\.universe\.tf)/(?!v\d)[\w-]+")


def surface() -> set[str]:
    """Return all lines.  Those like "needs A: B" say that users of A must give B."""
    return {
        *commands(), *settings(), *routes(), *metrics(), *names_in_modules(), *custom_resources(),
        *schema("chart", json.loads((ROOT / "manifests/chart/values.schema.json").read_text("utf-8"))),
        *documents(), *libraries(),
    }  # fmt: skip


# --------------------------------------------------------------------------------------------- programs


class Found(BaseException):
    """A program is about to read its command line."""


def parser_of(start: Callable[[], object]) -> argparse.ArgumentParser:
    def stop(self: argparse.ArgumentParser, *_: object, **__: object) -> None:
        raise Found(self)

    try:
        # In Python 3.13, the second method no longer calls the first.
        with patch.multiple(argparse.ArgumentParser, parse_known_args=stop, parse_known_intermixed_args=stop):
            start()
    except Found as found:
        return typing.cast("argparse.ArgumentParser", found.args[0])
    raise AssertionError("the program has no command line")


def commands() -> Iterator[str]:
    from allocator.__main__ import main as controller
    from crier_cli.main import main, verbs
    from speaker.__main__ import main as speaker
    from speaker.standalone.settings import parse

    for verb in verbs():
        yield from options(f"crier {verb}", parser_of(lambda verb=verb: main([verb])))  # type: ignore[misc]
    with patch.object(sys, "argv", ["program"]):
        yield from options("crier-controller", parser_of(controller))
        yield from options("crier-speaker", parser_of(speaker))
        for name in ("memberlist", "bgp_lite"):
            sys.modules.pop(f"{name}.__main__", None)  # another test may have imported it
            program = parser_of(lambda name=name: runpy.run_module(name, run_name="__main__"))  # type: ignore[misc]
            yield from options(f"python -m {name}", program)
    yield from options("crier-speaker --vip", parser_of(lambda: parse(["--vip="])))


def options(program: str, parser: argparse.ArgumentParser) -> Iterator[str]:
    position = 0
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, inner in action.choices.items():
                yield from options(f"{program} {verb}", inner)
            continue
        position += not action.option_strings
        for flag in action.option_strings or [f"argument {position}"]:
            yield f"{program} {flag}" + (" VALUE" if action.nargs != 0 else "")
            metavar = action.metavar if isinstance(action.metavar, str) else ""
            values = action.choices or (metavar.split("|") if "|" in metavar else ())
            yield from (f"{program} {flag} {value}" for value in values)
            if action.required and (action.option_strings or action.nargs not in ("?", "*")):
                yield f"needs {program}: {flag}"


def settings() -> Iterator[str]:
    """Yield the environment variables."""
    from allocator.settings import Settings as Controller
    from crier.ops.settings.flags import declared
    from speaker.settings import Settings as Speaker

    for program, declaration in (("crier-controller", Controller), ("crier-speaker", Speaker)):
        for flag in declared(declaration).values():
            yield from [f"{program} variable {flag.env}"] if flag.env else []
            yield from [f"needs {program}: {flag.title}"] if flag.required else []


def parse_if_found(pattern: str, file: Path) -> ast.Module:
    """Return the syntax tree of a file, or an empty one if the file lacks the pattern.  That saves time."""
    source = file.read_text("utf-8")
    return ast.parse(source if re.search(pattern, source) else "")


def routes() -> Iterator[str]:
    """Yield the paths for which a program has a function."""
    for program, package in (("crier-controller", "allocator"), ("crier-speaker", "speaker")):
        for file in (*(ROOT / package).rglob("*.py"), *(ROOT / "crier" / "ops").rglob("*.py")):
            yield from (f"{program} {key}" for key in keys(parse_if_found('"/', file)) if key[:1] == "/")


def metrics() -> Iterator[str]:
    """Yield the metrics of the reference, which hack/reference.py makes from programs and features."""
    from speaker.controlplane.bgp import metrics as bgp

    for section in (ROOT / "docs/reference/metrics.md").read_text("utf-8").split("\n## ")[1:]:
        program = "crier-controller" if section.startswith("Controller") else "crier-speaker"
        for name, kind, labels in re.findall(r"^\| `(\w+)` \| (\w+) \|([^|]*)\|", section, re.MULTILINE):
            yield metric(program, kind, name, re.findall(r"\w+", labels))
    for each in bgp.families(list, native=False):
        yield metric("crier-speaker with FRR", each.kind, each.name, each.labels)


def metric(program: str, kind: str, name: str, labels: Iterable[str]) -> str:
    return f"{program} {kind} {name}{{{','.join(sorted(labels))}}}"


def names_in_modules() -> Iterator[str]:
    """Yield annotations, labels and reasons of Events."""
    for package in PACKAGES:
        for found in pkgutil.walk_packages([str(ROOT / package)], f"{package}."):
            if not found.name.endswith("__main__"):
                module = importlib.import_module(found.name)
                yield from annotations(vars(module).values())
                yield from reasons(module)


def annotations(values: Iterable[object]) -> Iterator[str]:
    for value in values:
        for text in value if isinstance(value, frozenset) else (value,):
            if isinstance(text, str) and NAME.fullmatch(text):
                yield f"annotation or label {text}"


def reasons(module: ModuleType) -> Iterator[str]:
    """Yield the reasons of Events.  In the source, they follow the type of the Event."""
    for node in ast.walk(parse_if_found('"(Normal|Warning)"', Path(str(module.__file__)))):
        values = node.args if isinstance(node, ast.Call) else getattr(node, "elts", ())
        texts = [getattr(value, "value", None) for value in values]
        for kind, reason in pairwise(texts):
            if kind in ("Normal", "Warning") and isinstance(reason, str) and reason.isalpha():
                yield f"Event {kind} {reason}"


# -------------------------------------------------------------------------------------------- documents


def custom_resources() -> Iterator[str]:
    for file in (ROOT / "manifests/chart/files/crds").glob("*_*.yaml"):
        spec = yaml.load(file.read_text("utf-8"), getattr(yaml, "CSafeLoader", yaml.SafeLoader))["spec"]
        for version in spec["versions"]:
            kind = f"{spec['names']['kind']} {version['name']}"
            yield from schema(kind, version["schema"]["openAPIV3Schema"])


def schema(name: str, part: dict[str, Any]) -> Iterator[str]:
    """Yield the fields of a JSON schema with their types."""
    for field, inner in part.get("properties", {}).items():
        place = f"{name}.{field}"
        kinds = inner.get("type", "any")
        yield from (f"{place}: {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds))
        yield from (f"{place}: {value}" for value in inner.get("enum", ()))
        if field in part.get("required", ()) and ".status" not in place:
            yield f"needs {name}: {field}"
        yield from schema(place, inner)
    if isinstance(part.get("items"), dict):
        yield from schema(name, part["items"])


def documents() -> Iterator[str]:
    from speaker.standalone.status import StandaloneDocument

    for document, place in DOCUMENTS.items():
        module, _, name = place.partition(":")
        yield from fields(f"{document}:", getattr(importlib.import_module(module), name))
    for line in fields("", StandaloneDocument):  # without their paths
        yield f"crier-speaker --vip /status: {line.split()[-1]}"
    for node in ast.walk(ast.parse((ROOT / "lab/demo/report.py").read_bytes())):
        if getattr(node, "name", "") == "document":
            yield from (f"crier demo: {key}" for key in keys(node))


def fields(place: str, document: Any) -> Iterator[str]:
    """Yield the fields of a class, and those of the classes in them."""
    encoded = {}
    if hasattr(document, "__struct_fields__"):
        encoded = {field.name: field.encode_name for field in msgspec.structs.fields(document)}
    for field, form in typing.get_type_hints(document).items():
        yield f"{place} {(name := encoded.get(field, field))}"
        parts = [form]
        for part in parts:  # the loop adds more
            parts += typing.get_args(part)
            if dataclasses.is_dataclass(part) or hasattr(part, "__struct_fields__"):
                yield from fields(f"{place} {name}", part)


def keys(tree: ast.AST) -> Iterator[str]:
    """Yield the texts that are keys of dictionaries in a piece of source."""
    for node in ast.walk(tree):
        for key in node.keys if isinstance(node, ast.Dict) else ():
            if isinstance(key, ast.Constant) and isinstance(key.value, str):
                yield key.value


# -------------------------------------------------------------------------------------------- libraries


def libraries() -> Iterator[str]:
    for library in LIBRARIES:
        place, _, names = library.partition(":")
        module = importlib.import_module(place)
        for name in names.split(",") if names else exported(module):
            value = getattr(module, name, None)
            yield from function(f"{place}.{name}", value)
            for member in dir(value) if inspect.isclass(value) else ():
                if not member.startswith("_") and not hasattr(object, member):
                    if isinstance(value, enum.EnumMeta) or not callable(getattr(value, member, None)):
                        yield f"{place}.{name}.{member}"
                    else:
                        yield from function(f"{place}.{name}.{member}", getattr(value, member))


def exported(module: ModuleType) -> Iterable[str]:
    """Return the names in `__all__`, or those that the module imports as themselves (PEP 484)."""
    if hasattr(module, "__all__"):
        return list(module.__all__)
    nodes = ast.walk(ast.parse(Path(str(module.__file__)).read_bytes()))
    aliases = [alias for node in nodes if isinstance(node, ast.ImportFrom) for alias in node.names]
    return [alias.name for alias in aliases if alias.name == alias.asname]


def function(place: str, value: Any) -> Iterator[str]:
    """Yield a function or class with the parameters that callers can name."""
    yield place
    if place.rpartition(".")[2] in HANDED_OUT or isinstance(value, enum.EnumMeta):
        return
    try:
        parameters = list(inspect.signature(value).parameters.values())
    except TypeError, ValueError:
        return
    for each in parameters:
        if (
            each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)
            and each.name != "self"
            and each.name[0] != "_"
        ):
            yield f"{place}({each.name})"
            if each.default is each.empty:
                yield f"needs {place}: {each.name}"


@functools.cache
def texts() -> set[str]:
    """Return all texts in the source of the programs, in which a name may be written in another way."""
    files = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    nodes = (node for file in files for node in ast.walk(ast.parse(file.read_bytes())))
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def is_documented(line: str, root: Path = ROOT) -> bool:
    """Return False for a library's name that its README lacks.  The references have all other lines."""
    library, dot, rest = line.removeprefix("needs ").partition(".")
    if not dot or library not in ("memberlist", "bgp_lite"):
        return True
    words = re.findall(r"\w+", (root / library / "README.md").read_text("utf-8"))
    # Callers must give a required parameter, whether the README names it or not.
    return {*re.findall(r"\w+", rest.partition(": ")[0])} <= {*words}


if __name__ == "__main__":
    print("\n".join(sorted(filter(is_documented, surface()))))
