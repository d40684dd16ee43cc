"""Records the results of stages, and summarises them.

A stage has one file, with a JSON object on each line. The first line is the plan, and each further
one is the result of a test or command. A result is appended as soon as it is known, so a run that
is killed loses only the tests that were still running.
"""

import dataclasses
import hashlib
import json
import os
import subprocess
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

PASSED = "passed"
FAILED = "failed"
SKIPPED = "skipped"
NOT_RUN = "not run"

# Writing down the results must not outdate them.
RESULTS_PAGE = "jepsen/RESULTS.md"


@dataclass(frozen=True)
class Source:
    """The version of the code that is tested."""

    # The abbreviated commit, followed by `+` if there are uncommitted changes.
    commit: str
    # The hash of all files that git does not ignore. It is `None` outside a git repository.
    digest: str | None

    @staticmethod
    def current() -> "Source":
        """Returns the version in the working directory."""

        def git(*arguments: str) -> str:
            command = ("git", *arguments)
            return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL)

        try:
            commit = git("rev-parse", "--short=10", "HEAD").strip()
            changes = git("--no-optional-locks", "status", "--porcelain", ".", f":!{RESULTS_PAGE}")
            paths = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        except (OSError, subprocess.CalledProcessError):
            return Source("unknown", None)

        digest = hashlib.sha256()
        for path in sorted(set(paths) - {RESULTS_PAGE}):
            if os.path.isfile(path):
                digest.update(os.fsencode(path) + hashlib.sha256(Path(path).read_bytes()).digest())

        return Source(commit + ("+" if changes else ""), digest.hexdigest())

    def has_same_files(self, other: "Source") -> bool:
        """Returns whether both versions are known to have the same files."""
        return self.digest is not None and self.digest == other.digest


@dataclass(frozen=True)
class Result:
    """The result of a test or a command."""

    name: str
    outcome: str
    seconds: float
    # The reason why it was skipped.
    reason: str = ""


@dataclass
class Record:
    """The plan and the results of the latest run of one stage."""

    path: Path
    source: Source
    # The names of all tests and commands of the stage.
    plan: list[str]
    results: dict[str, Result] = dataclasses.field(default_factory=dict)
    # The time that the stage has run for, without installing and building.
    seconds: float = 0

    @staticmethod
    def start(path: Path, source: Source, plan: list[str]) -> "Record":
        """Replaces the record at `path` with one that has no results."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps({"source": dataclasses.asdict(source), "plan": plan}))
        return Record(path, source, plan)

    @staticmethod
    def load(path: Path) -> "Record | None":
        """Reads the record at `path`, or returns `None` if there is none."""
        if not path.exists():
            return None

        record = None
        for line in path.read_text().splitlines():
            try:
                entry = json.loads(line)
            except json.JSONDecodeError:
                # The run was killed while it wrote this line.
                continue

            if "plan" in entry:
                record = Record(path, Source(**entry["source"]), entry["plan"])
            elif record:
                record.seconds = entry.pop("stage_seconds")
                record.results[entry["name"]] = Result(**entry)

        return record

    def add(self, result: Result, stage_seconds: float) -> None:
        """Stores `result`, and the time that the stage has run for."""
        self.results[result.name] = result
        self.seconds = stage_seconds

        # The line break comes first, in case the previous line is incomplete.
        entry = {**dataclasses.asdict(result), "stage_seconds": stage_seconds}
        with self.path.open("a") as file:
            file.write("\n" + json.dumps(entry))

    def forget_skips(self) -> None:
        """Makes the skipped tests remain. The file keeps them until they get a new result."""
        self.results = {
            name: result for name, result in self.results.items() if result.outcome != SKIPPED
        }

    def remaining(self) -> list[str]:
        """Returns the tests and commands that have no result."""
        return [name for name in self.plan if name not in self.results]

    def counts(self) -> Counter:
        """Returns the number of tests and commands with each outcome."""
        counts = Counter(result.outcome for result in self.results.values())
        counts[NOT_RUN] = len(self.remaining())
        return counts

    def outcome(self) -> str:
        """Returns the outcome of the whole stage."""
        counts = self.counts()
        if counts[FAILED]:
            return FAILED
        if counts[NOT_RUN]:
            return "incomplete"
        return PASSED if counts[PASSED] else SKIPPED


def verdict(records: list[Record | None], source: Source) -> tuple[bool, str]:
    """Returns whether the stages show that the files of `source` work, and says so in words."""
    outcomes = {record.outcome() if record else NOT_RUN for record in records}
    if FAILED in outcomes:
        return False, "failed"
    if not outcomes <= {PASSED, SKIPPED}:
        return False, "incomplete"
    if any(record.source.digest != source.digest for record in records):
        return False, "outdated, because files have changed during the run"
    if outcomes == {SKIPPED}:
        return False, "nothing could run here"

    skipped = sum(record.counts()[SKIPPED] for record in records)
    return True, f"passed, with {skipped} skipped" if skipped else "passed"


def summary(records: dict[str, Record | None], source: Source) -> str:
    """Returns a Markdown table of the stages, followed by their failures and skipped tests.

    `records` has the stages by name. `source` is the version in the working directory.
    """
    outcomes = (PASSED, FAILED, SKIPPED, NOT_RUN)
    rows = [("stage", "result", "commit", "minutes", *outcomes)]
    failures = []
    skips = Counter()
    outdated = []

    for stage, record in records.items():
        if record is None:
            rows.append((stage, NOT_RUN, *[""] * 6))
            continue

        counts = [str(record.counts()[outcome]) for outcome in outcomes]
        minutes = f"{record.seconds / 60:.1f}"
        rows.append((stage, record.outcome(), record.source.commit, minutes, *counts))

        for result in record.results.values():
            if result.outcome == FAILED:
                failures.append(f"- Failed in {stage}: `{result.name}`")
            elif result.outcome == SKIPPED:
                skips[stage, result.reason] += 1
        if source.digest != record.source.digest:
            outdated.append(stage)

    notes = failures + [
        f"- Skipped {count} in {stage}: {reason}" for (stage, reason), count in skips.items()
    ]
    if outdated:
        notes.append(f"- Files have changed since these stages ran: {', '.join(outdated)}")

    return "\n".join(table(rows) + ([""] + notes if notes else []))


def table(rows: list[tuple[str, ...]]) -> list[str]:
    """Returns the lines of a Markdown table with aligned columns. The first row is its header."""
    widths = [max(len(cell) for cell in column) for column in zip(*rows)]
    rule = tuple("-" * width for width in widths)
    return [
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths)) + " |"
        for row in (rows[0], rule, *rows[1:])
    ]
