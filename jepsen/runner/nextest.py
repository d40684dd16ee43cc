"""Lists and runs tests with cargo-nextest, and reads each result as it arrives."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import process
from records import FAILED, PASSED, SKIPPED, Result

# The line that `saltern_skip::skip` prints before it fails a test.
SKIP_MARK = re.compile(r"^saltern-skip: (.+)$", re.MULTILINE)


class NextestError(Exception):
    """nextest itself has failed, for example because the tests do not compile."""


@dataclass(frozen=True)
class Test:
    """A test, with the ways in which nextest refers to it."""

    # The filter that selects only this test.
    filter: str
    # The name in the events of a run.
    event_name: str


@dataclass(frozen=True)
class Build:
    """Compiled test binaries. Running them needs no lock on the target directory."""

    # The file in which nextest has described the binaries.
    metadata: Path
    # The tests by their names, such as `real jobs::batch::a_batch_completes`. The first word is
    # the binary of an integration test, or the crate of any other test.
    tests: dict[str, Test]

    @staticmethod
    def compile(cargo_options: Sequence[str], metadata: Path) -> "Build":
        """Builds the tests that the options select, and lists them. Raises `NextestError`."""
        as_json = ("cargo", "nextest", "list", "--message-format", "json")
        metadata.write_text(output_of([*as_json, "--list-type", "binaries-only", *cargo_options]))
        listing = output_of([*as_json, "--ignore-default-filter", "--binaries-metadata", metadata])

        tests = {}
        for binary_id, suite in json.loads(listing)["rust-suites"].items():
            package = suite["package-name"]
            binary = suite["binary-name"]
            for path in suite["testcases"]:
                name = f"{binary if suite['kind'] == 'test' else package} {path}"
                if name in tests:
                    raise NextestError(f"two tests are named `{name}`; rename one of them")

                selection = f"binary_id(={binary_id}) & test(={path})"
                tests[name] = Test(selection, f"{package}::{binary}${path}")

        return Build(metadata, tests)

    def run(
        self, names: Sequence[str], threads: int, log: Path, report: Callable[[Result, str], None]
    ) -> None:
        """Runs the named tests, and calls `report` with the result and the output of each.

        nextest's own report is appended to `log`. If nextest fails, some tests get no result.
        """
        arguments = ["cargo", "nextest", "run", "--binaries-metadata", str(self.metadata)]
        arguments += ["--ignore-default-filter", "--no-fail-fast", "--test-threads", str(threads)]
        arguments += ["--message-format", "libtest-json-plus", "--message-format-version", "0.1"]
        for name in names:
            arguments += ["-E", self.tests[name].filter]

        by_event_name = {self.tests[name].event_name: name for name in names}
        environment = {**os.environ, "NEXTEST_EXPERIMENTAL_LIBTEST_JSON": "1"}
        options = {"env": environment, "stdout": subprocess.PIPE, "text": True, "errors": "replace"}
        with log.open("a") as file, process.running(arguments, stderr=file, **options) as nextest:
            for line in nextest.stdout:
                event = json.loads(line)
                if event["type"] == "test" and event["event"] in ("ok", "failed"):
                    report(result_of(by_event_name[event["name"]], event), output_in(event))


def result_of(name: str, event: dict) -> Result:
    """Returns the result of the test `name`, given the event with which it has ended."""
    seconds = event.get("exec_time", 0)
    if event["event"] == "ok":
        return Result(name, PASSED, seconds)
    if mark := SKIP_MARK.search(output_in(event)):
        return Result(name, SKIPPED, seconds, mark[1])
    return Result(name, FAILED, seconds)


def output_in(event: dict) -> str:
    """Returns what a failed test has printed, or the reason why nextest has ended it."""
    return event.get("stdout", "") + event.get("reason", "")


def output_of(arguments: Sequence[str | Path]) -> str:
    """Returns the standard output of a program. Raises `NextestError` if it fails."""
    with process.running(arguments, stdout=subprocess.PIPE, text=True) as program:
        output = program.stdout.read()
    if program.returncode != 0:
        raise NextestError("the tests cannot be built or listed")
    return output
