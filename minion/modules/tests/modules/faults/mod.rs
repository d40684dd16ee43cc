//! What every state function has to pass, with a row in a [table] for each.
//!
//! 1. A wrong argument is refused with the usage. A look foretells the change and makes none; after
//!    the act neither finds more to do.
//! 2. On a full disk, and when a program of it is killed, it fails and says why, or has done all
//!    its work.
//! 3. After these, and after its run was killed, the next run leaves the host as an undisturbed one
//!    does.
//!
//! **Caveat.** A kill strikes at the first write and between programs. An act that is one request
//! to a server or the kernel is killed only before that request; that it is carried out as a whole
//! is the server's promise.
//!
//! The tests are in `long`. `SALTERN_FAULTS=file.,git.latest` tries only the functions that begin
//! so.

mod table;
mod victim;

pub use victim::run_if_victim;

use crate::common::context;
use saltern_modules::{StateResult, all_states, find_state};
use saltern_wire::Map;
use serde_json::json;
use std::collections::BTreeSet;
use std::process::Command;
use table::{HERE, Row, TABLES};
use victim::{Ended, Fault};

/// Returns a complaint unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($complaint:tt)+) => {
        if !$condition {
            return Err(format!($($complaint)+));
        }
    };
}

/// What the states of a table work on.
pub enum Root {
    /// A directory on the small disk.
    Directory,
    /// The throwaway machine, of which the table moves directories to the small disk.
    Machine,
}

struct Trial<'a> {
    root: &'a str,
    /// The file system that is filled.
    disk: &'a str,
    row: &'a Row,
}

/// Tries each row of a table, and fails with all that is wrong.
pub fn check(table: &str, root: Root) {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, root) = match root {
        Root::Directory => {
            (dir.path().display().to_string(), format!("{}/host", dir.path().display()))
        }
        Root::Machine => ("/srv/disk".into(), "/".into()),
    };

    let chosen = std::env::var("SALTERN_FAULTS").unwrap_or_default();
    let mut complaints = Vec::new();
    for row in table::read(table, &disk) {
        let trial = Trial { root: &root, disk: &disk, row: &row };
        for script in &row.once {
            trial.sh(script).expect("prepared");
        }

        if chosen.split(',').any(|start| row.function.starts_with(start)) {
            let wrong = trial.complaints().unwrap_or_else(|complaint| vec![complaint]);
            complaints
                .extend(wrong.iter().map(|complaint| format!("{}: {complaint}", row.function)));
        }
    }

    // So that the directory can be removed.
    Command::new("umount").arg(dir.path()).output().expect("umount");
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

impl Trial<'_> {
    fn complaints(&self) -> Result<Vec<String>, String> {
        let (undisturbed, wanted) = self.converge()?;
        let mut faults = vec![("blocks", Fault::NoBlocks), ("write", Fault::KillAtWrite)];
        faults.extend(self.row.is("inodes").then_some(("inodes", Fault::NoInodes)));
        faults.extend(
            (1..=undisturbed.programs).map(|number| ("program", Fault::KillBeforeProgram(number))),
        );
        ensure!(undisturbed.programs > 0 || !self.row.is("program"), "it ran no program");

        let complaint = |(tag, fault)| match self.recover(fault, &undisturbed, &wanted) {
            Ok(has_struck) => {
                (self.row.is(tag) && !has_struck).then(|| format!("{fault:?} did not strike"))
            }
            Err(complaint) => Some(format!("{fault:?}: {complaint}")),
        };
        Ok(faults.into_iter().filter_map(complaint).collect())
    }

    /// Returns how an undisturbed run ends, and what the host shows then.
    fn converge(&self) -> Result<(Ended, String), String> {
        let row = self.row;
        self.sh(&row.reset)?;
        let before = self.sh(&row.show)?;
        ensure!(
            row.is("inert") || row.arguments.keys().any(|name| self.refuses_wrong(name)),
            "it refuses no argument"
        );

        let foretold = self.run(&row.arguments, true);
        self.shows(&before, "after a look")?;
        let ended = victim::run(self.root, self.disk, row, None).ok_or("it was killed")?;
        if row.is("inert") {
            return self.shows(&before, "after the act").map(|()| (ended, before));
        }

        let after = self.sh(&row.show)?;
        ensure!(foretold.result.is_none(), "it foretold no change: {foretold:?}");
        ensure!(
            ended.succeeded && ended.changed && after != before,
            "it made no change: {ended:?}"
        );

        if !row.is("repeats") {
            for report in [true, false].map(|test| self.run(&row.arguments, test)) {
                ensure!(
                    report.result == Some(true) && report.changes == json!({}),
                    "it has more to do: {report:?}"
                );
            }
            self.shows(&after, "after the second run")?;
        }

        Ok((ended, after))
    }

    fn refuses_wrong(&self, name: &str) -> bool {
        let mut arguments = self.row.arguments.clone();
        arguments.insert(name.into(), json!([[{"a": 1}]]));
        let report = self.run(&arguments, true);
        report.result == Some(false)
            && report.comment.contains(&format!("Usage: {}(", self.row.function))
    }

    /// A run with the fault, and one without. Returns whether the fault has cut the first one
    /// short.
    fn recover(&self, fault: Fault, undisturbed: &Ended, wanted: &str) -> Result<bool, String> {
        let row = self.row;
        let (harm, remedy, says) = match fault {
            Fault::NoBlocks => ("use_up_blocks", "make_room", row.says.as_str()),
            Fault::NoInodes => ("use_up_inodes", "make_room", row.says.as_str()),
            Fault::KillAtWrite => ("", row.mend.as_str(), ""),
            Fault::KillBeforeProgram(_) => ("", "", ""),
        };

        self.sh(&format!("{}\n{harm}", row.reset))?;
        let ended = victim::run(self.root, self.disk, row, Some(fault));
        self.sh(remedy)?;
        println!(
            "{} {fault:?}: {:?}",
            row.function,
            ended.as_ref().map_or("killed", |ended| &ended.comment)
        );

        match ended {
            Some(ended) if ended.succeeded == undisturbed.succeeded => {
                return self.shows(wanted, "after it reported success").map(|()| false);
            }
            Some(Ended { comment, .. }) => {
                ensure!(
                    !comment.is_empty() && comment.contains(says),
                    "it does not say {says:?}: {comment:?}"
                );
            }
            None => {}
        }

        let next = self.run(&row.arguments, false);
        ensure!(next.result == Some(true), "the next run failed: {:?}", next.comment);
        self.shows(wanted, "after the next run").map(|()| true)
    }

    fn run(&self, arguments: &Map, test: bool) -> StateResult {
        let state = find_state(&self.row.function).expect("a state");
        let host = victim::host(self.root, self.disk, context().clock);
        if self.row.is("watch") {
            return state.run_watch(&host, arguments, test).expect("it reacts");
        }
        state.run(&host, arguments, test)
    }

    fn shows(&self, wanted: &str, when: &str) -> Result<(), String> {
        let shown = self.sh(&self.row.show)?;
        let [has, needs] = [shown.as_str(), wanted].map(|text| BTreeSet::from_iter(text.lines()));
        ensure!(
            shown == wanted,
            "{when} the host has {:?} and lacks {:?}",
            &has - &needs,
            &needs - &has
        );
        Ok(())
    }

    fn sh(&self, script: &str) -> Result<String, String> {
        let mut sh = Command::new("sh");
        sh.args(["-ec", &format!(". \"$HERE/prelude\"\n{script}")])
            .envs([("HERE", HERE), ("DISK", self.disk)]);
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
fn every_state_function_has_a_row_that_cuts_it_short() {
    let mut rows: Vec<Row> = TABLES.iter().flat_map(|name| table::read(name, "/disk")).collect();
    rows.retain(|row| ["write", "program", "halfway", "inert"].iter().any(|tag| row.is(tag)));
    let tried: BTreeSet<&str> = rows.iter().map(|row| row.function.as_str()).collect();
    let all: BTreeSet<&str> = all_states().map(|state| state.name).collect();
    assert!(
        tried == all,
        "add rows to a table in {HERE} for {:?}; unknown: {:?}",
        &all - &tried,
        &tried - &all
    );
}
