"""Installs the tools of the tests, builds, and runs the lints and the tests.

  ops/test            runs the stage `quick`
  ops/test STAGE...   runs these stages from their beginning
  ops/test --all      runs whatever has no result for the current files, in every stage
  ops/test --summary  prints the latest result of each stage
  ops/test WORDS      runs the tests that `cargo nextest run WORDS` selects, and records nothing

An interrupted run loses only the tests that were running, and `--all` resumes it. That tries
skipped tests again, but not failed ones: name their stage to repeat it.
"""

import fcntl
import os
import signal
import sys
import time
from pathlib import Path

import process
import records
import stages
from nextest import Build, NextestError
from records import Record, Source
from stage_run import StageRun
from stages import Stage

# The directory of the records, and of nextest's own reports.
RECORDS = Path(os.environ.get("CARGO_TARGET_DIR", "target")) / "stages"

WORKSPACE = ("--locked", "--workspace")
OPTIMISED_SIMULATION = ("--locked", "-p=saltern-sim", "--test=sim", "--config=.config/sim.toml")


class Stopped(Exception):
    """The run cannot go on. The argument says why."""


def say(message: str) -> None:
    print(f"ops/test: {message}")


def record_path(stage: Stage) -> Path:
    return RECORDS / f"{stage.name}.jsonl"


def set_up_and_build(level: str, cargo_options: tuple[str, ...]) -> None:
    """Runs `ops/setup LEVEL` and `cargo build`. Raises `Stopped` if either fails."""
    if process.run(["ops/setup"]) != 0:
        raise Stopped("the tools of the build cannot be installed")

    # The build does not need the tools of the tests, so it does not wait for their downloads.
    with process.running(["cargo", "build", *cargo_options]) as cargo:
        if process.run(["ops/setup", level]) != 0:
            raise Stopped("the tools of the tests cannot be installed")
    if cargo.returncode != 0:
        raise Stopped("the build has failed")


def build_for(stage: Stage) -> Build:
    """Installs and builds what the stage needs. Raises `Stopped` or `NextestError`."""
    start = time.monotonic()
    options = OPTIMISED_SIMULATION if stage.is_optimised else WORKSPACE
    targets = () if stage.is_optimised else ("--bins", "--tests")
    set_up_and_build(stage.setup, (*options, *targets))

    build = Build.compile(options, RECORDS / f"{stage.name}.binaries.json")
    if not stage.is_optimised and (problems := stages.problems(list(build.tests))):
        raise Stopped("; ".join(problems) + "; correct jepsen/runner/stages.py")

    say(f"installing and building took {time.monotonic() - start:.0f} s")
    return build


def resumable_record(stage: Stage, source: Source) -> Record | None:
    """Returns the stage's record if it is about these files, without its skipped tests."""
    record = Record.load(record_path(stage))
    if record is None or not record.source.has_same_files(source):
        return None

    # The machine may have got what they lacked.
    record.forget_skips()
    return record


def run_stage(stage: Stage, resume: bool) -> None:
    """Runs the stage. With `resume`, the results for the current files are kept."""
    source = Source.current()
    record = resumable_record(stage, source) if resume else None
    if record and not record.remaining():
        return

    say(f"{'resuming' if record else 'running'} the stage {stage.name}: {stage.description}")
    if not record:
        # If the build fails, the summary must not show the previous result.
        record_path(stage).unlink(missing_ok=True)

    # The record has to name the files that were compiled.
    build = build_for(stage)
    while (built := Source.current()).digest != source.digest:
        say("files have changed during the build")
        source = built
        record = None
        build = build_for(stage)

    if not record:
        commands = [command.name for command in stage.commands]
        plan = commands + stages.select(stage, list(build.tests))
        record = Record.start(record_path(stage), source, plan)

    StageRun(stage, build, record).run()


def load_records(selected: list[Stage]) -> dict[str, Record | None]:
    return {stage.name: Record.load(record_path(stage)) for stage in selected}


def run_stages(selected: list[Stage], resume: bool) -> int:
    """Runs the stages, prints their summary, and returns the exit code."""
    RECORDS.mkdir(parents=True, exist_ok=True)
    with (RECORDS / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(f"another run is recording its results in {RECORDS}; wait until it has ended")
            return 75

        start = time.monotonic()
        exit_code = 0
        try:
            for stage in selected:
                run_stage(stage, resume)
        except (Stopped, NextestError) as reason:
            say(str(reason))
            exit_code = 1
        except KeyboardInterrupt:
            say("interrupted; `ops/test --all` resumes the run")
            exit_code = 130

        loaded = load_records(selected)

    source = Source.current()
    has_passed, verdict = records.verdict(list(loaded.values()), source)
    minutes = (time.monotonic() - start) / 60
    print(f"\n{records.summary(loaded, source)}\n")
    say(f"{verdict}, after {minutes:.1f} min at a load of {os.getloadavg()[2]:.1f}")
    return exit_code or (0 if has_passed else 1)


def run_nextest(arguments: list[str]) -> int:
    """Builds the programs, and passes the arguments to nextest. Returns the exit code."""
    try:
        set_up_and_build("--tests", (*WORKSPACE, "--bins"))
    except Stopped as reason:
        say(str(reason))
        return 1

    names_package = any(word.startswith(("-p", "--package")) for word in arguments)
    scope = ["--locked"] if names_package else WORKSPACE
    nextest = ["cargo", "nextest", "run", *scope, "--no-fail-fast", *arguments]
    return process.run(nextest, env={"NEXTEST_PROFILE": "long", **os.environ})


def print_help() -> None:
    print(__doc__)
    print("The stages:\n")
    for stage in stages.STAGES:
        print(f"  {stage.name:20}{stage.description}")


def main(arguments: list[str]) -> int:
    # The compiler is faster if its allocator, jemalloc, asks for huge pages.
    os.environ.setdefault("MALLOC_CONF", "thp:always,metadata_thp:always")

    # These signals end a run as Ctrl-C does.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)

    match arguments:
        case []:
            return run_stages([stages.QUICK], resume=False)
        case ["--all"]:
            return run_stages(list(stages.STAGES), resume=True)
        case ["--summary"]:
            print(records.summary(load_records(list(stages.STAGES)), Source.current()))
            return 0
        case ["--help" | "-h"]:
            print_help()
            return 0
        case [first, *_] if first in stages.BY_NAME:
            if unknown := [name for name in arguments if name not in stages.BY_NAME]:
                say(f"there is no stage {unknown[0]}; `ops/test --help` lists the stages")
                return 64
            return run_stages([stages.BY_NAME[name] for name in arguments], resume=False)
        case _:
            return run_nextest(arguments)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
