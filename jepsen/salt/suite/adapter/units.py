"""Points unit tests at Saltern, if they render Jinja or work on real files."""

import inspect
import json
import pathlib
import re
import subprocess
import tempfile
import types

import pytest

from . import programs

pytest_plugins = ["adapter.definitions"]

# The tests of schedules and beacons, which definitions.py adapts.
DEFINITION_TESTS = r"(?<=unit/)(beacons/test_\w+|(modules|states)/test_(schedule|beacons?)\b)"

# --- Jinja ---


def render(text, context, opts):
    """Renders a template with `file.managed`, and returns the content of the file."""
    context = {
        key: value for key, value in context.items() if key not in ("opts", "salt", "saltenv")
    }
    if not survives_json(context):
        pytest.skip("the template is given Python objects")

    # The test passes plain dictionaries, whereas the context of a state holds ordered ones.
    for name, value in context.items():
        if isinstance(value, dict):
            text = f"{{% set {name} = {name} | tojson | load_json %}}{text}"

    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "template").write_text(text)
        output = pathlib.Path(directory, "output")
        roots = [root for roots in opts.get("file_roots", {}).values() for root in roots]
        file_roots = {"base": [directory, *roots]}
        opts = {**opts, "file_roots": file_roots, "pillar_roots": None, "saltenv": None}

        arguments = {"source": "salt://template", "template": "jinja", "context": context}
        result = apply_state(opts, directory, "file.managed", name=output, **arguments)
        if not result["result"]:
            raise programs.function_error(result["comment"])
        return output.read_bytes().decode()


def survives_json(value):
    try:
        return json.loads(json.dumps(value)) == value
    except (TypeError, ValueError):
        return False


class Environment:
    """The replacement for Jinja's class of the same name."""

    def __init__(self, loader=None, **_):
        # Tests register Salt's filters here. Saltern has to have them built in.
        self.filters = {}
        self.globals = {}
        self.tests = {}
        self._files = getattr(loader, "mapping", {})

    def from_string(self, text):
        directory = tempfile.mkdtemp()
        for name, content in self._files.items():
            pathlib.Path(directory, name).write_text(content)

        opts = {"file_roots": {"base": [directory]}}
        return types.SimpleNamespace(render=lambda **context: render(text, context, opts))

    def get_template(self, name):
        pytest.skip("the test inspects the Python object of a template")


@pytest.fixture(autouse=True)
def saltern_jinja(request, monkeypatch):
    if not re.search("utils/(jinja|templates|test_jinja)", request.node.nodeid):
        return

    def render_jinja_tmpl(text, context, tmplpath=None):
        return render(text, context, context.get("opts") or {})

    monkeypatch.setattr(request.module, "Environment", Environment, raising=False)
    monkeypatch.setattr(request.module, "render_jinja_tmpl", render_jinja_tmpl, raising=False)


# --- Execution functions and states ---


def apply_state(opts, directory, function, /, **arguments):
    """Applies one state and returns its result."""
    value = programs.call_locally(opts, directory, "state.single", [function], arguments)
    if isinstance(value, list):
        return {"name": "", "result": False, "comment": "\n".join(value), "changes": {}}

    (result,) = value.values()
    return {key: result[key] for key in ("name", "result", "comment", "changes")}


def replace_state(monkeypatch, directory, module, function):
    """Replaces the Python function of the state `function` in Salt's `module`."""
    name = function.partition(".")[2]
    signature = inspect.signature(getattr(module, name))

    def replacement(*args, **kwargs):
        arguments = signature.bind(*args, **kwargs).arguments
        arguments.update(arguments.pop("kwargs", {}))
        arguments["test"] = bool(getattr(module, "__opts__", {}).get("test"))
        return apply_state({}, directory, function, **arguments)

    monkeypatch.setattr(module, name, replacement)


def replace_file_functions(monkeypatch, directory):
    import salt.modules.file

    def replacement(function):
        return lambda *args, **kwargs: programs.call_locally({}, directory, function, args, kwargs)

    def set_line(lines, content=None, **kwargs):
        """Edits a list of lines with `file.line`, in place of the helper of that function."""
        path = pathlib.Path(directory, "lines")
        path.write_text("".join(line.removesuffix("\n") + "\n" for line in lines))
        result = apply_state({}, directory, "file.line", name=path, content=content, **kwargs)
        if not result["result"]:
            raise programs.function_error(result["comment"])
        return path.read_text().splitlines(keepends=any(line.endswith("\n") for line in lines))

    monkeypatch.setattr(salt.modules.file, "_set_line", set_line)
    # The functions that Saltern lacks are replaced too, so that stock Salt runs no part of a test.
    for name, value in list(vars(salt.modules.file).items()):
        if inspect.isfunction(value) and not name.startswith("_"):
            monkeypatch.setattr(salt.modules.file, name, replacement(f"file.{name.rstrip('_')}"))


def use_real_crontab(monkeypatch, test_class):
    """Makes the tests of `cron` use root's crontab instead of a string in memory."""

    def crontab(argument, stdin=""):
        process = subprocess.run(["crontab", argument], input=stdin, capture_output=True, text=True)
        return process.stdout.rstrip("\n")

    def set_crontab(_, text):
        return crontab("-", text.rstrip("\n") + "\n") if text else crontab("-r")

    monkeypatch.setattr(test_class, "get_crontab", lambda *_: crontab("-l"))
    monkeypatch.setattr(test_class, "set_crontab", set_crontab)


@pytest.fixture(autouse=True)
def saltern_functions(request, monkeypatch):
    test = request.node.nodeid
    if not re.search("unit/(states|modules)/", test) or re.search(DEFINITION_TESTS, test):
        return
    if re.search('mock_open|os.path.(isfile|exists)"|fopen"', inspect.getsource(request.function)):
        pytest.skip("the test replaces the file system")

    from salt.states import cron, file, ini_manage

    directory = tempfile.mkdtemp()
    if "unit/modules/" in test:
        replace_file_functions(monkeypatch, directory)
    if hasattr(request.cls, "get_crontab"):
        use_real_crontab(monkeypatch, request.cls)
        replace_state(monkeypatch, directory, cron, "cron.present")
        replace_state(monkeypatch, directory, cron, "cron.absent")
    replace_state(monkeypatch, directory, file, "file.keyvalue")
    for name in ("options_present", "options_absent", "sections_present", "sections_absent"):
        replace_state(monkeypatch, directory, ini_manage, f"ini.{name}")
