"""Runs Saltern's programs, and turns the arguments of a Python call into a command line."""

import contextlib
import functools
import json
import os
import pathlib
import re
import subprocess
import time

import pytest

from . import record

DIRECTORY = "/opt/saltern"
TIMEOUT_SECONDS = 240
LOGGED_CHARS_MAX = 3000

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

# The position of the shell command among each function's arguments. The command is the only word
# that is not parsed as YAML.
COMMAND_POSITIONS = {
    **dict.fromkeys([*OUTPUT_FUNCTIONS, "cmd.retcode", "cmd.run_all", "cmd.run_bg"], 0),
    **dict.fromkeys(["cmd.has_exec", "cmd.which"], 0),
    **dict.fromkeys(["cmd.exec_code", "cmd.exec_code_all", "cron.rm_job", "cron.rm_special"], 1),
    "cron.set_special": 2,
    "cron.set_job": 6,
}

# The plain words that YAML does not read as strings.
YAML_WORDS = ["true", "false", "yes", "no", "on", "off", "null", "none"]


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


def quietly(words, environment=None):
    """Runs a program that only the adapter needs, and logs its output if it fails."""
    process = run([str(word) for word in words], environment or {}, recorded=False)
    if process.returncode != 0:
        # The report of `saltern migrate import` ends with the keys that it has left out.
        output = (process.stdout + process.stderr)[-LOGGED_CHARS_MAX:]
        log(f"{process.args} exited with {process.returncode}: {output}")
    return process


def log(text):
    """Adds a message to the log of the daemons."""
    with open(os.environ["DAEMON_LOG"], "a") as file:
        print(f"adapter: {text}", file=file)


def forget_owed_reactions(data_dir):
    """Keeps the next test from making up for a reaction that an earlier one has left undone."""
    pathlib.Path(data_dir, "states.owed").unlink(missing_ok=True)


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
    minion_id = opts.get("id") or "minion"
    return {"id": minion_id, "data_dir": str(data_dir), "salt_options": options, **settings}


def write_config(path, settings):
    pathlib.Path(path).write_text(json.dumps(settings, default=to_plain))
    return str(path)


# --- Arguments ---


def to_words(function, args, kwargs):
    """Returns the words of a command line that give `function` these arguments."""
    position = COMMAND_POSITIONS.get(function)
    words = [to_word(value, index == position) for index, value in enumerate(args)]
    for name, value in kwargs.items():
        is_command = position is not None and name in ("cmd", "code")
        words.append(f"{name}={to_word(value, is_command)}")
    return words


def to_word(value, is_command):
    """Returns a word that Salt's command line reads as `value`."""
    if isinstance(value, (os.PathLike, bytes)):
        value = to_plain(value)

    is_simple = isinstance(value, str) and re.fullmatch(r"[A-Za-z/][\w./:@,-]*(?<!:)", value)
    if (is_simple and value.lower() not in YAML_WORDS) or (is_command and isinstance(value, str)):
        return value

    # Escape `#`, because Salt leaves a quoted string with `#` unparsed. Also escape the characters
    # that JSON allows but YAML 1.1 rejects or reads as line breaks.
    word = json.dumps(value, default=to_plain, ensure_ascii=False)
    return re.sub("[#\x7f-\x9f\u2028\u2029]", lambda found: f"\\u{ord(found[0]):04x}", word)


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
