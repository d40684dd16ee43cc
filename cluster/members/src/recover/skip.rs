//! `saltern-master recover skip`: finds and skips a log entry that stops a master at every start.
//!
//! A poisonous entry may overflow the stack or never finish, which no process can survive. So the
//! caller runs [`replay`] in a process of its own, and sees which entry was not finished.

use super::RecoverError;
use super::plan::open;
use super::replay::SCRATCH_DIR;
use saltern_config::Config;
use saltern_consensus::raft::skip::{self, Found, Step};
use saltern_store::Tables;
use saltern_store::archive::scratch_copy;
use saltern_store::command::Proposal;
use saltern_store::kv::Engine;
use saltern_store::repair::EntryId;
use saltern_wire::MinionId;
use saltern_wire::io::Disk;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The progress of a [`replay`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// This entry is about to be decoded and applied.
    Entry(EntryId),
    /// The entry was decoded. The text says which command it holds, and who has sent it.
    Command(String),
    /// The entry has been applied.
    Applied,
}

/// Applies the rest of the log to a scratch copy of the tables, and calls `report` at each step.
/// The caller removes the copy with [`remove_scratch_copy`].
///
/// Fails if the master's data cannot be opened or read.
pub fn replay(
    config: &Config,
    engine: &Arc<dyn Engine>,
    disk: &dyn Disk,
    mut report: impl FnMut(Progress),
) -> Result<(), RecoverError> {
    let (_, stores) = open(config, engine, disk)?;
    let dir = config.data_dir.join(SCRATCH_DIR);
    let copy = scratch_copy(Arc::clone(engine), &stores.tables, &dir)?;

    skip::replay(&stores.log, &copy, |step| match step {
        Step::Applying(entry, encoded) => {
            report(Progress::Entry(entry));
            if let Ok(proposal) = encoded.proposal() {
                report(Progress::Command(describe(&copy, &proposal)));
            }
        }
        Step::Applied => report(Progress::Applied),
    })?;
    Ok(())
}

/// Returns what `proposal` does and who has sent it, so that the operator can stop its sender.
fn describe(tables: &Tables, proposal: &Proposal) -> String {
    let (action, target) = tables.describe(&proposal.command);
    let minions = tables.reporting_minions(&proposal.command);
    let sender = match (&proposal.actor, minions.as_slice()) {
        (Some(actor), _) => actor.name.clone(),
        (None, []) => format!("master {}", proposal.by),
        (None, minions) => {
            let ids: Vec<&str> = minions.iter().map(MinionId::as_str).collect();
            format!("the minions {}", ids.join(" "))
        }
    };
    format!("{}, from {sender}", [action, target].join(" ").trim_end())
}

/// Removes the copy of the tables that [`replay`] has made.
///
/// Fails if its directory cannot be removed.
pub fn remove_scratch_copy(config: &Config, engine: &dyn Engine) -> Result<(), RecoverError> {
    Ok(engine.remove(&config.data_dir.join(SCRATCH_DIR))?)
}

/// The result of skipping an entry on one master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Skipped {
    /// The entry was replaced, and its content was saved in this file.
    Now(PathBuf),
    /// The entry had already been replaced.
    Before,
    /// The log ends before the entry, so the master will receive the replacement.
    NotReceived,
}

impl fmt::Display for Skipped {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now(path) => write!(
                out,
                "The entry is skipped. Its content, which may be confidential, is in {}.",
                path.display()
            ),
            Self::Before => write!(out, "The entry was already skipped."),
            Self::NotReceived => write!(out, "This master has not received the entry."),
        }
    }
}

/// Skips `entry` on this stopped master, after saving its content in the data directory.
///
/// Fails if the master has applied the entry, has another entry at that index, or cannot write.
pub fn skip(
    config: &Config,
    engine: &Arc<dyn Engine>,
    disk: &dyn Disk,
    entry: EntryId,
) -> Result<Skipped, RecoverError> {
    let (_, stores) = open(config, engine, disk)?;
    let content = match skip::find(&stores.log, &stores.tables, entry)? {
        Found::Entry(content) => content,
        Found::Replacement => return Ok(Skipped::Before),
        Found::Nothing => return Ok(Skipped::NotReceived),
    };

    let path = config.data_dir.join(format!("skipped-{entry}"));
    disk.replace(&path, &content)
        .map_err(|source| RecoverError::File { path: path.clone(), source })?;
    skip::replace(&stores.log, entry)?;
    Ok(Skipped::Now(path))
}
