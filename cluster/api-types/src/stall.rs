//! The types that describe stalled work, and reactor rules that keep triggering themselves (ADR
//! 134).
//!
//! The warnings in the cluster's status and the metrics are both built from these types, so they
//! cannot disagree.

use crate::wording::automation_command;
use crate::{ClusterWarning, Resource};
use saltern_model::automation::AutomationId;
use saltern_wire::LogicalTime;
use saltern_wire::time::human;

/// The value of [`ClusterWarning::check`] in a warning about stalled work.
pub const STALL_CHECK: &str = "stalls";

/// The kind of work that is stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallKind {
    /// A schedule of the cluster.
    Schedule,
    /// A reactor rule.
    Rule,
    /// A batch job that is not reported as part of a schedule, a rule, an orchestration or a
    /// rollout. Usually an operator has started it.
    Batch,
    /// An orchestration.
    Orchestration,
    /// A rollout.
    Rollout,
    /// A returner.
    Returner,
}

/// Work, such as a schedule or a batch, that has made no progress for much longer than is normal
/// for it. `runbook/stalled.md` lists the time limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// The kind of the work.
    pub kind: StallKind,
    /// The name of the schedule, rule or returner, or the id of the batch, orchestration or
    /// rollout.
    pub subject: String,
    /// The cluster time at which the wait began, such as the time at which a minion went offline.
    /// The work is reported as stalled only once the wait has lasted too long.
    pub since: LogicalTime,
    /// A description of what the work is waiting for, such as `a free job slot`. It becomes a label
    /// of a metric, so it must stay the same while the stall lasts, and be the same on all masters.
    pub waits_for: String,
    /// Advice for the operator, which names the commands that diagnose or end the stall.
    pub remedy: String,
}

/// A reactor rule that appears to trigger itself: each job that it runs on a minion is followed by
/// another event from that minion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleLoop {
    /// The name of the rule.
    pub rule: AutomationId,
    /// The id of the minion that sends the events, or the text `a minion` if the caller is not
    /// allowed to read that minion.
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
            about: self.resource(),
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

    /// Returns the work that is stalled, or `None` if `subject` does not suit the kind.
    fn resource(&self) -> Option<Resource> {
        match self.kind {
            StallKind::Schedule | StallKind::Rule | StallKind::Returner => {
                Some(Resource::Automation(AutomationId(self.subject.clone())))
            }
            StallKind::Batch => self.subject.parse().ok().map(Resource::Job),
            StallKind::Orchestration => self.subject.parse().ok().map(Resource::Orchestration),
            StallKind::Rollout => self.subject.parse().ok().map(Resource::Rollout),
        }
    }
}

impl RuleLoop {
    /// Returns the warning about the loop.
    pub fn warning(&self) -> ClusterWarning {
        ClusterWarning {
            check: "reactor".into(),
            subject: self.rule.to_string(),
            about: Some(Resource::Automation(self.rule.clone())),
            text: format!(
                "the rule seems to react to its own effects: for over a minute, {} has sent a new \
                 event after each of the rule's jobs",
                self.sender
            ),
            remedy: format!(
                "run `{}`, and break the loop as runbook/reactor.md describes",
                automation_command("pause", &self.rule)
            ),
            is_error: false,
        }
    }
}
