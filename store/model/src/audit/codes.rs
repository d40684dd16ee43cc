//! The target and the outcome of an audit entry, as codes with values.
//!
//! The audit log stores and hashes the codes, so the names of variants and fields are a stored
//! format. The text is made when an entry is read, and can be reworded at any time (ADR 111).

#![expect(missing_docs, reason = "the text of a variant documents it and its fields")]

use super::{AUDIT_TEXT_BYTES_MAX, DONE};
use crate::access::{Grant, Role};
use crate::automation::AutomationId;
use crate::automation::workflow::WorkflowKind;
use crate::reason::code;
use crate::refusal::CommandError;
use crate::secret::SecretReaders;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::duration::write_millis;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::id::TokenId;
use saltern_wire::master::Role as MasterRole;
use saltern_wire::stock::MinionKind;
use saltern_wire::target::TargetKind;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The object of an audited action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum AuditTarget {
    /// The action has no object.
    #[error("")]
    None,
    /// Names and ids with no words between them, or the text of a master's note.
    #[error("{0}")]
    Name(String),
    #[error("{uses} uses, {} s", ttl_ms / 1000)]
    JoinToken { uses: u32, ttl_ms: u64 },
    #[error("a master list that cannot be read")]
    UnreadableMasterList,
    #[error("master list {generation}.{version}: {}", describe_masters(masters))]
    MasterList { generation: u64, version: u64, masters: Vec<(String, MasterRole)> },
    #[error("replaces version {epoch} of the cluster encryption key")]
    KeyReplaced { epoch: u64 },
    #[error("version {epoch}, signed by master {master}")]
    KeyDrawn { epoch: u64, master: MasterId },
    #[error("distributed by master {dealer}, reported by master {witness}")]
    WrongShare { dealer: MasterId, witness: MasterId },
    #[error("among the masters {masters}")]
    CaHolders { masters: String },
    #[error("{entry} ({sender})")]
    SkippedEntry { entry: String, sender: String },
    #[error("round {round}")]
    CaRound { round: u64 },
    #[error("{name} ({id}), {grant}")]
    Token { name: String, id: TokenId, grant: GrantSummary },
    #[error("rules: {count}, token_expire: {}", write_millis(*token_expire_ms))]
    AccessRules { count: usize, token_expire_ms: u64 },
    #[error(
        "{}{}",
        id.map_or("Unix socket".into(), |id| format!("login {id}")),
        grant.as_ref().map(|grant| format!(", {grant}")).unwrap_or_default()
    )]
    Login { id: Option<TokenId>, grant: Option<GrantSummary> },
    #[error("{}", describe_keys(named, *count))]
    Keys { named: Vec<(MinionId, Fingerprint)>, count: usize },
    #[error("{function} on {} {expression:?} ({minions} minions), {jid}", kind.as_str())]
    Job { function: String, kind: TargetKind, expression: String, minions: u64, jid: JobId },
    #[error("a job that cannot be read")]
    UnreadableJob,
    #[error("for {minions}: {count} values of the grain {grain}")]
    EnrolmentGrain { minions: String, grain: String, count: usize },
    #[error(
        "for {minions}: {}",
        ids.iter().map(|id| format!("token {id}")).collect::<Vec<_>>().join(", ")
    )]
    EnrolmentTokens { minions: String, ids: Vec<TokenId> },
    #[error("{count} definitions: {names}")]
    Definitions { count: usize, names: String },
    #[error("{count} rules")]
    Rules { count: usize },
    #[error("{rule} for event {event}")]
    Retry { rule: AutomationId, event: Cursor },
    #[error("{id} of plan {plan} on {minions} minions")]
    Rollout { id: JobId, plan: String, minions: u64 },
    #[error("{rollout}, wave {wave}")]
    Wave { rollout: JobId, wave: u32 },
    #[error("{rule}, after {reactions} reactions to events that rules had caused")]
    Loop { rule: AutomationId, reactions: u64 },
    #[error("{target}, for event {event}")]
    ForEvent { target: Box<AuditTarget>, event: Cursor },
    #[error("{target}, for {}", Cause { due_ms: Some(*due_ms), ..Cause::of(schedule.clone()) })]
    ForOccurrence { target: Box<AuditTarget>, schedule: AutomationId, due_ms: u64 },
    #[error("{target}, for {} {jid}", kind.noun())]
    ForWorkflow { target: Box<AuditTarget>, kind: WorkflowKind, jid: JobId },
    #[error("{target}, for runner {jid}")]
    ForRunner { target: Box<AuditTarget>, jid: JobId },
    #[error("{}: {minions}", plural(*count, "key"))]
    ImportedKeys { count: u64, minions: String },
    #[error("{minion} to {to}")]
    Switch { minion: MinionId, to: MinionKind },
    #[error("{name}: {function} on {expression:?}")]
    SavedCommand { name: String, function: String, expression: String },
    #[error(
        "\"{expression}\" ({minions} minions){}: {reason}",
        duration_ms.map(|millis| format!(" for {}", human_millis(millis))).unwrap_or_default()
    )]
    Freeze { expression: String, minions: u64, duration_ms: Option<u64>, reason: String },
    #[error("\"{expression}\" ({minions} minions)")]
    Unfreeze { expression: String, minions: u64 },
    #[error("{name} for {readers}")]
    Secret { name: String, readers: SecretReaders },
    #[error("{name} ({kind}), tags {tag_prefix}")]
    Webhook { name: String, kind: String, tag_prefix: String },
    #[error("{tree}/{environment}: {} sources", kind.as_str())]
    Sources { tree: TreeKind, environment: Environment, kind: SourceKind },
    #[error("{count} lost revisions")]
    LostRevisions { count: usize },
    #[error("jump_ms = {jump_ms}")]
    ClockJump { jump_ms: u64 },
    #[error("{clocks}")]
    Clocks { clocks: LogicalTime },
    #[error(
        "{tree}/{environment}: revision {} to {}{}",
        from.map_or("none".into(), |from| from.short()),
        to.short(),
        source_commits.map(describe_commits).unwrap_or_default()
    )]
    Advance {
        tree: TreeKind,
        environment: Environment,
        from: Option<ObjectId>,
        to: ObjectId,
        source_commits: Option<(Option<ObjectId>, ObjectId)>,
    },
}

/// The result of an audited action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AuditOutcome {
    #[error("{DONE}")]
    Done,
    #[error(transparent)]
    Refused(CommandError),
    /// The text of a master's note, which is part of the log.
    #[error("{0}")]
    Note(String),
}

/// The permissions of a token as the audit log records them. Each list is joined into one string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantSummary {
    role: Role,
    /// The functions and the targets of each set of permissions.
    jobs: Vec<(String, String)>,
    push: String,
    /// The permissions for work on the masters, without the paths of URLs.
    masters: String,
}

impl AuditTarget {
    /// Returns the target that consists of one name or id.
    pub fn name(name: impl fmt::Display) -> Self {
        Self::Name(name.to_string())
    }

    /// Returns the form that is stored and hashed, with long values cut.
    pub fn code(&self) -> String {
        code::shorten(self, AUDIT_TEXT_BYTES_MAX)
    }
}

impl AuditOutcome {
    /// Returns the outcome of an action that has succeeded or was refused.
    pub fn of<T>(result: &Result<T, CommandError>) -> Self {
        result.as_ref().err().cloned().map_or(Self::Done, Self::Refused)
    }

    /// Returns the form that is stored and hashed, with long values cut.
    pub fn code(&self) -> String {
        code::shorten(self, AUDIT_TEXT_BYTES_MAX)
    }
}

impl GrantSummary {
    /// Returns the summary of `grant`.
    pub fn of(grant: &Grant) -> Self {
        let sets = grant.job_permissions().into_iter();
        let jobs = sets.map(|set| (set.allowed_functions().join(", "), set.targets.join(", ")));
        Self {
            role: grant.role,
            jobs: jobs.collect(),
            push: grant.push.join(", "),
            masters: grant.public_master_permissions().join("; "),
        }
    }
}

impl fmt::Display for GrantSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (functions, targets) in &self.jobs {
            let action =
                if functions.is_empty() { "read".into() } else { format!("{functions} on") };
            parts.push(format!("{action} {targets}"));
        }
        if !self.push.is_empty() {
            parts.push(format!("push to {}", self.push));
        }
        if !self.masters.is_empty() {
            parts.push(self.masters.clone());
        }

        if parts.is_empty() {
            return write!(out, "{}", self.role);
        }
        write!(out, "{}: {}", self.role, parts.join("; "))
    }
}

/// Describes `count` minion keys, of which the first are `named`.
fn describe_keys(named: &[(MinionId, Fingerprint)], count: usize) -> String {
    let name =
        |(minion, key): &(MinionId, Fingerprint)| format!("{minion} ({:.16})", key.to_string());
    let names = named.iter().map(name).collect::<Vec<_>>().join(", ");
    match count {
        0 => "no key".into(),
        _ if count > named.len() => format!("{names} and others, {count} keys"),
        _ => names,
    }
}

fn describe_masters(masters: &[(String, MasterRole)]) -> String {
    let name = |(name, role): &(String, MasterRole)| match role {
        MasterRole::Voter => name.clone(),
        MasterRole::Learner => format!("{name} (learner)"),
    };
    masters.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn describe_commits((from, to): (Option<ObjectId>, ObjectId)) -> String {
    format!(", commit {} to {to}", from.map_or("none".into(), |from| from.to_string()))
}

#[cfg(test)]
saltern_formats::fixtures!(
    code::bytes,
    "wire-audit-target" => AuditTarget,
    "wire-audit-outcome" => AuditOutcome,
);
