//! Work that makes no progress, and rules that react to their own effects (ADR 134).
//!
//! The cluster's status and the metrics report both from these types, so they cannot disagree.

use crate::ClusterWarning;
use saltern_model::automation::AutomationId;
use saltern_wire::LogicalTime;
use saltern_wire::time::human;

/// The `check` of the warnings about stalled work.
pub const STALL_CHECK: &str = "stalls";

/// The kind of work that is stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallKind {
    /// A schedule of the cluster.
    Schedule,
    /// A reactor rule.
    Rule,
    /// A batch that belongs to no other work.
    Batch,
    /// An orchestration.
    Orchestration,
    /// A rollout.
    Rollout,
    /// A returner.
    Returner,
}

/// Work that has made no progress for several of its own intervals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// The kind of the work.
    pub kind: StallKind,
    /// The name or the id of the work.
    pub subject: String,
    /// The cluster time since which the work waits.
    pub since: LogicalTime,
    /// The thing that the work waits for. The text is a label of a metric, so it stays the same
    /// while the stall lasts, and is the same on all masters.
    pub waits_for: String,
    /// The commands that end the stall.
    pub remedy: String,
}

/// A rule that appears to react to the effects of its own jobs on a minion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleLoop {
    /// The name of the rule.
    pub rule: AutomationId,
    /// The id of the minion, or `a minion` if the reader may not know it.
    pub sender: String,
}

impl StallKind {
    /// Every kind.
    pub const ALL: [Self; 6] = [
        Self::Schedule,
        Self::Rule,
        Self::Batch,
        Self::Orchestration,
        Self::Rollout,
        Self::Returner,
    ];

    /// Returns the word for the kind, such as `schedule`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Schedule => "schedule",
            Self::Rule => "rule",
            Self::Batch => "batch",
            Self::Orchestration => "orchestration",
            Self::Rollout => "rollout",
            Self::Returner => "returner",
        }
    }
}

impl Stall {
    /// Returns the warning about the stall, at the cluster time `now`.
    pub fn warning(&self, now: LogicalTime) -> ClusterWarning {
        ClusterWarning {
            check: STALL_CHECK.into(),
            subject: self.subject.clone(),
            text: format!(
                "the {} is stalled: it has waited {} for {}",
                self.kind.as_str(),
                human(now.since(self.since)),
                self.waits_for
            ),
            remedy: self.remedy.clone(),
            is_error: true,
        }
    }
}

impl RuleLoop {
    /// Returns the warning about the loop.
    pub fn warning(&self) -> ClusterWarning {
        ClusterWarning {
            check: "reactor".into(),
            subject: self.rule.to_string(),
            text: format!(
                "the rule seems to react to its own effects: for over a minute, {} has sent a new \
                 event after each of the rule's jobs",
                self.sender
            ),
            remedy: "run `saltern automation pause NAME`, and break the loop as \
                     runbook/reactor.md describes"
                .into(),
            is_error: false,
        }
    }
}
