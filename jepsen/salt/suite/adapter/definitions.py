"""Points the unit tests of schedules and beacons at a minion that runs without masters.

These tests describe the minion's schedules and beacons with mocks. Each call gets a new minion
whose configuration has the same ones.
"""

import contextlib
import importlib
import inspect
import json
import os
import pathlib
import re
import subprocess
import tempfile
import time

import pytest
import yaml

from . import programs, record, units

POLL_SECONDS = 0.1


class Minion:
    """A minion with these settings, in a new directory."""

    def __init__(self, **settings):
        directory = pathlib.Path(tempfile.mkdtemp())
        defaults = programs.minion_settings({}, directory / "data")
        settings = {**defaults, "file_client": "local", **settings}
        config = programs.write_config(directory / "minion.yaml", settings)
        self._environment = {"SALTERN_MINION_CONFIG": config}
        self._log = directory / "log"
        self._events_read = 0

    @contextlib.contextmanager
    def running(self):
        """Runs the agent. If it refuses its configuration, `call` returns the same error."""
        with open(self._log, "w") as log:
            process = subprocess.Popen(
                [f"{programs.DIRECTORY}/saltern-minion"],
                env={**os.environ, **self._environment},
                stdout=log,
                stderr=log,
            )

        def has_started():
            status = self.call("beacons.status", recorded=False)
            return isinstance(status, dict) or process.poll() is not None

        try:
            wait_until(has_started)
            yield self
        finally:
            process.terminate()
            process.wait()

    def call(self, function, args=(), kwargs=None, recorded=True):
        """Calls a function, and returns its value or the text of its error."""
        words = ["salt-call", "--local", "--out=json", "--retcode-passthrough", "--", function]
        words += programs.to_words(function, args, kwargs or {})
        process = programs.run(words, self._environment, recorded)
        return json.loads(process.stdout)["local"] if process.stdout else process.stderr

    def check_beacon(self, name):
        """Waits for a whole check of the beacon, and returns the data of its new events."""
        started = time.monotonic()
        checks = set()

        def has_checked():
            status = self.call("beacons.status", recorded=False)
            if isinstance(status, str):
                raise RuntimeError(status)

            # The first check that ends from now on may have begun before this call.
            checks.add(status[name].get("last_check"))
            return len(checks) >= 3

        wait_until(has_checked)
        lines = re.findall(r"event tag=.*", self._log.read_text())[self._events_read :]
        self._events_read += len(lines)
        record.add_call(["saltern-minion"], 0, "\n".join(lines), "", started)
        return [json.loads(line.partition(" data=")[2]) for line in lines]


def wait_until(condition):
    """Waits until `condition` holds. The timeout of the test bounds the wait."""
    while not condition():
        time.sleep(POLL_SECONDS)


def public_functions(module):
    functions = inspect.getmembers(module, inspect.isfunction)
    own = [name for name, value in functions if value.__module__ == module.__name__]
    return [name for name in own if not name.startswith("_")]


# --- Execution functions ---


def mocked_schedule():
    """Returns the jobs that Salt's functions would find, given the mocks that are in place."""
    from salt.modules import schedule
    from salt.utils.event import SaltEvent

    if hasattr(schedule.list_, "return_value"):
        return schedule.list_.return_value
    return getattr(SaltEvent.get_event, "return_value", {}).get("schedule", {})


def mocked_saved_schedule():
    """Returns the jobs in the mock of the file to which Salt saves them, or None without a mock."""
    from salt.utils import files

    if not hasattr(files.fopen, "read_data"):
        return None
    return (yaml.safe_load(files.fopen.read_data["*"]) or {}).get("schedule", {})


def call_schedule_function(function, args, kwargs):
    jobs = mocked_schedule()
    saved = mocked_saved_schedule() if function == "schedule.list" else None
    saved = jobs if saved is None else saved

    # YAML writes a set as a mapping without values.
    kwargs = {
        name: dict.fromkeys(value) if isinstance(value, set) else value
        for name, value in kwargs.items()
    }
    with Minion(schedule=saved).running() as minion:
        for name in jobs.keys() - saved.keys():
            minion.call("schedule.add", [], {**jobs[name], "persist": False}, recorded=False)
        return minion.call(function, args, kwargs)


def call_beacons_function(function, args, kwargs):
    from salt.modules import beacons

    with Minion(beacons=beacons.__opts__.get("beacons", {})).running() as minion:
        return minion.call(function, args, kwargs)


def replace_functions(monkeypatch, module, call):
    """Replaces all functions of an execution module, so that stock Salt runs no part of a test."""

    def replacement(function):
        return lambda *args, **kwargs: call(function, args, kwargs)

    prefix = module.__name__.rpartition(".")[2]
    for name in public_functions(module):
        monkeypatch.setattr(module, name, replacement(f"{prefix}.{name.rstrip('_')}"))


# --- Beacons ---


def replace_beacon(request, monkeypatch, stack, name, module):
    """Replaces the functions `validate` and `beacon` of a beacon's module."""
    minions = []

    def validate(config):
        result = Minion().call("beacons.add", [name, config], {"test": True})
        if result["result"]:
            return True, "Valid beacon configuration"
        # As in Salt, the lines after the first one have the reason.
        return False, result["comment"].partition("\n")[2]

    def beacon(config):
        # Otherwise such a test could pass by chance, with the real values of the host.
        if "patch" in inspect.getsource(request.function):
            raise NotImplementedError("the test's mocks do not reach the beacon")

        if not minions:
            # At the level `info`, the log would shorten long events.
            minion = Minion(beacons={name: config}, log_level="debug")
            minions.append(stack.enter_context(minion.running()))
        return minions[0].check_beacon(name)

    monkeypatch.setattr(module, "validate", validate)
    monkeypatch.setattr(module, "beacon", beacon)


# --- Hooks ---


def pytest_collection_modifyitems(items):
    # These files skip their tests without a Python library, which Saltern does not need.
    for item in items:
        if re.search("unit/beacons/test_(inotify|cert_info)", item.nodeid):
            item.parent.own_markers.clear()


@pytest.fixture(autouse=True)
def saltern_definitions(request, monkeypatch):
    found = re.search(units.DEFINITION_TESTS, request.node.nodeid)
    with contextlib.ExitStack() as stack:
        if found:
            replace_module(request, monkeypatch, stack, *found[0].split("/test_"))
        yield


def replace_module(request, monkeypatch, stack, kind, name):
    module = importlib.import_module(f"salt.{kind}.{name}")
    if kind == "beacons":
        replace_beacon(request, monkeypatch, stack, name.removesuffix("_beacon"), module)
    elif kind == "states":
        for function in public_functions(module):
            units.replace_state(monkeypatch, tempfile.mkdtemp(), module, f"{name}.{function}")
    elif name == "schedule":
        replace_functions(monkeypatch, module, call_schedule_function)
    else:
        replace_functions(monkeypatch, module, call_beacons_function)
