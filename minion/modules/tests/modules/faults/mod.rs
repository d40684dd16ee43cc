//! Fault-injection tests that every state function must pass. Each function has at least one row in
//! a [table] of test cases.
//!
//! 1. An invalid argument is rejected with the usage text. A dry run predicts the change without
//!    making it. After the change is applied, neither a dry run nor a real run finds more to do.
//! 2. If the disk is full or a child program is killed, the state either fails with a reason or has
//!    done all its work.
//! 3. After such a fault, and after the run itself was killed, the next run leaves the host exactly
//!    as a run without faults would.
//!
//! Processes are killed only at their first write and between child programs. A change that
//! consists of one request to a server or the kernel is therefore only interrupted before that
//! request. The tests rely on the server to carry out the request atomically.
//!
//! The tests themselves are in the module `long`. Set `SALTERN_FAULT_STATES=file.,git.latest` to
//! test only the functions whose names start with these prefixes.

mod table;
mod victim;

pub use victim::run_if_victim;

use crate::common::context;
use saltern_modules::{StateResult, all_states, find_state};
use saltern_wire::Map;
use serde_json::json;
use std::collections::BTreeSet;
use std::process::Command;
use table::{Row, TABLES, TABLES_DIR};
use victim::{Fault, VictimOutcome};

/// Returns early with a formatted error message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($complaint:tt)+) => {
        if !$condition {
            return Err(format!($($complaint)+));
        }
    };
}

/// The directory that the states in a table of fault test cases treat as `/`.
pub enum FaultRoot {
    /// A temporary directory on a small file system, which the test fills up to simulate a full
    /// disk.
    Directory,
    /// The real root of a throwaway test machine. Setup scripts move the directories that the
    /// states change to a small file system, which the test fills up to simulate a full disk.
    Machine,
}

/// The fault-injection test for one test case (a row of a table), which is one state function with
/// fixed arguments.
struct FaultTest<'a> {
    /// The directory that the state treats as `/`.
    root: &'a str,
    /// The mount point of the small file system that the test fills up.
    disk: &'a str,
    row: &'a Row,
}

/// Runs the fault-injection test for each test case in the file `<table>.txt`, with `root` as the
/// states' root directory. Panics at the end with a list of all problems found.
pub fn run_fault_table(table: &str, root: FaultRoot) {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, root) = match root {
        FaultRoot::Directory => {
            (dir.path().display().to_string(), format!("{}/host", dir.path().display()))
        }
        FaultRoot::Machine => ("/srv/disk".into(), "/".into()),
    };

    let prefixes = std::env::var("SALTERN_FAULT_STATES").unwrap_or_default();
    let mut has_tested = false;
    let mut problems = Vec::new();
    for row in table::read(table, &disk) {
        let test = FaultTest { root: &root, disk: &disk, row: &row };
        for script in &row.once {
            test.sh(script).expect("prepared");
        }

        if prefixes.split(',').any(|prefix| row.function.starts_with(prefix)) {
            has_tested = true;
            let row_problems = test.find_problems().unwrap_or_else(|problem| vec![problem]);
            problems
                .extend(row_problems.iter().map(|problem| format!("{}: {problem}", row.function)));
        }
    }

    // Unmount the small file system, so that the temporary directory can be removed.
    Command::new("umount").arg(dir.path()).output().expect("umount");
    assert!(has_tested, "SALTERN_FAULT_STATES selects no row of the table `{table}`");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

impl FaultTest<'_> {
    /// Runs the state without faults and then once with each fault, and returns the problems that
    /// the faults revealed.
    ///
    /// Fails if the state misbehaves even without a fault.
    fn find_problems(&self) -> Result<Vec<String>, String> {
        let (baseline, expected_snapshot) = self.run_without_faults()?;

        // List the faults, each with its tag. If the row has that tag, the fault must interrupt the
        // run.
        let mut faults = vec![("blocks", Fault::NoBlocks), ("write", Fault::KillAtWrite)];
        faults.extend(self.row.has_tag("inodes").then_some(("inodes", Fault::NoInodes)));
        faults.extend(
            (1..=baseline.programs).map(|number| ("program", Fault::KillBeforeProgram(number))),
        );
        ensure!(
            baseline.programs > 0 || !self.row.has_tag("program"),
            "the row has the tag `program`, but the state ran no child program"
        );

        let mut problems = Vec::new();
        for (tag, fault) in faults {
            match self.run_with_fault(fault, &baseline, &expected_snapshot) {
                Ok(was_interrupted) => {
                    if self.row.has_tag(tag) && !was_interrupted {
                        problems.push(format!("{fault:?} did not interrupt the run"));
                    }
                }
                Err(problem) => problems.push(format!("{fault:?}: {problem}")),
            }
        }
        Ok(problems)
    }

    /// Runs the state without faults, and checks that it rejects invalid arguments, predicts its
    /// change and is idempotent.
    ///
    /// Returns the outcome of the run and a snapshot of the host afterwards, which is the output of
    /// the test case's `show` script. Fails with a description of the problem if a check fails.
    fn run_without_faults(&self) -> Result<(VictimOutcome, String), String> {
        let row = self.row;
        self.sh(&row.reset)?;
        let before = self.sh(&row.show)?;
        ensure!(
            row.has_tag("inert")
                || row.arguments.keys().any(|name| self.rejects_invalid_argument(name)),
            "the state accepts an invalid value for every argument"
        );

        // A dry run must not change the host. A test case tagged `inert` must not change it in a
        // real run either. `victim::run` runs the state in a child process.
        let dry_run = true;
        let predicted = self.run(&row.arguments, dry_run);
        self.expect_snapshot(&before, "after a dry run")?;
        let outcome = victim::run(self.root, self.disk, row, None)
            .ok_or("the run was killed although no fault was injected")?;
        if row.has_tag("inert") {
            return self.expect_snapshot(&before, "after a real run").map(|()| (outcome, before));
        }

        // Any other state must predict a change and make it.
        let after = self.sh(&row.show)?;
        ensure!(predicted.result.is_none(), "the dry run predicted no change: {predicted:?}");
        ensure!(
            outcome.succeeded && (outcome.changed || row.has_tag("silent")) && after != before,
            "the real run failed or made no change: {outcome:?}"
        );

        // A second run must find nothing to do, unless the state acts in every run.
        if !row.has_tag("repeats") {
            for report in [true, false].map(|test| self.run(&row.arguments, test)) {
                ensure!(
                    report.result == Some(true) && report.changes == json!({}),
                    "a second run is not in sync: {report:?}"
                );
            }
            self.expect_snapshot(&after, "after the second run")?;
        }

        Ok((outcome, after))
    }

    /// Returns whether the state fails with its usage text when the argument `name` has a value of
    /// an invalid type.
    fn rejects_invalid_argument(&self, name: &str) -> bool {
        let mut arguments = self.row.arguments.clone();
        arguments.insert(name.into(), json!([[{"a": 1}]]));
        let report = self.run(&arguments, true);
        report.result == Some(false)
            && report.comment.contains(&format!("Usage: {}(", self.row.function))
    }

    /// Runs the state with `fault`, removes the fault, and checks that a second run brings the host
    /// to `expected_snapshot`. `baseline` is the outcome of a run without faults.
    ///
    /// Returns whether the fault interrupted the first run. Fails with a description of the problem
    /// if the state misbehaved.
    fn run_with_fault(
        &self,
        fault: Fault,
        baseline: &VictimOutcome,
        expected_snapshot: &str,
    ) -> Result<bool, String> {
        let row = self.row;

        // `use_up_blocks`, `use_up_inodes` and `make_room` are shell functions that fill and free
        // the test's disk. The faults that kill need no script, because `victim::run` injects them.
        let (inject_script, repair_script, expected_message) = match fault {
            Fault::NoBlocks => ("use_up_blocks", "make_room", row.disk_full_message.as_str()),
            Fault::NoInodes => ("use_up_inodes", "make_room", row.disk_full_message.as_str()),
            Fault::KillAtWrite => ("", row.repair.as_str(), ""),
            Fault::KillBeforeProgram(_) => ("", "", ""),
        };

        // Reset the host, run the state with the fault, and then remove the fault.
        self.sh(&format!("{}\n{inject_script}", row.reset))?;
        let outcome = victim::run(self.root, self.disk, row, Some(fault));
        self.sh(repair_script)?;
        if row.has_tag("manual") && matches!(fault, Fault::NoBlocks | Fault::NoInodes) {
            self.sh(&row.repair)?;
        }
        println!(
            "{} {fault:?}: {:?}",
            row.function,
            outcome.as_ref().map_or("killed", |outcome| &outcome.comment)
        );

        // A run that ended like the baseline must have done all its work. A run that failed must
        // give the reason. A killed run reports nothing.
        match outcome {
            Some(outcome) if outcome.succeeded == baseline.succeeded => {
                return self
                    .expect_snapshot(expected_snapshot, "after it reported success")
                    .map(|()| false);
            }
            Some(VictimOutcome { comment, .. }) => {
                ensure!(
                    !comment.is_empty() && comment.contains(expected_message),
                    "the state's comment lacks {expected_message:?}: {comment:?}"
                );
            }
            None => {}
        }

        // The next run must finish the work.
        let dry_run = false;
        let next = self.run(&row.arguments, dry_run);
        ensure!(next.result == Some(true), "the next run failed: {:?}", next.comment);
        self.expect_snapshot(expected_snapshot, "after the next run").map(|()| true)
    }

    /// Runs this test case's state function with `arguments` in this process, as a dry run if
    /// `test` is true.
    fn run(&self, arguments: &Map, test: bool) -> StateResult {
        let state = find_state(&self.row.function).expect("a state");
        let host = victim::host(self.root, self.disk, context().clock);
        if self.row.has_tag("watch") {
            return state.run_watch(&host, arguments, test).expect("the state supports watch");
        }
        state.run(&host, arguments, test)
    }

    /// Takes a snapshot of the host by running the test case's `show` script, and fails unless it
    /// equals `expected`. `when` names the step of the test in the error message.
    fn expect_snapshot(&self, expected: &str, when: &str) -> Result<(), String> {
        let actual = self.sh(&self.row.show)?;
        let [actual_lines, expected_lines] =
            [actual.as_str(), expected].map(|text| BTreeSet::from_iter(text.lines()));
        ensure!(
            actual == expected,
            "{when} the host has {:?} and lacks {:?}",
            &actual_lines - &expected_lines,
            &expected_lines - &actual_lines
        );
        Ok(())
    }

    /// Runs a shell script that can call the helper functions in the file `prelude`, and returns
    /// its standard output. Fails if the script fails.
    fn sh(&self, script: &str) -> Result<String, String> {
        let mut sh = Command::new("sh");
        sh.args(["-ec", &format!(". \"$HERE/prelude\"\n{script}")])
            .envs([("HERE", TABLES_DIR), ("DISK", self.disk)]);
        let output = sh.output().expect("sh");
        ensure!(
            output.status.success(),
            "`{script}` failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[test]
fn every_state_function_has_a_row_that_interrupts_it() {
    let mut rows: Vec<Row> = TABLES.iter().flat_map(|name| table::read(name, "/disk")).collect();
    rows.retain(|row| ["write", "program", "halfway", "inert"].iter().any(|tag| row.has_tag(tag)));
    let tried: BTreeSet<&str> = rows.iter().map(|row| row.function.as_str()).collect();
    let all: BTreeSet<&str> = all_states().map(|state| state.name).collect();
    assert!(
        tried == all,
        "add rows to a table in {TABLES_DIR} for {:?}; unknown: {:?}",
        &all - &tried,
        &tried - &all
    );
}
