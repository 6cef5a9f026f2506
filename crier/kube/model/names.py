"""Fits a node's name, which has up to 253 characters, into label values and the names of other objects.

Each speaker names and labels its status objects after its node.  A name that fits stays as it is.  A longer
one is cut and ends with a hash, and an annotation has the whole name.  The ValidatingAdmissionPolicy that
limits each speaker to its own objects knows these rules.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final

NODE_ANNOTATION: Final = "crier.dev/node-name"
MAX_LABEL: Final = 63
MAX_NAME: Final = 253


def shorten_to_label_value(node: str) -> str:
    """Return the label value for a node.  A shortened one has a `_`, so it is no other node's name."""
    # 46 characters, the `_` and the 16 digits of the hash make `MAX_LABEL`.
    return node if len(node) <= MAX_LABEL else f"{node[:46]}_{_hash(node)}"


def fit_name(name: str) -> str:
    """Return a name that is short enough for an object."""
    # 237 characters and the 16 digits of the hash make `MAX_NAME`.
    return name if len(name) <= MAX_NAME else name[:237] + _hash(name)


def speaker_object_name(node: str) -> str:
    """Return the name of the Lease and of the ConfigurationState of a node's speaker."""
    return fit_name(f"speaker-{node}")


def name_annotation(node: str) -> dict[str, str]:
    """Return the annotation with the node's whole name; {} if the name fits everywhere."""
    return {NODE_ANNOTATION: node} if len(node) > MAX_LABEL else {}


def find_whole_node_name(text: str, annotations: Mapping[str, str] | None, fit: Callable[[str], str]) -> str:
    """Return the whole name of the node from an object's annotations, if `fit` shortens it to `text`; else
    "".

    `text` is the label value or the name of the object, and `fit` the function that has made it.  Comparing
    them keeps an annotation from naming another node.
    """
    node = (annotations or {}).get(NODE_ANNOTATION, "")
    return node if MAX_LABEL < len(node) <= MAX_NAME and fit(node) == text else ""


def _hash(text: str) -> str:
    return sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:16]
