//! A file in which the minions of one job record when they start and finish it.
//!
//! All minions append to the same file, so the order of its lines is the order of the events. No
//! clock is involved, which matters because some runs skew the clocks.

use anyhow::{Context, bail};
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_history::overlap::Execution;
use std::io::ErrorKind;
use std::path::Path;

/// Returns a shell command that runs `script` and appends a line to the file `log` before and after
/// it. The lines name the minion that runs the command.
pub fn record(log: &Path, script: &str) -> String {
    let log = log.display();
    format!(
        "echo start ${MEMBER_VARIABLE} >>'{log}'; {script}; echo end ${MEMBER_VARIABLE} >>'{log}'"
    )
}

/// Reads the executions of a job from `log`, in the order of their starts. A missing file has none.
/// Start and end are line numbers.
///
/// An execution that was killed, or is still running, has `end == start`. That is the last time at
/// which it is known to have run.
///
/// Fails if the file cannot be read, has an unknown line, or has an end without a start.
pub fn read(log: &Path) -> anyhow::Result<Vec<Execution>> {
    let text = match std::fs::read_to_string(log) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", log.display())),
    };

    let mut executions: Vec<Execution> = Vec::new();
    for (position, line) in (0..).zip(text.lines()) {
        match line.split_once(' ') {
            Some(("start", minion)) => {
                executions.push(Execution { minion: minion.into(), start: position, end: position })
            }
            Some(("end", minion)) => {
                let started = executions.iter_mut().rfind(|execution| execution.minion == minion);
                started
                    .with_context(|| format!("{}: {minion} ends without a start", log.display()))?
                    .end = position;
            }
            Some(_) | None => bail!("{}: {line:?} is neither a start nor an end", log.display()),
        }
    }

    Ok(executions)
}
