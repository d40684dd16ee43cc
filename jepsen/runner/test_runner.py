"""Tests the runner itself, with nextest and a tiny crate."""

import contextlib
import io
import os
import re
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

import records
import stages
from nextest import Build
from records import FAILED, PASSED, SKIPPED, Record, Result, Source
from stage_run import StageRun
from stages import Command, Stage

SKIP_SOURCE = Path(__file__).resolve().parent.parent / "skip/src/lib.rs"
MARK = re.search(r'const MARK: &str = (".*");', SKIP_SOURCE.read_text())[1]

SOURCE = Source("0123456789", "digest")

MANIFEST = '[package]\nname = "tiny-crate"\nedition = "2024"\n\n[workspace]\n'

# The last test waits until three results are recorded, and presses Ctrl-C on its first run.
TESTS = r"""
#[cfg(test)]
fn start(name: &str) -> bool {
    let starts = std::fs::read_to_string(name).unwrap_or_default();
    std::fs::write(name, format!("{starts}x")).unwrap();
    starts.is_empty()
}

#[test]
fn fails() { start("fails"); panic!("the cause"); }

#[test]
fn is_skipped() { start("is_skipped"); eprintln!("\n{}it needs root", MARK); panic!(); }

#[test]
fn passes() { start("passes"); }

#[test]
fn zz_interrupts() {
    if start("zz_interrupts") {
        let script = "until [ $(grep -c outcome stage.jsonl) = 3 ]; do sleep 0.1; done;
                      kill -INT PID; sleep 60";
        std::process::Command::new("timeout").args(["60", "sh", "-c", script]).status().unwrap();
    }
}
"""


class InTemporaryDirectory(unittest.TestCase):
    def setUp(self):
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory())))
        self.printed = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.path = Path("stage.jsonl")

    def outcomes(self) -> dict[str, str]:
        return {name: result.outcome for name, result in Record.load(self.path).results.items()}


class Runs(InTemporaryDirectory):
    def test_an_interrupted_stage_resumes_and_repeats_no_finished_test(self):
        signal.signal(signal.SIGINT, signal.default_int_handler)
        Path("Cargo.toml").write_text(MANIFEST)
        Path("src").mkdir()
        Path("src/lib.rs").write_text(TESTS.replace("MARK", MARK).replace("PID", str(os.getpid())))
        options = ("--cargo-quiet", "--offline", "--target-dir", "target")
        build = Build.compile(options, Path("binaries.json"))
        stage = Stage("tiny", "")

        with self.assertRaises(KeyboardInterrupt):
            StageRun(stage, build, Record.start(self.path, SOURCE, list(build.tests))).run()
        self.assertEqual(Record.load(self.path).remaining(), ["tiny-crate zz_interrupts"])
        StageRun(stage, build, Record.load(self.path)).run()

        expected = dict(fails=FAILED, is_skipped=SKIPPED, passes=PASSED, zz_interrupts=PASSED)
        self.assertEqual(self.outcomes(), {f"tiny-crate {k}": v for k, v in expected.items()})
        self.assertEqual([Path(name).read_text() for name in expected], ["x", "x", "x", "xx"])
        self.assertIn("the cause", self.printed.getvalue())
        self.assertIn("is_skipped: it needs root", self.printed.getvalue())

    def test_only_a_command_that_may_be_unavailable_is_skipped(self):
        exits_with_69 = ("sh", "-c", "exit 69")
        commands = (
            Command("background", ("sh", "-c", "echo the cause; false"), in_background=True),
            Command("optional", exits_with_69, unavailable="it needs a machine"),
            Command("required", exits_with_69),
            Command("good", ("true",)),
        )
        record = Record.start(self.path, SOURCE, [command.name for command in commands])

        StageRun(Stage("lints", "", commands=commands), Build(Path(), {}), record).run()

        expected = {"background": FAILED, "optional": SKIPPED, "required": FAILED, "good": PASSED}
        self.assertEqual(self.outcomes(), expected)
        self.assertIn("the cause", self.printed.getvalue())


class Records(InTemporaryDirectory):
    def test_a_line_that_was_cut_off_loses_only_its_result(self):
        record = Record.start(self.path, SOURCE, ["a", "b", "c"])
        record.add(Result("a", PASSED, 1), 1)
        record.add(Result("b", PASSED, 1), 2)
        self.path.write_text(self.path.read_text()[:-5])

        Record.load(self.path).add(Result("c", PASSED, 1), 3)

        self.assertEqual(Record.load(self.path).remaining(), ["b"])

    def test_a_stage_has_passed_only_if_it_is_complete_and_something_has_run(self):
        for outcomes, expected in [
            ([PASSED, SKIPPED], PASSED),
            ([SKIPPED, SKIPPED], SKIPPED),
            ([PASSED], "incomplete"),
            ([FAILED], FAILED),
        ]:
            record = Record.start(self.path, SOURCE, ["a", "b"])
            for name, outcome in zip(record.plan, outcomes):
                record.add(Result(name, outcome, 0), 0)
            self.assertEqual(record.outcome(), expected)

    def test_a_run_has_passed_only_if_something_ran_on_the_current_files(self):
        def verdict(outcomes, digest="digest"):
            loaded = [Record.start(self.path, SOURCE, ["a"]) for _ in outcomes]
            for record, outcome in zip(loaded, outcomes):
                record.add(Result("a", outcome, 0), 0)
            return records.verdict(loaded, Source("abc", digest))

        self.assertEqual(verdict([PASSED, SKIPPED]), (True, "passed, with 1 skipped"))
        self.assertFalse(verdict([PASSED, FAILED])[0])
        self.assertFalse(verdict([SKIPPED])[0])
        self.assertFalse(verdict([PASSED], digest="other")[0])
        self.assertFalse(records.verdict([None], SOURCE)[0])

    def test_the_summary_names_failures_skips_and_outdated_stages(self):
        record = Record.start(self.path, SOURCE, ["a", "b", "c"])
        record.add(Result("a", FAILED, 0), 0)
        record.add(Result("b", SKIPPED, 0, "it needs root"), 90)

        summary = records.summary({"jobs": record, "ssh": None}, Source("abc", "other"))

        self.assertEqual(
            re.sub(" +", " ", summary).splitlines()[2:],
            [
                "| jobs | failed | 0123456789 | 1.5 | 0 | 1 | 1 | 1 |",
                "| ssh | not run | | | | | | |",
                "",
                "- Failed in jobs: `a`",
                "- Skipped 1 in jobs: it needs root",
                "- Files have changed since these stages ran: jobs",
            ],
        )

    def test_an_edit_outdates_results_but_a_commit_does_not(self):
        def git(*arguments):
            identity = ("-c", "user.name=test", "-c", "user.email=test@example.com")
            subprocess.run(["git", *identity, *arguments], check=True, capture_output=True)

        git("init")
        git("commit", "--allow-empty", "--message", "empty")
        empty = Source.current()
        Path("new.rs").write_text("")
        edited = Source.current()
        git("add", ".")
        git("commit", "--message", "new")

        self.assertFalse(edited.has_same_files(empty))
        self.assertEqual(edited.commit, empty.commit + "+")
        self.assertTrue(Source.current().has_same_files(edited))


class Stages(unittest.TestCase):
    def test_a_test_belongs_to_the_first_stage_that_matches(self):
        for test, stage in [
            ("saltern-store machine::tests::holds", "quick"),
            ("store batch::long::holds", "long"),
            ("real consensus::mix::holds", "mixes"),
            ("real consensus::quorum::holds", "consensus"),
            ("stock packaged::holds", "release"),
        ]:
            self.assertEqual(stages.home_of(test).name, stage)

    def test_a_test_without_a_stage_and_a_pattern_without_a_test_are_reported(self):
        problems = stages.problems(["real new::holds", "real jobs::batch::holds"])

        self.assertIn("no stage runs `real new::holds`", problems)
        self.assertIn("`real files::*` selects no test for the stage jobs", problems)
        self.assertEqual([problem for problem in problems if "jobs::batch" in problem], [])


if __name__ == "__main__":
    unittest.main()
