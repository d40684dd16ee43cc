//! Builds and announces the calls that reverse the changes of programs (ADR 148).
//!
//! **Invariant.** A former value is read only just before a change that is journaled. If it cannot
//! be read, the change is still made, and counts as one that cannot be undone.

pub(crate) use saltern_host::undo::{CallKind, Reversal, UndoPhase};

use crate::{Args, FunctionError, HostMut, Program};
use saltern_wire::Value;
use serde_json::json;
use std::path::PathBuf;

/// Runs `work` as a change that the calls from `reversals` reverse. `None` means that none can.
pub(crate) fn announce<T>(
    host: &HostMut,
    reversals: impl FnOnce() -> Option<Vec<Reversal>>,
    work: impl FnOnce() -> Result<T, FunctionError>,
) -> Result<T, FunctionError> {
    match host.is_journaling().then(reversals).flatten() {
        Some(reversals) => host.reversibly(&reversals, work),
        None => work(),
    }
}

/// Announces that a part of the next change cannot be undone.
pub(crate) fn announce_unknown(host: &HostMut) -> Result<(), FunctionError> {
    host.change(|| Ok(()))
}

/// Runs `work`, whose programs change nothing but `files`, after journaling these files. The change
/// cannot be undone if the directory of a file does not exist yet.
pub(crate) fn editing<T>(
    host: &HostMut,
    files: &[PathBuf],
    work: impl FnOnce() -> Result<T, FunctionError>,
) -> Result<T, FunctionError> {
    let Some((file, others)) = files.split_first() else { return host.reversibly(&[], work) };
    if !host.is_journaling() || !host.is_dir(file.with_file_name("")) {
        return work();
    }
    host.change_at("write", file, |_| Ok(editing(host, others, work)))?
}

/// Returns a call of the state function `name` that restores `subject`.
pub(crate) fn state(subject: &str, name: &str, arguments: &Value) -> Reversal {
    Reversal::state(UndoPhase::Restore, subject, format!("restored {subject}"), name, arguments)
}

/// Returns a call of the execution function `name` that restores `subject`.
pub(crate) fn function(subject: &str, name: &str, arguments: &Value) -> Reversal {
    Reversal { kind: CallKind::Function, ..state(subject, name, arguments) }
}

/// Returns a call that restores `subject` with the command line and the input of `program`.
pub(crate) fn program(subject: &str, program: &Program) -> Reversal {
    let arguments =
        json!({"cmd": program.words, "stdin": program.stdin, "stdin_raw_newlines": true});
    function(subject, "cmd.run_all", &arguments)
}

/// Turns `call` into a reload of its subject, which is made after the files are back.
pub(crate) fn reload(call: Reversal) -> Reversal {
    Reversal { phase: UndoPhase::Repeat, summary: format!("reloaded {}", call.subject), ..call }
}

/// Returns a mapping with those of `args` that are in `names`, which are separated by spaces.
pub(crate) fn inherit(args: &Args, names: &str) -> Value {
    names.split(' ').filter_map(|name| Some((name, args.get(name)?.clone()))).collect()
}
