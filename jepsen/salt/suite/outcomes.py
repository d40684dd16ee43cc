"""Reads and writes expected.tsv, and compares a test's record with its expected outcome."""

import dataclasses
import pathlib
import re

EXPECTED_PATH = pathlib.Path(__file__).with_name("expected.tsv")
HEADER = "test\toutcome\tfails at\treason\n"

# The share of the judged tests that have to pass or to differ only in wording.
SHARE_MIN = 0.92

# The outcomes of the tests that are run. README.md explains them.
RUN_OUTCOMES = ["pass", "wording", "missing", "difference", "unexplained"]
# An excluded test is not run, but it stays in the denominator.
JUDGED_OUTCOMES = [*RUN_OUTCOMES, "excluded"]

# The messages with which Saltern refuses a function, an argument or a flag. Many tests would pass
# after one, because they expect any error or check only that something has not happened. The
# warning about a function "which is not built in" is not a refusal.
REFUSAL = re.compile(
    "(?<!which )is not (built in|available|supported)|does not support|invalid function name"
    "|(unknown|unexpected) argument"
)

# Each area has a pattern for the path of a test's file. The first pattern that matches applies.
AREAS = {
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


@dataclasses.dataclass
class Expectation:
    """A row of expected.tsv."""

    # pytest's id of the test, without the leading `tests/`.
    test: str
    outcome: str
    # The lines of the test's file at which it fails. The reason explains only these failures.
    fails_at: str = ""
    reason: str = ""

    @property
    def file(self):
        return self.test.partition("::")[0]

    @property
    def area(self):
        return next(area for area, pattern in AREAS.items() if re.search(pattern, self.file))


def load():
    rows = EXPECTED_PATH.read_text().splitlines()[1:]
    expectations = [Expectation(*row.split("\t")) for row in rows]
    for one in expectations:
        if one.outcome not in [*JUDGED_OUTCOMES, "n/a"]:
            raise SystemExit(f"expected.tsv: {one.test} has the unknown outcome '{one.outcome}'")
        if one.outcome not in ("pass", "unexplained") and not one.reason:
            raise SystemExit(f"expected.tsv: {one.test} does not pass, so it needs a reason")
    return expectations


def save(expectations):
    rows = ["\t".join(dataclasses.astuple(one)).rstrip("\t") + "\n" for one in expectations]
    EXPECTED_PATH.write_text(HEADER + "".join(rows))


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


def observe(expected, record):
    """Returns the row that describes the record. It keeps the reason if the failure is the same."""
    failure = failure_of(record)
    if not failure:
        return Expectation(expected.test, "pass")
    if failure == expected.fails_at:
        return expected
    return Expectation(expected.test, "unexplained", failure, expected.reason)


def surprise(expected, observed):
    """Returns why this result fails the run, or None if it is as expected."""
    if observed.outcome == "unexplained":
        return "REGRESSED" if expected.outcome == "pass" else "UNEXPLAINED"
    return "NOW PASSES" if observed.outcome != expected.outcome else None


def count(rows, *outcomes):
    return sum(row.outcome in outcomes for row in rows)


def share(rows, *outcomes):
    """Returns the fraction of the judged tests that have one of these outcomes."""
    return count(rows, *outcomes) / max(count(rows, *JUDGED_OUTCOMES), 1)
