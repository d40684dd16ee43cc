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
//! The tests themselves are in the module `long`. Set `SALTERN_FAULTS=file.,git.latest` to test
//! only the functions whose names start with these prefixes.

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

/// The root directory in which the states of a fault table run.
pub enum FaultRoot {
    /// A temporary directory on the small file system that the test fills up.
    Directory,
    /// The real root of the throwaway test machine. The table's scripts move the relevant
    /// directories to the small file system.
    Machine,
}

/// The fault test for one row of a table, which is one state function with fixed arguments.
struct FaultTest<'a> {
    /// The directory that the state treats as `/`.
    root: &'a str,
    /// The mount point of the small file system that the test fills up.
    disk: &'a str,
    row: &'a Row,
}

/// Runs the fault test for each row of the table named `table`. Panics at the end with a list of
/// all problems found.
pub fn run_fault_table(table: &str, root: FaultRoot) {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, root) = match root {
        FaultRoot::Directory => {
            (dir.path().display().to_string(), format!("{}/host", dir.path().display()))
        }
        FaultRoot::Machine => ("/srv/disk".into(), "/".into()),
    };

    let prefixes = std::env::var("SALTERN_FAULTS").unwrap_or_default();
    let mut problems = Vec::new();
    for row in table::read(table, &disk) {
        let test = FaultTest { root: &root, disk: &disk, row: &row };
        for script in &row.once {
            test.sh(script).expect("prepared");
        }

        if prefixes.split(',').any(|prefix| row.function.starts_with(prefix)) {
            let row_problems = test.find_problems().unwrap_or_else(|problem| vec![problem]);
            problems
                .extend(row_problems.iter().map(|problem| format!("{}: {problem}", row.function)));
        }
    }

    // Unmount the small file system, so that the temporary directory can be removed.
    Command::new("umount").arg(dir.path()).output().expect("umount");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

impl FaultTest<'_> {
    /// Runs the state without faults and then once with each fault, and returns the problems that
    /// the faults revealed.
    ///
    /// Fails if the state misbehaves even without a fault.
    fn find_problems(&self) -> Result<Vec<String>, String> {
        let (baseline, expected_snapshot) = self.run_without_faults()?;

        // List the faults, each with the tag by which a row demands that it interrupts the run.
        let mut faults = vec![("blocks", Fault::NoBlocks), ("write", Fault::KillAtWrite)];
        faults.extend(self.row.has_tag("inodes").then_some(("inodes", Fault::NoInodes)));
        faults.extend(
            (1..=baseline.programs).map(|number| ("program", Fault::KillBeforeProgram(number))),
        );
        ensure!(baseline.programs > 0 || !self.row.has_tag("program"), "it ran no program");

        let mut problems = Vec::new();
        for (tag, fault) in faults {
            match self.run_with_fault(fault, &baseline, &expected_snapshot) {
                Ok(was_interrupted) => {
                    if self.row.has_tag(tag) && !was_interrupted {
                        problems.push(format!("{fault:?} did not strike"));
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
    /// the row's `show` script.
    fn run_without_faults(&self) -> Result<(VictimOutcome, String), String> {
        let row = self.row;
        self.sh(&row.reset)?;
        let before = self.sh(&row.show)?;
        ensure!(
            row.has_tag("inert")
                || row.arguments.keys().any(|name| self.rejects_invalid_argument(name)),
            "it refuses no argument"
        );

        // A dry run must not change the host. An `inert` state must not change it in a real run
        // either.
        let predicted = self.run(&row.arguments, true);
        self.expect_snapshot(&before, "after a look")?;
        let outcome = victim::run(self.root, self.disk, row, None).ok_or("it was killed")?;
        if row.has_tag("inert") {
            return self.expect_snapshot(&before, "after the act").map(|()| (outcome, before));
        }

        // Any other state must predict a change and make it.
        let after = self.sh(&row.show)?;
        ensure!(predicted.result.is_none(), "it foretold no change: {predicted:?}");
        ensure!(
            outcome.succeeded && outcome.changed && after != before,
            "it made no change: {outcome:?}"
        );

        // A second run must find nothing to do, unless the state acts in every run.
        if !row.has_tag("repeats") {
            for report in [true, false].map(|test| self.run(&row.arguments, test)) {
                ensure!(
                    report.result == Some(true) && report.changes == json!({}),
                    "it has more to do: {report:?}"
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
        let (inject_script, repair_script, expected_message) = match fault {
            Fault::NoBlocks => ("use_up_blocks", "make_room", row.disk_full_message.as_str()),
            Fault::NoInodes => ("use_up_inodes", "make_room", row.disk_full_message.as_str()),
            Fault::KillAtWrite => ("", row.repair.as_str(), ""),
            Fault::KillBeforeProgram(_) => ("", "", ""),
        };

        self.sh(&format!("{}\n{inject_script}", row.reset))?;
        let outcome = victim::run(self.root, self.disk, row, Some(fault));
        self.sh(repair_script)?;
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
                    "it does not say {expected_message:?}: {comment:?}"
                );
            }
            None => {}
        }

        // The next run must finish the work.
        let next = self.run(&row.arguments, false);
        ensure!(next.result == Some(true), "the next run failed: {:?}", next.comment);
        self.expect_snapshot(expected_snapshot, "after the next run").map(|()| true)
    }

    /// Runs the row's state in this process, as a dry run if `test` is true.
    fn run(&self, arguments: &Map, test: bool) -> StateResult {
        let state = find_state(&self.row.function).expect("a state");
        let host = victim::host(self.root, self.disk, context().clock);
        if self.row.has_tag("watch") {
            return state.run_watch(&host, arguments, test).expect("it reacts");
        }
        state.run(&host, arguments, test)
    }

    /// Fails unless the output of the row's `show` script equals `expected`. `when` names the step
    /// of the test in the error message.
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

    /// Runs a shell script with the helper functions of `prelude`, and returns its standard output.
    /// Fails if the script fails.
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
