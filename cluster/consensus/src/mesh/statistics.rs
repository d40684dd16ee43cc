//! The messages with which a master reads the statistics of hosts from another master.
//!
//! Rows are carried as opaque bytes, so this module does not depend on their encoding. Times are in
//! milliseconds since the Unix epoch.

use saltern_wire::statistics::{CollectorProblem, Schema, SchemaId};
use saltern_wire::{MasterId, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// A request for another master's statistics. Each is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatisticsRequest {
    /// Lists entries of the peer's feed, which names its rows in the order of their arrival. The
    /// response is [`StatisticsReply::Listed`].
    List {
        /// The position after which to list, or `None` to learn only where the feed ends.
        after: Option<u64>,
    },
    /// Fetches rows by their host and their time. The response is [`StatisticsReply::Fetched`].
    Fetch(Vec<(Ordinal, u64)>),
    /// Fetches schemas. The response is [`StatisticsReply::Schemas`].
    Schemas(Vec<SchemaId>),
    /// Fetches a page of the peer's whole history. The response is [`StatisticsReply::Copied`].
    Copy(CopyPosition),
}

/// A master's response to a [`StatisticsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatisticsReply {
    /// A page of the feed.
    Listed {
        /// The page.
        listing: Listing,
        /// Whether the master has the cluster's whole history, and is not new itself.
        is_seeded: bool,
    },
    /// The requested rows in the order of the request, with `None` for each that was deleted.
    Fetched(Vec<Option<HostRow>>),
    /// The requested schemas that the master has.
    Schemas(Vec<Schema>),
    /// A page of the history.
    Copied {
        /// The rows.
        rows: Vec<HostRow>,
        /// The position of the next page, or `None` if this is the last one.
        next: Option<CopyPosition>,
        /// Whether the master has the cluster's whole history, and is not new itself.
        is_seeded: bool,
    },
}

/// A consecutive part of a master's feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The entries, in the order of their positions.
    pub rows: Vec<ListedRow>,
    /// The position after which to continue.
    pub next: u64,
    /// Whether more entries may follow already.
    pub more: bool,
    /// Whether entries after the requested position have been deleted.
    pub gap: bool,
}

/// An entry of a master's feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRow {
    /// The position of the entry.
    pub position: u64,
    /// The ordinal of the row's minion.
    pub ordinal: Ordinal,
    /// The time of the row.
    pub time_ms: u64,
    /// The master that got the row from the minion.
    pub received_by: MasterId,
    /// The position of the row in the feed of `received_by`.
    pub received_at: u64,
}

/// A row with the facts about its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRow {
    /// The ordinal of the minion.
    pub ordinal: Ordinal,
    /// The id of the minion.
    pub minion: MinionId,
    /// The encoded row.
    #[serde(with = "serde_bytes")]
    pub row: Vec<u8>,
    /// The time between two of the minion's samples, in milliseconds.
    pub interval_ms: u64,
    /// The sources that failed at this sample. They are known only for a host's newest row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<CollectorProblem>,
}

/// A position in the copy of a master's history. The default is the start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPosition {
    /// The kind of rows that are being copied.
    pub stage: CopyStage,
    /// The key of the last copied row in the sender's database. It is empty at a stage's start.
    #[serde(with = "serde_bytes")]
    pub before: Vec<u8>,
}

/// The stages of a copy, in their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStage {
    /// The newest row of each host.
    #[default]
    Newest,
    /// All rows of the last days.
    Fine,
    /// The sparser rows of the last weeks.
    Coarse,
}
