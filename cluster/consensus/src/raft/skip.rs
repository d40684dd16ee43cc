//! Replaces a poisonous entry in the log of a stopped master. An entry is poisonous if applying it
//! ends the process, which then happens on every master and at every start.
//!
//! The replacement keeps the entry's index and term, so Raft does not notice it. It is computed
//! from the old entry alone, so it is the same on every master. A master that still has the old
//! entry cannot get past it, and a master that lacks the entry receives the replacement. The
//! replicas therefore stay equal without having to agree on anything (ADR 110).

use super::force_new_cluster::{ForceNewClusterError, for_each_entry, write_durably};
use super::machine::{decode_entries, proposal_of};
use super::types::{EncodedProposal, Entry, LogRecord};
use crate::mesh::message::UnreadableProposal;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use saltern_store::command::{Command, Proposal};
use saltern_store::repair::{EntryId, RepairCommand};
use saltern_store::{Log, StoreError, Tables};

/// The reason why a log entry cannot be skipped.
#[derive(Debug, thiserror::Error)]
pub enum SkipError {
    /// The log cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log cannot be written.
    #[error("cannot write to the Raft log: {0}; fix the disk, then run the command again")]
    Write(#[from] std::io::Error),
    /// The entry's replacement does not decode, which is a bug.
    #[error(transparent)]
    Unreadable(#[from] UnreadableProposal),
    /// The log has another entry at that index.
    #[error(
        "this master's log has another entry than {entry} at that index, so nothing was skipped; \
         run `saltern-master recover skip` without --entry"
    )]
    Differs {
        /// The entry that was to be skipped.
        entry: EntryId,
    },
    /// The tables have already applied the entry.
    #[error(
        "this master has already applied entry {entry}, so it cannot skip it; if the other masters \
         skip it, replace this master's data with `saltern-master rejoin --force`"
    )]
    Applied {
        /// The entry that was to be skipped.
        entry: EntryId,
    },
}

/// What a master's log holds in the place of an entry that is to be skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The entry itself, with its encoded proposal.
    Entry(Vec<u8>),
    /// The entry's replacement.
    Replacement,
    /// Nothing, because the log ends before the entry.
    Nothing,
}

/// A step of a [`replay`].
pub enum Step<'a> {
    /// This entry, which holds this proposal, is about to be decoded and applied.
    Applying(EntryId, &'a EncodedProposal),
    /// That entry has been applied.
    Applied,
}

/// Applies the log entries that `copy`, a scratch copy of the tables, has not applied yet. Calls
/// `announce` before and after each one that has a command, so that a caller can tell whether one
/// of them has ended the process.
///
/// Fails if an entry cannot be read or applied.
pub fn replay(
    log: &Log<LogRecord>,
    copy: &Tables,
    mut announce: impl FnMut(Step<'_>),
) -> Result<(), ForceNewClusterError> {
    for_each_entry(log, copy.applied_index() + 1, |entry| {
        let proposal = proposal_of(entry);
        if let Some(proposal) = proposal {
            announce(Step::Applying(EntryId::of(entry.log_id.index(), proposal.bytes()), proposal));
        }

        copy.apply(&decode_entries(copy, std::slice::from_ref(entry))?)?;
        if proposal.is_some() {
            announce(Step::Applied);
        }
        Ok(())
    })
}

/// Looks for `entry` in `log`.
///
/// Fails if the log has another entry at that index, or if `tables` have applied the entry.
pub fn find(log: &Log<LogRecord>, tables: &Tables, entry: EntryId) -> Result<Found, SkipError> {
    let record = log.read(entry.index..=entry.index, None)?.pop();
    let proposal = record.as_ref().and_then(|record| proposal_of(&record.0));
    let is_entry = proposal.is_some_and(|held| EntryId::of(entry.index, held.bytes()) == entry);

    // The poisonous entry itself is never decoded, because that may be what ends the process.
    let decoded = proposal.filter(|_| !is_entry).and_then(|held| held.proposal().ok());
    if decoded.is_some_and(|held| replaces(&held, entry)) {
        return Ok(Found::Replacement);
    }
    if tables.applied_index() >= entry.index {
        return Err(SkipError::Applied { entry });
    }

    match proposal {
        Some(held) if is_entry => Ok(Found::Entry(held.bytes().to_vec())),
        None if record.is_none() => Ok(Found::Nothing),
        Some(_) | None => Err(SkipError::Differs { entry }),
    }
}

/// Durably replaces `entry`, which [`find`] has found in `log`.
///
/// Fails if the log cannot be read or written.
pub fn replace(log: &Log<LogRecord>, entry: EntryId) -> Result<(), SkipError> {
    let record = log.read(entry.index..=entry.index, None)?.pop();
    let LogRecord(old) = record.ok_or(SkipError::Differs { entry })?;
    let poisonous = proposal_of(&old).ok_or(SkipError::Differs { entry })?;

    let proposal = EncodedProposal::new(&Proposal::replacement(entry.index, poisonous.bytes()))?;
    let new = LogRecord(Entry::new(old.log_id, EntryPayload::Normal(proposal)));
    Ok(write_durably(|done| log.replace(new, done))?)
}

/// Returns whether `proposal` is the replacement of `entry`.
fn replaces(proposal: &Proposal, entry: EntryId) -> bool {
    matches!(
        &proposal.command,
        Command::Repair(RepairCommand::Skipped { entry: skipped, .. }) if *skipped == entry
    )
}
