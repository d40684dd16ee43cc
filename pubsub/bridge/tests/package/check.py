"""check.py compare [PYTHON] | inventory | differences

Checks Saltern's package `salt`. Run it with the Python that `jepsen/salt/setup` prints.

compare      runs `cases.py` with stock Salt, and with our package on PYTHON or the same Python
inventory    checks that every helper has a case, and that the reference page lists them all
differences  runs `differences.py` with our package

The variable SEED selects other random cases.
"""

import ast
import copy
import importlib
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
import types
from collections import Counter
from pathlib import Path

import server
from cases import CASES

HERE = Path(__file__).resolve().parent
LIBRARY = HERE.parents[1] / "python"
PAGE = HERE.parents[3] / "ops/docs/reference/python-package.md"
# The modules that need a master or a minion, and are tested with a real one.
TESTED_ELSEWHERE = {"client", "config", "runner", "wheel"}


def compare(python=sys.executable):
    """Returns a description of the first few differing cases of each helper."""
    with server.running():
        ours = results_of_package(python)
        stock = run_cases()
    assert len(ours) == len(stock)

    counts = Counter()
    problems = []
    for (name, arguments, keywords), expected, found in zip(CASES, stock, ours):
        counts[name] += expected != found
        if expected != found and counts[name] <= 3:
            problems.append(f"{name} {arguments} {keywords}\n  Salt: {expected}\n  ours: {found}")
    print(f"{len(CASES)} cases of {len(counts)} helpers; differing: {dict(+counts)}")
    return problems


def results_of_package(python):
    """Runs `answer` in a process of its own, and serves its calls of built-in functions.

    Salt's execution functions stand in for the built-in ones, which other tests compare with them.
    """
    from salt.grains import core
    from salt.modules import cmdmod, file, network

    core.__opts__ = {}
    grains = {**core.os_data(), **core.hostname(), "role": "web"}
    modules = {"cmd": cmdmod, "file": file, "network": network}
    helpers = vars(importlib.import_module("salt.utils.network"))
    network.__utils__ = {"network." + name: helper for name, helper in helpers.items()}

    command = [python, HERE / "check.py", "answer", repr(grains)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        for message in map(json.loads, process.stdout):
            if "results" in message:
                return message["results"]
            module, name = message["function"].split(".")
            result = getattr(modules[module], name)(*message["arguments"], **message["keywords"])
            print(json.dumps(result), file=process.stdin, flush=True)
    sys.exit("the process with our package has failed")


def answer(grains):
    """Prints the results of our package, after its calls of built-in functions."""

    def ask(function, *arguments, **keywords):
        call = {"function": function, "arguments": arguments, "keywords": keywords}
        print(json.dumps(call), flush=True)
        return json.loads(input())

    use_package(ask=ask, opts={"grains": ast.literal_eval(grains)})
    print(json.dumps({"results": run_cases()}))


def use_package(**provider):
    """Makes `import salt` find our package, whose provider has these attributes."""
    assert "salt" not in sys.modules
    # A new file among the sources would make Cargo compile every program again.
    sys.dont_write_bytecode = True
    sys.path.insert(0, str(LIBRARY))
    from saltern_bridge import imports, runtime

    imports.install()
    runtime.provider = types.SimpleNamespace(**provider)


def run_cases():
    """Returns the outcome of each case as text. The cases share a new working directory."""
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        results = [run_case(*copy.deepcopy(case)) for case in CASES]
        os.chdir("/")
    return results


def run_case(name, arguments, keywords):
    """Returns the result of a case, and its arguments afterwards. A scenario must not raise."""
    module, _, attribute = name.rpartition(".")
    helper = getattr(importlib.import_module("salt." + module), attribute)
    if callable(arguments):
        return show(arguments(helper))

    try:
        return show([helper(*arguments, **keywords), arguments])
    except Exception as error:
        # Only the texts of the main exceptions are meant for users, and have to agree.
        is_for_users = type(error).__module__ == "salt.exceptions"
        return f"raises {type(error).__name__} {error if is_for_users else ''}"


def show(value):
    """Returns a text with the types and the order of `value`, the same in every Python."""
    if isinstance(value, Exception):
        content = show([str(value), sorted(vars(value).items())])
    elif isinstance(value, dict):
        content = ", ".join(f"{show(key)}: {show(item)}" for key, item in value.items())
    elif isinstance(value, set):
        content = ", ".join(sorted(map(show, value)))
    elif isinstance(value, (list, tuple, types.GeneratorType)):
        content = ", ".join(map(show, value))
    else:
        return ascii(value)
    return f"{type(value).__name__}({content})"


def inventory():
    """Returns the helpers that lack a case, and the mistakes in the reference page."""
    defined = set(defined_names())
    tested = {name for name, _, _ in CASES}
    rows = re.findall(r"^\| `salt\.([\w.]+)` \|(.*)\|$", PAGE.read_text("utf-8"), re.MULTILINE)
    listed = {f"{module}.{name}" for module, cell in rows for name in re.findall(r"`(\w+)`", cell)}

    public = {name for name in defined if not name.rpartition(".")[2].startswith("_")}
    return (
        [f"{name} has no case" for name in sorted((public | listed) - tested)]
        + [f"{name} is missing from {PAGE.name}" for name in sorted(tested - listed)]
        + [f"{name} is in {PAGE.name}, but does not exist" for name in sorted(listed - defined)]
    )


def defined_names():
    """Yields the names that the package defines, such as `utils.files.fopen`."""
    package = LIBRARY / "standalone/salt"
    for path in package.rglob("*.py"):
        parts = path.relative_to(package).with_suffix("").parts
        module = ".".join(part for part in parts if part != "__init__")
        if parts[0] in TESTED_ELSEWHERE or module == "_saltern":
            continue

        for node in ast.parse(path.read_bytes()).body:
            if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
                yield f"{module}.{node.name}"
            elif isinstance(node, ast.Assign):
                yield from (f"{module}.{target.id}" for target in node.targets)


def differences():
    """Returns the failures of the tests in `differences.py`."""
    import unittest

    use_package(opts={})
    result = unittest.TestResult()
    with server.running():
        unittest.defaultTestLoader.loadTestsFromName("differences").run(result)
    assert result.testsRun
    return [text for _, text in result.errors + result.failures]


if __name__ == "__main__":
    COMMANDS = {command.__name__: command for command in (compare, answer, inventory, differences)}
    if len(sys.argv) < 2 or sys.argv[1] not in COMMANDS:
        sys.exit(__doc__)

    logging.disable(logging.CRITICAL)
    logging.captureWarnings(True)
    sys.exit("\n".join(COMMANDS[sys.argv[1]](*sys.argv[2:]) or ()) or None)
