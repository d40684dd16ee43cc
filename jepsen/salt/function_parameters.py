"""Prints the parameters of stock Salt's functions that may name another function.

Run it with the Python of a Salt. The output is a JSON list of [DIRECTORY, FUNCTION, PARAMETER,
POSITION], for jepsen/tests/stock/wrapping_functions.rs. A parameter counts if it has a name such as
`fun`, or if the function looks it up in `__salt__`.
"""

import ast
import importlib.util
import json
import re
import sys
from pathlib import Path

FUNCTION_PARAMETER = re.compile(r"(.*_)?(fun|func|functions?)")


def looked_up_names(function):
    """Returns each NAME for which the definition `function` contains `__salt__[NAME]`."""
    lookups = (node for node in ast.walk(function) if isinstance(node, ast.Subscript))
    return {ast.unparse(node.slice) for node in lookups if ast.unparse(node.value) == "__salt__"}


def rows_of(file):
    """Yields the rows for the public functions in the source `file`."""
    module = "salt" if file.stem == "saltmod" else file.stem
    for function in ast.parse(file.read_bytes()).body:
        if not isinstance(function, ast.FunctionDef) or function.name.startswith("_"):
            continue

        # A function such as `test.try` is defined with an underscore at its end.
        name = f"{module}.{function.name.rstrip('_')}"
        looked_up = looked_up_names(function)
        for position, parameter in enumerate(function.args.args):
            if FUNCTION_PARAMETER.fullmatch(parameter.arg) or parameter.arg in looked_up:
                yield [file.parent.name, name, parameter.arg, position]


salt = Path(importlib.util.find_spec("salt").origin).parent
files = [file for kind in ("modules", "runners", "states") for file in salt.glob(f"{kind}/*.py")]
json.dump([row for file in sorted(files) for row in rows_of(file)], sys.stdout)
