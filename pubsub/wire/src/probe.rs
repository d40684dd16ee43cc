//! The probe, with which a guarded run checks that its host can still connect to a master
//! (ADR 148).
//!
//! ```text
//!   minion ── new connection, handshake ──▶ master
//!          ── Probe, instead of Attach ───▶
//!          ◀── Probed, or Bye ─────────────         the connection is closed
//! ```
//!
//! A probe never becomes a session. Both messages are padded to several packets, because a path
//! that drops only full-sized packets passes a handshake, but no job.

use crate::crypto::Signed;
use crate::id::MasterId;
use crate::limits::PROBE_PADDING_BYTES;
use crate::master::MasterList;
use serde::{Deserialize, Serialize};

/// A minion's question whether the master would serve its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeRequest {
    /// The master on the minion's host, if the answering master must be able to connect to it.
    pub own_master: Option<MasterId>,
    #[serde(with = "serde_bytes")]
    padding: Vec<u8>,
}

impl ProbeRequest {
    /// Creates a padded request.
    pub fn new(own_master: Option<MasterId>) -> Self {
        Self { own_master, padding: vec![0; PROBE_PADDING_BYTES] }
    }
}

/// A master's response to the probe of a minion whose key is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResponse {
    /// The result of the probe.
    pub verdict: ProbeVerdict,
    /// The newest master list that the master has. It lets the minion trust a new master.
    pub master_list: Option<Signed<MasterList>>,
    #[serde(with = "serde_bytes")]
    padding: Vec<u8>,
}

impl ProbeResponse {
    /// Creates a padded response.
    pub fn new(verdict: ProbeVerdict, master_list: Option<Signed<MasterList>>) -> Self {
        Self { verdict, master_list, padding: vec![0; PROBE_PADDING_BYTES] }
    }
}

/// The result of the probe of a minion whose key is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeVerdict {
    /// The master has found nothing wrong.
    Passed,
    /// The master cannot connect to [`ProbeRequest::own_master`], for the given reason.
    OwnMasterUnreachable(String),
}
