//! Prepares the log of a stopped master so that it continues as the only voter.
//!
//! ```text
//!   … entries as they were │ the only voter: this master │ ForceNewCluster: the new generation
//!                          └──────── written together, under a new, higher term ────────────┘
//! ```
//!
//! When the Raft core next starts, it is the only voter and wins the election alone. Its first
//! entry then commits all earlier entries, including those that were not known to be committed.
//!
//! No existing entry is removed or rewritten. The new entries are written by a single call of
//! [`Log::append`], so a crash leaves all of them or none, and the log's record of its durable end
//! includes them. Their term is higher than any term in which this master has voted. No leader of
//! the former cluster can therefore have given this master other entries with the same term and
//! index.

use super::machine::decode_entries;
use super::types::{
    EncodedProposal, Entry, LogId, LogRecord, Membership, Types, Vote, pack, unpack,
};
use openraft::EntryPayload;
use openraft::alias::LeaderIdOf;
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;
use saltern_store::command::Proposal;
use saltern_store::log::WriteCallback;
use saltern_store::{Log, Tables};
use saltern_wire::io::Address;
use saltern_wire::{LogicalTime, MasterId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

/// The number of bytes of log entries to read at a time.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// An error while reading or preparing a log for a forced new cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewClusterError {
    /// The log or the tables could not be read or written.
    #[error(transparent)]
    Store(#[from] saltern_store::StoreError),
    /// A write to the log failed.
    #[error(
        "cannot write to the Raft log: {0}; check the free space and permissions of the data \
         directory, then run the command again"
    )]
    Write(#[from] std::io::Error),
    /// Stored data is missing, or this build cannot decode it.
    #[error(
        "cannot read {what} from this master's data: {cause}; recover on another surviving master, \
         or restore a backup"
    )]
    Unreadable {
        /// A description of the data, such as "the vote".
        what: String,
        /// The reason why the data cannot be read.
        cause: String,
    },
}

/// A summary of a stopped master's Raft state: its term, log positions and membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogExtent {
    /// The newest term that this master has voted in.
    pub term: u64,
    /// The index of the last entry that this master holds, or 0 if it holds none.
    pub last: u64,
    /// The term of the last entry.
    pub last_term: u64,
    /// The cluster time of the last unapplied proposal in the log, or zero if there is none.
    pub last_stamp: LogicalTime,
    /// The index of the last entry that is recorded as committed. The master may have learned of
    /// later commits without writing them to disk.
    pub committed: u64,
    /// The index of the last entry that was applied to the tables.
    pub applied: u64,
    /// The voters of the newest membership that this master holds.
    pub voters: BTreeSet<MasterId>,
    /// The learners of the newest membership that this master holds.
    pub learners: BTreeSet<MasterId>,
}

/// Reads the term, log positions and membership of a stopped master from its log and tables.
///
/// Fails with `Store` if the log cannot be read, and with `Unreadable` if stored data cannot be
/// decoded.
pub fn extent(log: &Log<LogRecord>, tables: &Tables) -> Result<LogExtent, ForceNewClusterError> {
    // `unreadable(what)` returns a function for `map_err` that says what could not be decoded.
    let unreadable = |what: &str| {
        let what = what.to_owned();
        move |cause: String| ForceNewClusterError::Unreadable { what, cause }
    };

    let vote: Option<Vote> =
        log.vote().map(|bytes| unpack(&bytes)).transpose().map_err(unreadable("the Raft vote"))?;
    let committed: Option<LogId> = log
        .committed()
        .map(|bytes| unpack(&bytes))
        .transpose()
        .map_err(unreadable("the committed log index"))?;
    let applied_membership: Option<Membership> = tables
        .membership()
        .map(|bytes| unpack(&bytes))
        .transpose()
        .map_err(unreadable("the list of Raft members"))?;

    // Entries that are not applied yet may hold a newer membership. Also note the timestamp of the
    // last proposal among them.
    let mut membership = applied_membership
        .map(|applied_membership| applied_membership.membership().clone())
        .unwrap_or_default();
    let mut last_stamp = LogicalTime::ZERO;
    for_each_entry(log, tables.applied_index() + 1, |entry| {
        match &entry.payload {
            EntryPayload::Membership(newer) => membership = newer.clone(),
            EntryPayload::Normal(logged) => {
                let unreadable = unreadable(&format!("log entry {}", entry.log_id.index()));
                last_stamp =
                    logged.proposal().map_err(|error| unreadable(error.to_string()))?.stamp;
            }
            EntryPayload::Blank => {}
        }
        Ok(())
    })?;

    let last = last_log_id(log, tables)?;
    let ids = |ids: Vec<u64>| ids.into_iter().map(MasterId).collect();
    Ok(LogExtent {
        term: vote.map_or(0, |vote| vote.leader_id().term()),
        last: last.as_ref().map_or(0, LogId::index),
        last_term: last.as_ref().map_or(0, |last| last.committed_leader_id().term()),
        last_stamp,
        committed: committed.map_or(0, |committed| committed.index()).max(tables.applied_index()),
        applied: tables.applied_index(),
        voters: ids(membership.voter_ids().collect()),
        learners: ids(membership.non_write_voter_ids().collect()),
    })
}

/// Returns the highest log id among the last log entry, the last purged entry and the last entry
/// applied to the tables. Returns `None` if there never was an entry.
fn last_log_id(
    log: &Log<LogRecord>,
    tables: &Tables,
) -> Result<Option<LogId>, ForceNewClusterError> {
    let unreadable = |cause| ForceNewClusterError::Unreadable {
        what: "the start of the Raft log".into(),
        cause,
    };
    let last = log.last()?.map(|record| record.0.log_id);
    let purged =
        log.purged().map(|purged| unpack(&purged.position)).transpose().map_err(unreadable)?;
    let applied = tables.position().map(|bytes| unpack(&bytes)).transpose().map_err(unreadable)?;
    Ok([last, purged, applied].into_iter().flatten().max())
}

/// Calls `visit` for every log entry from index `from` on, and stops at the first error.
pub(super) fn for_each_entry(
    log: &Log<LogRecord>,
    from: u64,
    mut visit: impl FnMut(&Entry) -> Result<(), ForceNewClusterError>,
) -> Result<(), ForceNewClusterError> {
    let mut next = from;
    loop {
        let read = log.read(next.., Some(READ_BYTES))?;
        let Some(last) = read.last().map(|record| record.0.log_id.index()) else { return Ok(()) };
        for record in &read {
            visit(&record.0)?;
        }
        next = last + 1;
    }
}

/// Applies all log entries that `copy`, a scratch copy of the tables, has not applied yet, whether
/// they are committed or not. Afterwards `copy` shows the tables as they will be once a new cluster
/// is forced from this log.
///
/// Fails if an entry cannot be read or applied.
pub fn replay(log: &Log<LogRecord>, copy: &Tables) -> Result<(), ForceNewClusterError> {
    for_each_entry(log, copy.applied_index() + 1, |entry| {
        copy.apply(&decode_entries(copy, std::slice::from_ref(entry))?)?;
        Ok(())
    })
}

/// Makes `log` continue after the last entry applied to `tables`, by marking everything up to that
/// entry as purged. Use it for a log that is empty or ends before that entry.
///
/// Fails with `Unreadable` if the tables have no log position, and with `Write` if the log cannot
/// be written.
pub fn start_log_after_tables(
    log: &Log<LogRecord>,
    tables: &Tables,
) -> Result<(), ForceNewClusterError> {
    let position = tables.position().ok_or_else(|| ForceNewClusterError::Unreadable {
        what: "the log index of the cluster state".into(),
        cause: "none is recorded".into(),
    })?;
    Ok(write_durably(|done| log.purge(tables.applied_index(), position, done))?)
}

/// Prepares a stopped master's Raft log so that it continues as the only voter, and returns the
/// index of the last appended entry.
///
/// Appends a membership that consists of `sole_voter` at the address `mesh`, followed by the
/// proposals in `force_new_cluster`. All are written in a new term.
///
/// Fails if the stored Raft state cannot be read or decoded, or if the log cannot be written.
pub fn continue_as_sole_voter(
    log: &Log<LogRecord>,
    tables: &Tables,
    sole_voter: MasterId,
    mesh: &Address,
    force_new_cluster: Vec<Proposal>,
) -> Result<u64, ForceNewClusterError> {
    // Move to a term that is higher than any that this master has seen.
    let extent = extent(log, tables)?;
    let term = extent.term.max(extent.last_term) + 1;
    write_durably(|done| log.save_vote(pack(&Vote::new(term, sole_voter.0)), done))?;

    let log_end = log.last_index().or(log.purged().map(|purged| purged.index)).unwrap_or(0);
    if log_end < tables.applied_index() {
        // Entries that a majority held were applied before this master had written them to its own
        // log. Continue the log after them, as the Raft core does when it starts.
        start_log_after_tables(log, tables)?;
    }

    // Build a membership with this master as its only voter.
    let leader = LeaderIdOf::<Types>::new(term, sole_voter.0).to_committed();
    let nodes = BTreeMap::from([(sole_voter.0, openraft::impls::BasicNode::new(mesh.to_string()))]);
    let membership = openraft::Membership::new(vec![BTreeSet::from([sole_voter.0])], nodes)
        .map_err(|error| ForceNewClusterError::Unreadable {
            what: "the new list of Raft members".into(),
            cause: error.to_string(),
        })?;

    // Append everything in one call, so that a crash leaves all new entries or none.
    let log_id_at = |offset| LogId::new(leader, extent.last + offset);
    let mut payloads = vec![EntryPayload::Membership(membership)];
    for proposal in force_new_cluster {
        let encoded =
            EncodedProposal::new(&proposal).map_err(|error| ForceNewClusterError::Unreadable {
                what: "the command that founds the new cluster".into(),
                cause: error.to_string(),
            })?;
        payloads.push(EntryPayload::Normal(encoded));
    }
    let entries: Vec<_> = payloads
        .into_iter()
        .zip(1_u64..)
        .map(|(payload, offset)| LogRecord(Entry::new(log_id_at(offset), payload)))
        .collect();
    let last = extent.last + entries.len() as u64;
    write_durably(|done| log.append(entries, done))?;
    Ok(last)
}

/// Starts `write` with a completion callback, and blocks this thread until the write is durable.
pub(super) fn write_durably(write: impl FnOnce(WriteCallback)) -> std::io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel(1);
    write(Box::new(move |result| {
        // The send cannot fail, because this function waits on the receiver below.
        let _ = sender.send(result);
    }));
    receiver.recv().map_err(|_| {
        std::io::Error::other("the Raft log's writer stopped before the write finished")
    })?
}
