#!/usr/bin/env python3
"""Compiles each `*.bpf.c` into the object file beside it, and translates `shared.h` into `layout.py`.

`hack/bpf.py --check` writes nothing, and fails if a file does not match its source.  Other versions of clang
give other bytes, so this needs version 22: `apt-get install clang-22 llvm-22 libbpf-dev`.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

CHECKOUT: Final = Path(__file__).resolve().parents[1]
SOURCES: Final = ("speaker", "lab")
SHARED: Final = CHECKOUT / "speaker/features/persistence/kernel/bpf/shared.h"
LAYOUT: Final = CHECKOUT / "speaker/features/persistence/kernel/layout.py"
CLANG, STRIP = "clang-22", "llvm-strip-22"
FLAGS: Final = (
    *("-target", "bpfel", "-mcpu=v3", "-O2", "-g", "-fdebug-compilation-dir=.", "-fno-strict-aliasing"),
    *("-std=gnu23", "-Wall", "-Wextra", "-Werror", f"-I/usr/include/{sysconfig.get_config_var('MULTIARCH')}"),
)

HEAD: Final = '''"""The keys and values of the BPF maps.  `make generate` writes them from `bpf/shared.h`.

That file explains the fields.  Addresses, ports and nodes are bytes here, as the maps have them.
"""

from __future__ import annotations

import enum
import struct
from typing import Final, NamedTuple
'''
STRUCTURE: Final = '''

{constant}: Final = struct.Struct("<{format}")


class {name}(NamedTuple):
    """`struct {c_name}` of the BPF program."""

{fields}

    def pack(self) -> bytes:
        return {constant}.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> {name}:
        return cls(*{constant}.unpack(data))
'''
NUMBERS: Final = {"__u8": ("B", 1), "__u16": ("H", 2), "__u32": ("I", 4), "__u64": ("Q", 8)}
"""The letter for the module `struct`, and the size of each type that Python reads as a number."""
BYTES: Final = {"node_t": 8, "__be16": 2, "__be32": 4}
"""The size of each type that Python reads as bytes."""


class Field(NamedTuple):
    name: str
    letters: str
    size: int

    def declare(self) -> str:
        if self.letters.endswith("s"):
            return f"    {self.name}: bytes = bytes({self.size})"
        return f"    {self.name}: int = 0"


def compile_object(source: Path) -> bytes:
    """Return the object file, with the types that libbpf needs but without paths of this machine."""
    with tempfile.TemporaryDirectory() as scratch:
        output = Path(scratch, "object")
        subprocess.run([CLANG, *FLAGS, "-c", source.name, "-o", output], cwd=source.parent, check=True)
        subprocess.run([STRIP, "--strip-debug", output], check=True)
        return output.read_bytes()


def read_declarations() -> Iterator[dict[str, Any]]:
    """Yield the structures and enumerations of `shared.h`.  Fails if a structure has hidden padding."""
    command = [
        CLANG,
        *FLAGS,
        "-fsyntax-only",
        "-Xclang",
        "-ast-dump=json",
        "-include",
        str(SHARED),
        "-xc",
        "-",
    ]
    names = re.findall(r"^(?:struct|enum) (\w+) {", SHARED.read_text(encoding="utf-8"), re.MULTILINE)
    uses = re.findall(r"^struct \w+(?= {)", SHARED.read_text(encoding="utf-8"), re.MULTILINE)
    program = f"unsigned long sizes = {' + '.join(f'sizeof({each})' for each in uses)};"
    tree = subprocess.run([*command, "-Wpadded"], input=program.encode(), stdout=subprocess.PIPE, check=True)
    for node in json.loads(tree.stdout)["inner"]:
        if node["kind"] in ("RecordDecl", "EnumDecl") and node.get("name") in names:
            yield node


def translate_field(node: dict[str, Any], sizes: dict[str, int]) -> Field:
    """Describe a field.  An array or a structure in a structure becomes bytes."""
    kind, _, count = node["type"]["qualType"].removesuffix("]").partition("[")
    kind = kind.strip()
    if kind in NUMBERS and not count:
        letters, size = NUMBERS[kind]
    else:
        size = (NUMBERS[kind][1] if kind in NUMBERS else sizes[kind]) * int(count or 1)
        letters = f"{size}s"
    return Field(node["name"], f"{size}x" if node["name"] == "unused" else letters, size)


def translate_structure(node: dict[str, Any], sizes: dict[str, int]) -> str:
    fields = [translate_field(each, sizes) for each in node["inner"] if each["kind"] == "FieldDecl"]
    sizes[f"struct {node['name']}"] = sum(each.size for each in fields)
    if node["name"] == "address":
        return ""
    return STRUCTURE.format(
        name=name_class(node),
        c_name=node["name"],
        constant=node["name"].upper(),
        format=" ".join(each.letters for each in fields),
        fields="\n".join(each.declare() for each in fields if each.name != "unused"),
    )


def translate_enumeration(node: dict[str, Any]) -> str:
    prefix = node["name"].removesuffix("_flag").upper() + "_"
    lines = [f"class {name_class(node)}(enum.{'IntFlag' if node['name'].endswith('_flag') else 'IntEnum'}):"]
    lines += (
        f"    {each['name'].removeprefix(prefix)} = {each['inner'][0]['value']}" for each in node["inner"]
    )
    return "\n\n" + "\n".join(lines) + "\n"


def name_class(node: dict[str, Any]) -> str:
    return str(node["name"]).title().replace("_", "")


def translate_shared() -> bytes:
    sizes = dict(BYTES)
    parts = [
        translate_enumeration(node) if node["kind"] == "EnumDecl" else translate_structure(node, sizes)
        for node in read_declarations()
    ]
    return (HEAD + "".join(parts)).encode()


def build() -> dict[Path, bytes]:
    """Return the right contents of each generated file."""
    sources = [source for folder in SOURCES for source in sorted((CHECKOUT / folder).rglob("*.bpf.c"))]
    return {LAYOUT: translate_shared()} | {each.with_suffix(".o"): compile_object(each) for each in sources}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--check", action="store_true", help="only compare")
    options = parser.parse_args()
    if not (shutil.which(CLANG) and shutil.which(STRIP)):
        sys.exit(f"{CLANG} or {STRIP} is missing: apt-get install clang-22 llvm-22 libbpf-dev")
    status = 0
    for path, contents in build().items():
        if path.exists() and path.read_bytes() == contents:
            continue
        if options.check:
            print(f"{path.relative_to(CHECKOUT)} does not match its source: run `make generate`")
            status = 1
        else:
            path.write_bytes(contents)
    return status


if __name__ == "__main__":
    sys.exit(main())
