//! Saves the results of a job's states while it runs, so that a run that is killed or crashes can
//! still report what it did.
//!
//! Only states that changed something or failed are saved, so a run without changes writes nothing.
//! The file has one line of JSON for each state, with its secrets masked. It is not synced, and an
//! error in writing it does not stop the run. The last states may therefore be missing after a
//! power failure or on a full disk.
//!
//! While the run is sealed for a reboot, the file has only an outline of these results.

use crate::secrets::KnownSecrets;
use crate::undo::journal::Journal;
use crate::undo::run_dir;
use crate::undo::unconfirmed::load_report;
use saltern_modules::dir::MinionDataDir;
use saltern_sls::run::FinishedState;
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk as _;
use saltern_wire::job::Outcome;
use saltern_wire::limits::RETURN_BYTES_MAX;
use saltern_wire::{Decoder, JobId, Map, Value, shorten_details};
use serde_json::json;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size in bytes above which a comment or a change of a saved state is shortened. Thousands of
/// such states still fit into a return.
const DETAIL_BYTES_MAX: usize = 2048;

/// Saves `entry`, the result of the state with `tag`, for the job `jid`.
pub(super) fn save(data_dir: &Path, secrets: &KnownSecrets, jid: JobId, tag: String, entry: Value) {
    // Mask first, because a secret that is cut in half would no longer be recognised.
    let mut line = json!({ tag: entry });
    secrets.mask_json(&mut line);
    shorten_details(&mut line, DETAIL_BYTES_MAX);

    let file = File::options().append(true).create(true).mode(0o600).open(path(data_dir, jid));
    if let Err(error) = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes())) {
        tracing::debug!(%error, "cannot save the result of a state before the end of the run");
    }
}

/// Replaces the saved results of the job `jid` with an outline of the `finished` states, and
/// returns when that is on disk.
///
/// IDs, names, comments and changes may all contain pillar values. The outline has only each
/// state's function, its place in the SLS and whether it changed something or failed.
pub(super) fn replace_with_outline(
    data_dir: &Path,
    jid: JobId,
    finished: &[FinishedState],
) -> io::Result<()> {
    let mut lines = String::new();
    for FinishedState { state, report, run_number, duration, .. } in finished {
        if !report.has_changes() && !report.is_failure() {
            continue;
        }

        let mut id = format!("state {}", run_number + 1);
        if !state.location.file.is_empty() {
            id = format!("{id} at {}", state.location);
        }
        let entry = json!({
            "name": id,
            "changes": if report.has_changes() { json!({"changed": true}) } else { json!({}) },
            "result": report.result,
            "comment": "The details of this state were sealed for the reboot",
            "duration": duration.as_micros() as f64 / 1000.0,
            "__id__": id,
            "__run_num__": run_number,
        });
        let tag = format!("{}_|-{id}_|-{id}_|-{}", state.module, state.function);
        lines += &json!({ tag: entry }).to_string();
        lines.push('\n');
    }

    SystemDisk.replace(&path(data_dir, jid), lines.as_bytes())
}

/// Deletes the outline of the job `jid`, so that its complete results can be saved again.
pub(super) fn discard_outline(data_dir: &Path, jid: JobId) {
    if let Err(error) = std::fs::remove_file(path(data_dir, jid)) {
        tracing::debug!(%error, "cannot delete the outline of a run's results");
    }
}

/// Adds the saved results of the job `jid` to `outcome`, whose value is the message that says why
/// the job ended early. Returns `outcome` as it is if there are neither results nor changes.
///
/// The new value has the form of a state run. The message becomes the comment of a last, failed
/// state. The report follows it if the host has undone the run.
pub fn with_partial_results(data_dir: &Path, jid: JobId, outcome: Outcome) -> Outcome {
    let file = File::open(path(data_dir, jid)).into_iter();
    let report = load_report(data_dir, jid);

    // A crash may have cut off the last line, which then fails to parse.
    let lines = file
        .flat_map(|file| BufReader::new(file.take(RETURN_BYTES_MAX as u64)).lines())
        .map_while(Result::ok);
    let mut results: Map =
        lines.filter_map(|line| Decoder::ANSWER.json::<Map>(&line).ok()).flatten().collect();
    let run_numbers = results.values().filter_map(|entry| entry["__run_num__"].as_u64());
    let run_number = run_numbers.max().map_or(0, |last| last + 1);
    let has_steps =
        Journal::load(&run_dir(data_dir, jid)).is_ok_and(|journal| !journal.steps().is_empty());
    if results.is_empty() && report.is_none() && !has_steps {
        return outcome;
    }

    let comment = format!(
        "{}\nThe other results are those of the states that had changed something or failed. A \
         state that was running is not among them.",
        outcome.value.as_str().unwrap_or_default()
    );
    let entry = json!({
        "name": "The run ended early",
        "changes": {},
        "result": false,
        "comment": comment,
        "__id__": "incomplete",
        "__run_num__": run_number,
    });
    results.insert("state_|-incomplete_|-The run ended early_|-apply".into(), entry);
    if has_steps {
        super::undo::mark_unreported_changes(&mut results);
    }
    if let Some(report) = report {
        super::undo::add_report(&mut results, &report);
    }
    KnownSecrets::load(data_dir).masked(Outcome { value: results.into(), ..outcome })
}

fn path(data_dir: &Path, jid: JobId) -> PathBuf {
    MinionDataDir::at(Arc::new(SystemDisk), data_dir).job_results(jid)
}
