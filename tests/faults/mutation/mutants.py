"""Takes `MODULE [FUNCTION ...]`, runs mutmut in the sandbox of `run.py`, and writes `outcomes.json`.

mutmut's own mutations mostly change messages and numbers, and none drops half of a condition. These replace them.
"""

from __future__ import annotations

import ast
import gc
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import libcst as cst
from mutmut import __main__ as mutmut
from mutmut.mutation import mutators


def drop_operand(node: cst.BooleanOperation) -> Iterator[cst.CSTNode]:
    """Replaces each operand of `and` and `or` with the constant that has no effect."""
    neutral = cst.Name("True" if isinstance(node.operator, cst.And) else "False")
    for side in ("left", "right"):
        if not isinstance(getattr(node, side), cst.BooleanOperation):
            yield node.with_changes(**{side: neutral})


def fix_condition(node: cst.If | cst.IfExp | cst.CompIf) -> Iterator[cst.CSTNode]:
    if not isinstance(node.test, cst.BooleanOperation):
        yield from (node.with_changes(test=cst.Name(value)) for value in ("True", "False"))


def drop_compared_field(node: cst.Comparison) -> Iterator[cst.CSTNode]:
    """Makes one position of two compared tuples equal."""
    left, right = node.left, node.comparisons[0].comparator
    if isinstance(left, cst.Tuple) and isinstance(right, cst.Tuple):
        for mine, other in zip(left.elements, right.elements, strict=False):
            yield node.deep_replace(mine.value, other.value)


def skip_check(node: cst.Call) -> Iterator[cst.CSTNode]:
    if re.search(r"\b_?(require|authorize|check|verify)\w*$", cst.Module([]).code_for_node(node.func)):
        yield cst.Name("None")


def ignore_range_end(node: cst.Arg) -> Iterator[cst.CSTNode]:
    if cst.Module([]).code_for_node(node.value).endswith("range_end"):
        yield node.with_changes(value=cst.SimpleString('b""'))


def drop_precondition(node: cst.Dict | cst.List | cst.Call) -> Iterator[cst.CSTNode]:
    """Lets a Kubernetes request also change an object that was modified or re-created since it was read."""
    code = cst.Module([]).code_for_node
    if not isinstance(node, cst.Call):
        for element in node.elements:
            first = element.key if isinstance(element, cst.DictElement) else element.value
            if re.match(r'"(uid|resourceVersion)"|\{"op": "test"', code(first)):
                yield node.with_changes(elements=[other for other in node.elements if other is not element])
    elif (
        re.search(r"(?i)\bdelete\w*$", code(node.func)) and node.args and "version" in code(node.args[-1].value).lower()
    ):
        yield node.with_changes(args=node.args[:-1])


def _describe(name: str, module: Path) -> str:
    """Returns the function, the old lines and the new lines. Unlike a mutant's number, these survive other edits."""
    lines = mutmut.get_diff_for_mutant(name, path=module).splitlines()[2:]
    old, new = (" ".join(line[1:].strip() for line in lines if line.startswith(sign)) for sign in "-+")
    function = re.split(r"\.x_|ǁ", name)[-1].partition("__mutmut")[0]
    return f"{function}: {new}" if re.search(r" (and|or) ", new) else f"{function}: {old} => {new}"


def _select(source: str, functions: list[str]) -> str:
    """Returns `source` with all other functions excluded, because generating their mutants takes seconds.

    mutmut skips decorated functions. The others therefore get a decorator, and a listed function's becomes a call.
    """
    lines, body = source.split("\n"), ast.parse(source).body
    for node in (child for top in body for child in (top.body if isinstance(top, ast.ClassDef) else [top])):
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        indent, decorators = " " * node.col_offset, [ast.unparse(found) for found in node.decorator_list]
        if node.name not in functions:
            lines[node.lineno - 1] = f"{indent}@(lambda function: function)\n{lines[node.lineno - 1]}"
        elif decorators in (["property"], ["cached_property"], ["contextmanager"]) and node.end_lineno:
            lines[node.decorator_list[0].lineno - 1] = ""
            lines[node.end_lineno - 1] += f"\n{indent}{node.name} = {decorators[0]}({node.name})"
    return "\n".join(lines)


def main() -> None:
    module, functions = Path(sys.argv[1]), sys.argv[2:]
    gc.freeze()
    if functions:
        module.write_text(_select(module.read_text(), functions))
    mutators.mutation_operators[:] = [
        (cst.BooleanOperation, "operator", drop_operand),
        ((cst.If, cst.IfExp, cst.CompIf), "operator", fix_condition),
        (cst.Comparison, "operator", drop_compared_field),
        (cst.Call, "operator", skip_check),
        (cst.Arg, "operator", ignore_range_end),
        ((cst.Dict, cst.List, cst.Call), "operator", drop_precondition),
    ]
    # With a pattern, mutmut's second run of the unchanged code omits the tests that call no guard.
    mutmut.cli(["run", "--max-children=1", "*"], standalone_mode=False)
    results = mutmut.SourceFileMutationData(path=module)
    results.load()
    codes = results.exit_code_by_key
    outcomes = [(_describe(name, module), mutmut.status_by_exit_code[code]) for name, code in codes.items()]
    Path("outcomes.json").write_text(json.dumps(outcomes))


if __name__ == "__main__":
    main()
