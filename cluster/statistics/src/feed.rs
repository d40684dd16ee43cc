//! The feed, which lists rows in the order in which this master stored them.
//!
//! The other masters and remote write each read the feed from a cursor of their own. It lists the
//! rows from this master's minions and the rows from other masters' feeds, each row once. It does
//! not list the history that a new master copies. Entries are kept as long as fine rows.

use crate::row::StoredRow;
use saltern_wire::{MasterId, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// A position in one master's feed. The default is the start.
///
/// Positions only grow, also across restarts. A position is about the time of arrival, in
/// microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeedPosition(pub u64);

/// The entries of the feed that a reader wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedScope {
    /// The rows that this master got from its own minions.
    Own,
    /// All rows, including those from other masters.
    All,
}

/// One row in the feed.
#[derive(Debug, Clone, PartialEq)]
pub struct FeedEntry {
    /// The entry's position in this master's feed.
    pub position: FeedPosition,
    /// The master that got the row from the minion.
    pub received_by: MasterId,
    /// The row's position in the feed of `received_by`.
    pub received_at: FeedPosition,
    /// The ordinal of the minion that sampled the row.
    pub ordinal: Ordinal,
    /// The id of that minion.
    pub minion: MinionId,
    /// The row.
    pub row: StoredRow,
}

/// A consecutive part of the feed.
#[derive(Debug, Clone, PartialEq)]
pub struct FeedPage {
    /// The entries, in the order of their positions. There may be none although `more` is set.
    pub entries: Vec<FeedEntry>,
    /// The position after which to continue.
    pub next: FeedPosition,
    /// Whether more entries may follow already.
    pub more: bool,
    /// Whether entries after the requested position were deleted before they were read.
    pub gap: bool,
}
