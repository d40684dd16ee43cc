"""Runs the commands and the tests of one stage, and prints and records their results."""

import contextlib
import dataclasses
import os
import subprocess
import tempfile
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor

import process
from nextest import Build, NextestError
from records import FAILED, PASSED, SKIPPED, Record, Result
from stages import Command, Stage

# The exit code with which the project's scripts say that the machine lacks something.
UNAVAILABLE = 69

# A test that passes in fewer seconds is only counted.
NOTEWORTHY_SECONDS = 2


class StageRun:
    """Runs the part of a stage that has no result in its record."""

    def __init__(self, stage: Stage, build: Build, record: Record):
        self.stage = stage
        self.build = build
        self.record = record
        # The time at which the stage would have started, had it never been interrupted.
        self.start = time.monotonic() - record.seconds

    def run(self) -> None:
        """Runs the commands and the tests. One that fails does not stop the others.

        Raises `NextestError` if nextest itself fails.
        """
        remaining = self.record.remaining()
        commands = [command for command in self.stage.commands if command.name in remaining]

        with contextlib.ExitStack() as background:
            for command in commands:
                if command.in_background:
                    background.enter_context(self.in_background(command))

            for command in commands:
                if not command.in_background:
                    start = time.monotonic()
                    exit_code = process.run(command.arguments)
                    self.report_command(command, exit_code, time.monotonic() - start, "")

            if tests := [name for name in remaining if name in self.build.tests]:
                self.run_tests(tests)

    @contextlib.contextmanager
    def in_background(self, command: Command):
        """Runs the command during a `with` block, and reports its result after that block."""
        start = time.monotonic()
        arguments = ("nice", "-n", "19", *command.arguments)
        with tempfile.TemporaryFile("w+", errors="replace") as output, ThreadPoolExecutor() as pool:
            with process.running(arguments, stdout=output, stderr=output) as program:
                seconds = pool.submit(seconds_until_exit, program, start)
                yield

            output.seek(0)
            self.report_command(command, program.returncode, seconds.result(), output.read())

    def run_tests(self, tests: list[str]) -> None:
        # Tests of real processes often wait, but a simulation uses every core.
        cores = len(os.sched_getaffinity(0))
        threads = 2 if self.stage.is_optimised else 2 * cores

        log = self.record.path.with_suffix(".log")
        if len(tests) == sum(name in self.build.tests for name in self.record.plan):
            log.unlink(missing_ok=True)

        self.build.run(tests, threads, log, self.report)
        if self.record.outcome() == FAILED:
            print(f"The complete output of failed tests is in {log}.")
        if any(name not in self.record.results for name in tests):
            raise NextestError(f"nextest has ended before its tests; see {log}")

    def report_command(self, command: Command, exit_code: int, seconds: float, output: str) -> None:
        if exit_code == UNAVAILABLE and command.unavailable:
            self.report(Result(command.name, SKIPPED, seconds, command.unavailable), output)
        else:
            self.report(Result(command.name, FAILED if exit_code else PASSED, seconds), output)

    def report(self, result: Result, output: str) -> None:
        """Records a result, and prints it unless it is that of a quick test that has passed."""
        if result.outcome == SKIPPED and not self.stage.may_skip:
            result = dataclasses.replace(result, outcome=FAILED)

        self.record.add(result, time.monotonic() - self.start)
        if result.outcome == PASSED and result.seconds < NOTEWORTHY_SECONDS:
            return

        progress = f"{len(self.record.results)}/{len(self.record.plan)}"
        outcome = result.outcome if result.outcome == PASSED else result.outcome.upper()
        reason = f": {result.reason}" if result.reason else ""
        print(f"{progress:>10} {outcome:7} {result.seconds:6.1f} s  {result.name}{reason}")
        if result.outcome == FAILED and output:
            print(textwrap.indent(output.rstrip(), "    "), end="\n\n")


def seconds_until_exit(program: subprocess.Popen, start: float) -> float:
    """Waits for the program, and returns the time since the monotonic time `start`."""
    program.wait()
    return time.monotonic() - start
