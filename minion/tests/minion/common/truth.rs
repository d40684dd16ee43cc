//! What the scripted masters agree on, and what a test wants of them.

use saltern_wire::batch::SlotVerdict;
use saltern_wire::handshake::slot::Slot;
use saltern_wire::job::Outcome;
use saltern_wire::mine::MineStamp;
use saltern_wire::session::{CallError, SessionRole, ToMinion};
use saltern_wire::{JobId, Map, MasterId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// What the masters agree on.
pub struct Truth {
    pub returns: BTreeMap<JobId, Vec<(Outcome, MasterId)>>,
    pub(super) parts: BTreeMap<(JobId, [u8; 32]), BTreeMap<u16, Vec<u8>>>,
    pub accepted: BTreeSet<JobId>,
    /// How often the slot of each batched job was claimed.
    pub claims: BTreeMap<JobId, u32>,
    /// The answers to those claims. The outcome of a claim without one is unknown.
    pub slot_verdicts: BTreeMap<JobId, SlotVerdict>,
    /// While this is `Some`, claims get no answer, and their sequence numbers are collected here.
    pub unanswered_claims: Option<Vec<u64>>,
    pub facts: Option<Map>,
    pub mine: BTreeMap<String, (MineStamp, Option<Value>)>,
    pub refuse: Option<CallError>,
    pub attaches: u32,
    /// What minions asked credit for.
    pub wants: Vec<u64>,
    /// Calls with more returns than the window and the last credit allow, of sessions that were
    /// given some.
    pub overdrawn: u32,
    /// What sessions were said to be, in order.
    pub roles: Vec<(MasterId, SessionRole)>,
    /// Round trips that were told, by the master that heard it and whether the session worked.
    pub round_trips: Vec<(MasterId, bool, u64)>,
    /// The cluster's feature level.
    pub level: u32,
    /// Masters that live and are of no use.
    pub lame: BTreeMap<MasterId, Lame>,
    /// What masters with a queue tell the next ones who come, one each.
    pub slots: Vec<(MasterId, Slot)>,
    /// What a master says before it proves that its master list is the newest.
    pub before_proof: Vec<ToMinion>,
    /// Why the minion cannot reach a fan-out, according to its last report.
    pub fanout_error: Option<String>,
}

impl Default for Truth {
    fn default() -> Self {
        Self {
            returns: BTreeMap::new(),
            parts: BTreeMap::new(),
            accepted: BTreeSet::new(),
            claims: BTreeMap::new(),
            slot_verdicts: BTreeMap::new(),
            unanswered_claims: None,
            facts: None,
            mine: BTreeMap::new(),
            refuse: None,
            attaches: 0,
            wants: Vec::new(),
            overdrawn: 0,
            roles: Vec::new(),
            round_trips: Vec::new(),
            level: saltern_wire::level::LEVEL,
            lame: BTreeMap::new(),
            slots: Vec::new(),
            before_proof: Vec::new(),
            fanout_error: None,
        }
    }
}

/// What a master that answers every ping does not do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lame {
    /// It never says what it thinks of the minion's key.
    Mute,
    /// It never grants its fan-out.
    NoGrant,
    /// It has no quorum, and says so.
    NoQuorum,
    /// It answers every call with "busy".
    Busy,
    /// It answers no call.
    Deaf,
}
