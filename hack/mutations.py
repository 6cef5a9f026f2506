"""Finds the small mistakes that hack/mutants.py plants in a source file.

A mutation forgets one operand of `and` or `or`, inverts a comparison, skips an `if`, or forgets a statement
that changes `self`.  Most tests that run such a line cannot notice the mutation: for a skipped `if`, only a
test in which the condition is true can.  `Source.compile_with_probes` serves to find these tests.
"""

from __future__ import annotations

import ast
import difflib
import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from operator import not_, truth
from pathlib import Path
from types import CodeType
from typing import Final

PROBE: Final = "__probe__"
"""The global function that probed code calls with the ID of a mutation and a value, which it returns."""
OPPOSITES: Final[dict[type[ast.cmpop], type[ast.cmpop]]] = {
    ast.Eq: ast.NotEq,
    ast.In: ast.NotIn,
    ast.Lt: ast.GtE,
    ast.Gt: ast.LtE,
}
OPPOSITES.update({opposite: operator for operator, opposite in OPPOSITES.items()})

Function = ast.FunctionDef | ast.AsyncFunctionDef


def _always(_value: object) -> bool:
    return True


@dataclass(frozen=True)
class Mutation:
    """The replacement of one expression or statement."""

    function: Function
    """The module's function or the method that contains the node."""
    node: ast.expr | ast.stmt
    replacement: str
    probed: ast.expr | ast.stmt
    """The part of the node whose value tells whether the mutation makes a difference."""
    makes_difference: Callable[[object], bool] = _always

    @property
    def lines(self) -> range:
        return range(self.node.lineno, (self.node.end_lineno or self.node.lineno) + 1)


class Source:
    """A source file with its mutations."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._text = path.read_text(encoding="utf-8")
        self._tree = ast.parse(self._text)

    @cached_property
    def mutations(self) -> dict[str, Mutation]:
        """The mutations by an ID that lasts as long as the text of their function."""
        mutations = {}
        for function in _find_functions(self._tree):
            digest = hashlib.sha256(ast.unparse(function).encode()).hexdigest()[:12]
            for number, mutation in enumerate(_find_mutations(function)):
                mutations[f"{self.path}:{digest}:{number}"] = mutation
        return mutations

    def mutate(self, mutation: Mutation) -> str:
        """Return the text of the file with the mutation."""
        node, lines = mutation.node, self._text.encode().splitlines(keepends=True)  # columns count bytes
        first, last = mutation.lines[0] - 1, mutation.lines[-1] - 1
        before = b"".join(lines[:first]) + lines[first][: node.col_offset]
        after = lines[last][node.end_col_offset :] + b"".join(lines[last + 1 :])
        return before.decode() + mutation.replacement + after.decode()

    def format_diff(self, mutation: Mutation) -> str:
        old, new = self._text.splitlines(), self.mutate(mutation).splitlines()
        _, _, _, *lines = difflib.unified_diff(old, new, n=0, lineterm="")  # without the three header lines
        return "\n".join(lines)

    def compile_mutated(self, mutation: Mutation) -> CodeType:
        return compile(self.mutate(mutation), self.path.resolve(), "exec", dont_inherit=True)

    def compile_with_probes(self, mutations: dict[str, Mutation]) -> CodeType:
        """Compile the file so that it behaves as before, but calls `PROBE` wherever a mutation would act."""
        tree = ast.fix_missing_locations(_InsertProbes(mutations).visit(ast.parse(self._text)))
        return compile(tree, self.path.resolve(), "exec", dont_inherit=True)


def _find_functions(scope: ast.Module | ast.ClassDef) -> Iterator[Function]:
    for node in scope.body:
        if isinstance(node, Function):
            yield node
        elif isinstance(node, ast.ClassDef):
            yield from _find_functions(node)


def _find_mutations(function: Function) -> Iterator[Mutation]:
    for node in (node for statement in function.body for node in ast.walk(statement)):
        match node:
            case ast.BoolOp():
                yield from _forget_each_operand(function, node)
            case ast.Compare(left, [operator], right) if type(operator) in OPPOSITES:
                inverted = ast.Compare(left, [OPPOSITES[type(operator)]()], right)
                yield Mutation(function, node, f"({ast.unparse(inverted)})", node)
            case ast.If(condition) if not _assigns_name(condition):
                yield Mutation(function, condition, "False", condition, truth)
            case ast.Assign() | ast.AugAssign() | ast.Delete() | ast.Expr() if function.name != "__init__":
                if ast.unparse(node).startswith(("self.", "del self.")):
                    yield Mutation(function, node, "pass", node)


def _forget_each_operand(function: Function, node: ast.BoolOp) -> Iterator[Mutation]:
    is_and = isinstance(node.op, ast.And)
    for operand in node.values:
        rest = [other for other in node.values if other is not operand]
        replacement = ast.unparse(ast.BoolOp(node.op, rest) if len(rest) > 1 else rest[0])
        makes_difference: Callable[[object], bool] = not_ if is_and else truth  # it ends the evaluation
        if _assigns_name(operand):
            makes_difference = _always
        elif operand is node.values[-1]:  # its value is the result, which need not be a bool
            makes_difference = lambda value: value is not is_and  # noqa: E731
        yield Mutation(function, node, f"({replacement})", operand, makes_difference)


def _assigns_name(expression: ast.expr) -> bool:
    return any(isinstance(node, ast.NamedExpr) for node in ast.walk(expression))


def _locate(node: ast.AST) -> tuple[object, ...]:
    """Return what identifies a node in another tree of the same text."""
    return (type(node), *(getattr(node, name, None) for name in node._attributes))


class _InsertProbes(ast.NodeTransformer):
    """Wraps each probed expression in a call of `PROBE`, and puts a call before each probed statement."""

    def __init__(self, mutations: dict[str, Mutation]) -> None:
        self._ids_by_node: dict[tuple[object, ...], list[str]] = {}
        for mutation_id, mutation in mutations.items():
            self._ids_by_node.setdefault(_locate(mutation.probed), []).append(mutation_id)

    def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
        mutation_ids = self._ids_by_node.get(_locate(node), [])
        node = self.generic_visit(node)
        for mutation_id in mutation_ids:
            value = node if isinstance(node, ast.expr) else ast.Constant(None)
            call = ast.Call(ast.Name(PROBE, ast.Load()), [ast.Constant(mutation_id), value], [])
            if isinstance(node, ast.stmt):
                return [ast.Expr(call), node]
            node = call
        return node
