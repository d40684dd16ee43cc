"""Reads and writes the expected outcomes of a set of tests, and compares records with them."""

import dataclasses
import pathlib
import re

HERE = pathlib.Path(__file__).resolve().parent
HEADER = "test\toutcome\tfails at\treason\n"

# README.md explains the outcomes. An excluded test is not run, but it stays in the denominator.
JUDGED_OUTCOMES = ["pass", "wording", "missing", "difference", "unexplained", "excluded"]
# A test that is set aside is not in the denominator. It still runs, so that a pass is noticed.
ASIDE_OUTCOMES = ["internal", "safeguard"]
RUN_OUTCOMES = ["pass", "wording", "missing", "difference", "unexplained", *ASIDE_OUTCOMES]

# The messages with which Saltern refuses a function, an argument or a flag. Many tests would pass
# after one, because they expect any error or check only that something has not happened. The
# warning about a function "which is not built in" is not a refusal.
REFUSAL = re.compile(
    "(?<!which )is not (built in|available|supported)|does not support|invalid function name"
    "|(unknown|unexpected) argument"
)

# Each area has a pattern for the path of a test's file. The first pattern that matches applies.
MODULE_AREAS = {
    "Requisites": "/requisites/",
    "Jinja": "jinja|/renderers/|test_renderers",
    "Commands and runners": "/cli/|/runners/|test_mine",
    "Pillar": "pillar",
    "module.run": "states/test_module",
    "State engine": "/state/|test_(state|slots|include|compiler|handle|match)",
    "File states": "states/(file/|test_file)",
    "File functions": "modules/(file/|test_file)",
    "cmd": "/cmd/|test_cmd",
    "archive": "test_archive",
    "user and group": "test_user|test_group",
    "pkg and pkgrepo": "pkg",
    "git": "test_git",
    "cp": "test_cp",
    "Grains": "grains",
    "cron, ini, host, ssh and alias": "cron|test_ini|test_host|test_ssh|aliases",
    "Other functions": "",
}
INSTALLATION_AREAS = {
    "salt-ssh": "pytests/integration/ssh/",
    "Beacons": "beacon",
    "Schedules": "schedule",
    "salt-api": "/netapi/",
    "Wheel functions": "/wheel/",
    "Python client": "/client/",
    "Orchestration": "/runners/state/",
    "Reactor, events and peers": "reactor|test_event|test_peer|test_publish|state_events|start_event",
    "Runners": "/runners/",
    "Minion and command lines": "/minion/|/cli/|blackout",
    "Other modules": "",
}


@dataclasses.dataclass(frozen=True)
class TestSet:
    """Tests that are scored together."""

    name: str
    batches_path: pathlib.Path
    expected_path: pathlib.Path
    areas: dict
    # At least `share_min` of the judged tests must have one of the `accepted` outcomes.
    share_min: float
    accepted: tuple
    # The outcomes that fail a run. With any, `missing` also needs a refusal in the test's output.
    forbidden: tuple = ()

    def area_of(self, row):
        return next(area for area, pattern in self.areas.items() if re.search(pattern, row.file))

    def by_area(self, rows):
        """Returns the rows of each area that has any."""
        areas = {area: [row for row in rows if self.area_of(row) == area] for area in self.areas}
        return {area: members for area, members in areas.items() if members}


MODULES = TestSet(
    name="modules",
    batches_path=HERE / "batches.txt",
    expected_path=HERE / "expected.tsv",
    areas=MODULE_AREAS,
    share_min=0.92,
    accepted=("pass", "wording"),
)
INSTALLATIONS = TestSet(
    name="installations",
    batches_path=HERE / "installations.txt",
    expected_path=HERE / "installations.tsv",
    areas=INSTALLATION_AREAS,
    share_min=0.85,
    accepted=("pass",),
    forbidden=("difference",),
)
SETS = [MODULES, INSTALLATIONS]


@dataclasses.dataclass
class Expectation:
    """A row of expected.tsv or installations.tsv."""

    # pytest's id of the test, without the leading `tests/`.
    test: str
    outcome: str
    # The lines of the test's file at which it fails. The reason explains only these failures.
    fails_at: str = ""
    reason: str = ""

    @property
    def file(self):
        return self.test.partition("::")[0]


def load(test_set):
    path = test_set.expected_path
    expectations = [Expectation(*row.split("\t")) for row in path.read_text().splitlines()[1:]]
    for one in expectations:
        if one.outcome not in [*JUDGED_OUTCOMES, *ASIDE_OUTCOMES, "n/a"]:
            raise SystemExit(f"{path.name}: {one.test} has the unknown outcome '{one.outcome}'")
        if one.outcome not in ("pass", "unexplained") and not one.reason:
            raise SystemExit(f"{path.name}: {one.test} does not pass, so it needs a reason")
        if one.outcome == "safeguard" and not re.search(r"\[.+\]\(.+\)", one.reason):
            raise SystemExit(f"{path.name}: the reason of {one.test} must link to the safeguard")
    return expectations


def save(test_set, expectations):
    rows = ["\t".join(dataclasses.astuple(one)).rstrip("\t") + "\n" for one in expectations]
    test_set.expected_path.write_text(HEADER + "".join(rows))


def failure_of(record, stock=False):
    """Returns where the test failed, as in the column `fails at`, or "" if it passed."""
    if record is None:
        return "not run"
    if any(call["panicked"] for call in record["calls"]):
        return "panic"
    if record["failures"]:
        # The class tells a missing exception, for example, from one with another message.
        places = sorted({(failure["line"], failure["error"]) for failure in record["failures"]})
        return ",".join(f"{line}:{error}".removesuffix(":AssertionError") for line, error in places)
    if record["skipped"] is not None:
        return "skipped"
    if stock:
        return ""

    # Otherwise a test that only runs stock Salt's Python code would count for Saltern.
    outputs = [call["output"] for call in record["calls"] if call["phase"] == "call"]
    if not outputs:
        return "no program called"
    if any(map(REFUSAL.search, outputs)):
        return "refused"
    return ""


def observe(test_set, expected, record):
    """Returns the row that describes the record. It keeps the reason if the failure is the same."""
    failure = failure_of(record)
    if not failure:
        return Expectation(expected.test, "pass")

    needs_refusal = test_set.forbidden and expected.outcome == "missing"
    is_refused = record and any(REFUSAL.search(call["output"]) for call in record["calls"])
    if failure == expected.fails_at and (is_refused or not needs_refusal):
        return expected
    return Expectation(expected.test, "unexplained", failure, expected.reason)


def surprise(test_set, expected, observed):
    """Returns why this result fails the run, or None if it is as expected."""
    if observed.outcome == "unexplained":
        return "REGRESSED" if expected.outcome == "pass" else "UNEXPLAINED"
    if observed.outcome in test_set.forbidden:
        return "FORBIDDEN"
    return "NOW PASSES" if observed.outcome != expected.outcome else None


def count(rows, *outcomes):
    return sum(row.outcome in outcomes for row in rows)


def share(rows, *outcomes, with_aside=False):
    """Returns the fraction of the judged tests that have one of these outcomes."""
    counted = [*JUDGED_OUTCOMES, *ASIDE_OUTCOMES] if with_aside else JUDGED_OUTCOMES
    return count(rows, *outcomes) / max(count(rows, *counted), 1)
