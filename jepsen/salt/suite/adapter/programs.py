"""Runs Saltern's programs, and turns the arguments of a Python call into a command line."""

import contextlib
import functools
import json
import os
import pathlib
import re
import subprocess
import time
from typing import NamedTuple

import pytest

from . import record

DIRECTORY = "/opt/saltern"
TIMEOUT_SECONDS = 120

# The options of Salt's minion that are also keys of Saltern's minion.
MINION_KEYS = """
    allow_undefined failhard file_roots grains jinja_env jinja_sls_env mine_functions nodegroups
    pillar_includes_override_sls pillar_merge_lists pillar_raise_on_missing pillar_roots
    pillar_source_merging_strategy pillarenv saltenv state_aggregate test
""".split()
# The options that tests read back or that functions obey, besides those with a dot in their name.
SALT_OPTIONS = ["cachedir", "cmd_blacklist_glob", "config_test", "state_max_parallel"]

# These functions return a command's output, even if the command fails.
OUTPUT_FUNCTIONS = ["cmd.run", "cmd.run_stderr", "cmd.run_stdout", "cmd.shell"]


def run(words, environment, recorded=True, stdin=""):
    """Runs one of Saltern's programs. A call that only the adapter needs is not `recorded`."""
    started = time.monotonic()
    process = subprocess.run(
        [f"{DIRECTORY}/{words[0]}", *words[1:]],
        env={**os.environ, **environment},
        input=stdin,
        capture_output=True,
        text=True,
        errors="replace",
        timeout=TIMEOUT_SECONDS,
    )
    if recorded:
        record.add_call(words, process.returncode, process.stdout, process.stderr, started)
    return process


@functools.cache
def built_in_functions():
    """Returns the names of the execution functions that Saltern has."""
    words = ["salt-call", "--local", "--out=json", "sys.list_functions"]
    return set(json.loads(run(words, {}, recorded=False).stdout)["local"])


def needs_stock_salt(function):
    """Returns whether a fixture is calling a function that Saltern lacks.

    Stock Salt then runs the function. It never runs a function that the test itself calls.
    """
    return record.current.phase != "call" and function not in built_in_functions()


def call_locally(opts, directory, function, args, kwargs):
    """Calls a function with `salt-call --local`, and returns its value or raises its error."""
    config = write_config(f"{directory}/minion.yaml", minion_settings(opts, f"{directory}/data"))
    words = ["salt-call", "--local", "--out=json", "--retcode-passthrough", "--", function]
    process = run(words + to_words(function, args, kwargs), {"SALTERN_MINION_CONFIG": config})
    if not process.stdout and not process.stderr:
        raise RuntimeError(f"salt-call printed nothing, and exited with {process.returncode}")
    value = json.loads(process.stdout)["local"] if process.stdout else process.stderr

    is_output = function in OUTPUT_FUNCTIONS and not re.match("Passed invalid|ERROR", str(value))
    if process.returncode != 0 and isinstance(value, str) and value and not is_output:
        raise function_error(value)
    return value


def function_error(message):
    """Returns an exception of all of Salt's usual classes, because a command line reports none."""
    import jinja2
    from salt import exceptions

    class FunctionError(
        exceptions.CommandExecutionError,
        exceptions.SaltInvocationError,
        exceptions.SaltRenderError,
        jinja2.TemplateRuntimeError,
    ):
        message = ""

    return FunctionError(message)


# --- Configuration ---


def minion_settings(opts, data_dir):
    """Translates the options of a test's minion into the settings of Saltern's minion."""
    settings = {key: opts[key] for key in MINION_KEYS if opts.get(key)}
    options = {key: value for key, value in opts.items() if "." in key or key in SALT_OPTIONS}
    # Salt's tests share a minion, and expect no run to make up for a reaction of an earlier one.
    settings["state_remember_reactions"] = False
    minion_id = opts.get("id") or "minion"
    return {"id": minion_id, "data_dir": str(data_dir), "salt_options": options, **settings}


def write_config(path, settings):
    pathlib.Path(path).write_text(json.dumps(settings, default=to_plain))
    return str(path)


# --- Arguments ---


class Parameter(NamedTuple):
    # The name, with the asterisks of `*args` and `**kwargs`.
    name: str
    # Whether the command line passes the argument on as it is. Otherwise it parses it as YAML.
    takes_text: bool


@functools.cache
def catalog():
    """Returns the parameters of each built-in function, from the source of Saltern's catalog."""
    source = "".join(path.read_text() for path in pathlib.Path("/opt/catalog").glob("*.rs"))
    constants = dict(re.findall(r"const (\w+): &\[Parameter\] =\s*(.*?);\n", source, re.S))
    rows = re.findall(r'name: "(\w+\.\w+)",.*?parameters:\s*(.*?),\s*runner:', source, re.S)
    return {name: parse_parameters(constants.get(text, text)) for name, text in rows}


def parse_parameters(source):
    """Parses a use of the macro `parameters!`, or an array of `text(…)` and `value(…)`."""
    if not source.startswith("parameters!"):
        items = re.findall(r'\b(text|value)\("(\w+)"\)(\.rest|\.keywords)?', source)
        prefixes = {"": "", ".rest": "*", ".keywords": "**"}
        return [Parameter(prefixes[form] + name, kind == "text") for kind, name, form in items]

    signature = re.sub(r"\\\n\s*", "", source[source.index('"') + 1 : source.rindex('"')])
    parameters = []
    for item in re.findall(r"(?:'[^']*'|[^,'])+", signature):
        # What limited callers may pass, as in `name @text stock:word`, does not matter here.
        item = re.sub(r"\s+@\w+(\s+stock:\w+)?\s*$", "", item)
        declaration, _, default = item.strip().partition("=")
        name, _, annotation = declaration.partition(":")
        is_typed = annotation or name.startswith("**") or re.match(r"True|False|[-\d]", default)
        parameters.append(Parameter(name, not is_typed))
    return parameters


def to_words(function, args, kwargs):
    """Returns the words of a command line that give `function` these arguments."""
    parameters = catalog().get(function, [])
    rest = next((one for one in parameters if re.match(r"\*\w", one.name)), None)
    singles = [one for one in parameters if not one.name.startswith("*")]
    if rest:
        singles = parameters[: parameters.index(rest)]

    # No word stands for None in a text parameter. Such an argument is left out, and the arguments
    # after it are passed by name.
    words = []
    named = {}
    for position, value in enumerate(args):
        if position >= len(singles):
            words.append(to_word(value, rest is not None and rest.takes_text))
        elif not rest and (named or (singles[position].takes_text and value is None)):
            named[singles[position].name] = value
        else:
            words.append(to_word(value, singles[position].takes_text))

    takes_text = dict(parameters)
    for name, value in {**named, **kwargs}.items():
        is_text = takes_text.get(name, takes_text.get("**kwargs", False))
        if value is not None or not is_text or (function, name) == ("state.single", "name"):
            words.append(f"{name}={to_word(value, is_text)}")
    return words


def to_word(value, takes_text):
    if isinstance(value, (os.PathLike, bytes)):
        value = to_plain(value)
    if takes_text and isinstance(value, (str, int, float, type(None))):
        return str(value)

    is_simple = isinstance(value, str) and re.fullmatch(r"[A-Za-z/][\w./:@,-]*", value)
    if is_simple and value.lower() not in ("true", "false", "null", "none"):
        return value
    return json.dumps(value, default=to_plain, ensure_ascii=False)


def to_plain(value):
    """Converts an object into a value that JSON has. Skips the test if that is not possible."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, (set, frozenset)):
        return sorted(value)
    if isinstance(value, bytes):
        with contextlib.suppress(UnicodeDecodeError):
            return value.decode()
    if hasattr(value, "items"):
        return dict(value.items())
    if type(value).__name__ == "ImmutableList":
        return list(value)
    pytest.skip(f"no command line can carry a value of the type {type(value).__name__}")
