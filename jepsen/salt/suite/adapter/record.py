"""Writes one line of JSON for each test, to the file that `--record` names."""

import dataclasses
import json
import os
import time

import pytest

# The most characters that are kept of a message or of a program's output.
TEXT_CHARS_MAX = 6000


@dataclasses.dataclass
class Record:
    """What has happened so far in the running test."""

    # "setup", "call" or "teardown". pytest runs the test itself in the phase "call".
    phase: str = "setup"
    # The programs that were run.
    calls: list = dataclasses.field(default_factory=list)
    # The failed assertions and the exceptions.
    failures: list = dataclasses.field(default_factory=list)
    # The reason for which the test skipped itself.
    skipped: str | None = None
    seconds: float = 0


current = Record()


def add_call(words, exit_code, stdout, stderr, started):
    """Records a run of a program. `started` is a value of `time.monotonic`."""
    current.calls.append(
        {
            "phase": current.phase,
            "words": [str(word)[:TEXT_CHARS_MAX] for word in words],
            "exit_code": exit_code,
            "output": (str(stdout) + str(stderr))[:TEXT_CHARS_MAX],
            "panicked": "panicked at" in str(stdout) + str(stderr),
            "seconds": round(time.monotonic() - started, 2),
        }
    )


def add_failure(line, error_class, message):
    """Records a failure at a line of the test's file. The line is 0 if it is unknown."""
    failure = {"line": line, "error": error_class.__name__, "message": message[:TEXT_CHARS_MAX]}
    current.failures.append(failure)


def pytest_addoption(parser):
    parser.addoption("--record", help="the file to which results are appended")
    parser.addoption("--record-collected", help="the file for the ids of the collected tests")


def pytest_collection_finish(session):
    if path := session.config.getoption("--record-collected"):
        with open(path, "w") as file:
            file.writelines(f"{item.nodeid.removeprefix('tests/')}\n" for item in session.items)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call():
    current.phase = "call"


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown():
    current.phase = "teardown"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    global current
    report = (yield).get_result()
    current.seconds += report.duration

    if report.when == "teardown":
        # A failed teardown does not count, because it also ends fixtures that other tests share.
        result = {"test": item.nodeid.removeprefix("tests/"), **dataclasses.asdict(current)}
        with open(item.config.getoption("--record"), "a") as file:
            print(json.dumps(result), file=file)
        current = Record()
    elif report.failed:
        crash = getattr(report.longrepr, "reprcrash", None)
        message = crash.message if crash else str(report.longrepr)
        add_failure(failed_line(item, call), call.excinfo.type if call.excinfo else Exception, message)
    elif report.skipped:
        current.skipped = str(report.longrepr)


def failed_line(item, call):
    """Returns the last line of the test's file that the exception passed through, or 0."""
    entries = call.excinfo.traceback if call.excinfo else []
    lines = [entry.lineno + 1 for entry in entries if os.fspath(entry.path) == str(item.path)]
    return lines[-1] if lines else 0
