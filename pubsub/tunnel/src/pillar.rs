//! The messages between the caller and `saltern-minion render-pillar`, a process on the caller's
//! own machine. That process reads one task from standard input and writes one result.

use saltern_wire::codec::Encoded;
use saltern_wire::ext_pillar::PillarSources;
use saltern_wire::migration::Roots;
use saltern_wire::vault::VaultQuery;
use saltern_wire::{Map, MinionId};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The task of rendering the pillar of one host.
#[derive(Clone, Serialize, Deserialize)]
pub struct PillarTask {
    /// The host's id in the roster.
    pub id: MinionId,
    /// The grains to render with.
    pub grains: Map,
    /// The options that templates see in `opts`, including `pillarenv`.
    pub options: Map,
    /// The directories of the pillar tree.
    pub roots: Roots,
    /// The paths outside `roots` to which symbolic links may point.
    pub link_targets: Vec<PathBuf>,
    /// Whether templates may run commands and read files on the caller's machine.
    pub has_host_access: bool,
    /// The directory with the keys for the renderer `gpg`, or `None` for the user's own keys.
    pub gpg_keydir: Option<PathBuf>,
    /// The sources besides `roots`.
    #[serde(default)]
    pub sources: PillarSources,
    /// A path of Vault to read for the host instead of rendering its pillar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<Box<VaultQuery>>,
}

impl Encoded for PillarTask {
    const KIND: u8 = 177;
}

/// The result of a [`PillarTask`].
#[derive(Serialize, Deserialize)]
pub enum PillarResult {
    /// The encoded [`saltern_wire::pillar::Pillar`], or the answer to [`PillarTask::vault`].
    Rendered(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The error message, which may quote values that are meant for other hosts.
    Failed(String),
}

impl Encoded for PillarResult {
    const KIND: u8 = 178;
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "tunnel-pillar-task" => PillarTask,
    "tunnel-pillar-result" => PillarResult,
);
