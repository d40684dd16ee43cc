//! The audit log, which records who did what. It covers every command that an actor requested, with
//! its outcome, and actions that masters report without a command of their own.
//!
//! # Invariants
//!
//! - An actor's command produces exactly one audit entry, when its log entry is applied. This
//!   includes a rejected command, but not a retried request.
//! - Audit entries are numbered without gaps and form a hash chain ([`saltern_wire::audit`]).
//! - Each entry is retained for `audit_keep_seconds`, however much is written after it, and is
//!   deleted soon afterwards.

use super::tick::time_before;
use super::{ApplyError, Transaction};
use crate::command::{
    AccessCommand, Applied, AuditCommand, AutomationCommand, Command, JobCommand, KeyCommand,
    MasterCommand, Proposal, Reply, SecretCommand, SettingsCommand,
};
use crate::error::StoreError;
use crate::gateway::GatewayCommand;
use crate::index::Index;
use crate::table::audit;
use crate::webhook::WebhookCommand;
use saltern_wire::MinionId;
use saltern_wire::access::{Actor, Role};
use saltern_wire::audit::{AuditEntry, DONE, truncate_audit_text};
use saltern_wire::automation::AutomationId;
use saltern_wire::crypto::{Fingerprint, Signed};
use saltern_wire::job::Job;
use saltern_wire::master::{self, MasterList, MasterRecord};
use std::time::Duration;

/// The maximum number of expired audit entries that one periodic `Tick` command deletes. That takes
/// a fraction of a millisecond.
const DELETIONS_PER_TICK_MAX: u64 = 512;

/// The maximum number of minion keys that an audit entry lists by name. If there are more, the
/// total count follows the list.
const KEYS_NAMED_MAX: usize = 3;

/// Appends an audit entry for `proposal` and its result, unless the proposal is routine work of a
/// master.
///
/// Fails only on a storage error.
pub(super) fn record_proposal(
    tx: &mut Transaction<'_>,
    proposal: &Proposal,
    applied: &Applied,
) -> Result<(), StoreError> {
    let actor = match &proposal.actor {
        Some(actor) => actor,
        None if is_routine(&proposal.command) => return Ok(()),
        None => &implied_actor(tx.index, proposal),
    };
    let (action, target) = describe(tx.index, &proposal.command);

    let outcome = match (&proposal.command, applied) {
        (Command::Audit(AuditCommand::Note { outcome: Some(outcome), .. }), Ok(_)) => {
            truncate_audit_text(outcome)
        }
        (_, Ok(_)) => DONE.into(),
        (_, Err(refused)) => truncate_audit_text(&refused.to_string()),
    };
    append(tx, actor, truncate_audit_text(&action), truncate_audit_text(&target), outcome)
}

/// Returns the actor of a proposal that names none: the calling minion for a peer's job, the
/// owner for a sign-in, and otherwise the master that made the proposal.
fn implied_actor(index: &Index, proposal: &Proposal) -> Actor {
    if let Command::Access(AccessCommand::LogIn { owner, .. }) = &proposal.command {
        return super::login::actor_of(index, owner);
    }
    if let Command::Job(JobCommand::Open { job }) = &proposal.command
        && let Some(caller) = job.decode_unverified().ok().and_then(|job| job.peer)
    {
        return Actor { name: format!("minion {caller}"), role: Role::Operator, token: None };
    }
    Actor { name: format!("master {}", proposal.by), role: Role::Admin, token: None }
}

/// Appends an audit entry for something that the reactor rule or schedule `rule` did.
///
/// Fails only on a storage error.
pub(super) fn record_rule_action(
    tx: &mut Transaction<'_>,
    rule: &AutomationId,
    action: &str,
    target: &str,
    outcome: &str,
) -> Result<(), StoreError> {
    let row = tx.index.automations.rows.get(rule);
    let noun = row.map_or("rule", |row| row.automation.definition.noun());
    let actor = Actor { name: format!("{noun} {rule}"), role: Role::Operator, token: None };
    record_action(tx, &actor, action, target, outcome)
}

/// Appends an audit entry for something that a step did on behalf of `actor`.
///
/// Fails only on a storage error.
pub(super) fn record_action(
    tx: &mut Transaction<'_>,
    actor: &Actor,
    action: &str,
    target: &str,
    outcome: &str,
) -> Result<(), StoreError> {
    append(tx, actor, action.into(), truncate_audit_text(target), truncate_audit_text(outcome))
}

/// Returns whether `command` is routine: masters propose it on their own, and it neither grants a
/// permission nor starts a job.
///
/// Every other command is audited even if it names no requesting user or token, because a hostile
/// master would simply leave that out.
fn is_routine(command: &Command) -> bool {
    match command {
        Command::Tick
        | Command::Key(KeyCommand::Submit { .. })
        | Command::Minion(_)
        | Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        )
        | Command::Mine(_)
        | Command::Level { .. }
        | Command::Access(AccessCommand::SignOut { .. })
        | Command::Audit(_) => true,
        // This command writes its entry itself, while the owner of the login is still known.
        Command::Access(AccessCommand::LogOut { .. }) => true,
        // These create the cluster or complete an audited `Plan` or `Share` command.
        Command::Master(MasterCommand::Bootstrap { .. } | MasterCommand::MasterList { .. })
        | Command::Secret(SecretCommand::Shared { .. }) => true,
        Command::Settings(SettingsCommand::Set { name, .. }) => name == "drill_canary",
        // The event of a delivery names its webhook, and deliveries can be frequent.
        Command::Webhook(command) => matches!(command, WebhookCommand::Deliver { .. }),
        Command::Gateway(command) => {
            matches!(command, GatewayCommand::Submit { .. } | GatewayCommand::Claim(_))
        }
        Command::Event(_) => false,
        // An admin has granted what a step does, and its reactions have their own history. A step
        // audits its changes of keys and its outside calls itself.
        Command::Automation(command) => {
            matches!(command, AutomationCommand::Step(_) | AutomationCommand::MoveCursors(_))
        }
        Command::Files(_) => false,
        Command::Pillar(_) | Command::Freeze(_) | Command::Saved(_) => false,
        Command::Key(_)
        | Command::Job(_)
        | Command::Master(_)
        | Command::Secret(_)
        | Command::Access(_) => false,
    }
}

/// Applies an audit command, which changes nothing by itself and never fails. [`record_proposal`]
/// writes the audit entry for the action that the command reports.
pub(super) fn apply(_: &AuditCommand) -> Result<Reply, ApplyError> {
    Ok(Reply::Done)
}

/// Appends an entry to the audit log, linked to the previous entry by that entry's hash.
fn append(
    tx: &mut Transaction<'_>,
    actor: &Actor,
    action: String,
    target: String,
    outcome: String,
) -> Result<(), StoreError> {
    let mut head = tx.index.audit;

    // For a token, record the role stored in the tables, or `Viewer` if the token is gone. Without
    // a token, a master vouches for the role that the proposal states.
    let role = actor.token.map_or(actor.role, |id| {
        tx.index.access.get(&id).map_or(Role::Viewer, |row| row.grant.role)
    });
    let entry = AuditEntry {
        number: head.last + 1,
        revision: saltern_wire::LogIndex(tx.log_index),
        time: tx.time,
        actor: truncate_audit_text(&actor.name),
        role,
        token: actor.token,
        action,
        target,
        outcome,
        via: tx.proposer,
        previous: head.hash,
    };

    audit::put(&mut tx.overlay, &entry);
    head.last = entry.number;
    head.hash = entry.hash();
    set_head(tx, head);
    Ok(())
}

/// Deletes the oldest audit entries that have outlived `audit_keep_seconds`, up to
/// [`DELETIONS_PER_TICK_MAX`] of them. The periodic `Tick` command calls this.
///
/// Fails if an entry is missing or cannot be read.
pub(super) fn delete_expired(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut head = tx.index.audit;
    let Some(cutoff) =
        time_before(tx.time, Duration::from_secs(tx.index.settings.audit_keep_seconds))
    else {
        return Ok(());
    };

    let first_before = head.first;
    while head.first <= head.last && head.first - first_before < DELETIONS_PER_TICK_MAX {
        let entry = audit::get(&tx.overlay, head.first)?;
        let entry = entry.ok_or_else(|| {
            StoreError::corrupt("the audit log", format!("entry {} is missing", head.first))
        })?;
        if entry.time >= cutoff {
            break;
        }

        audit::delete(&mut tx.overlay, head.first);
        head.first += 1;
    }

    if head.first > first_before {
        set_head(tx, head);
    }

    Ok(())
}

fn set_head(tx: &mut Transaction<'_>, head: saltern_wire::audit::AuditHead) {
    tx.index.audit = head;
    tx.audit_head_dirty = true;
}

/// Returns the action and the target of `command` for the audit log. For example, pausing a job
/// gives `job.pause` and the jid.
pub(crate) fn describe(index: &Index, command: &Command) -> (String, String) {
    let (action, target) = match command {
        Command::Tick => ("tick", String::new()),
        Command::Key(KeyCommand::Submit { minion, .. }) => ("key.submit", minion.to_string()),
        Command::Key(KeyCommand::Cloned { minion, .. }) => ("key.cloned", minion.to_string()),
        Command::Key(KeyCommand::Enrolment(command)) => super::enrolment::describe(command),
        Command::Key(KeyCommand::Accept { keys, .. }) => ("key.accept", describe_keys(keys)),
        Command::Key(KeyCommand::Reject { keys, .. }) => ("key.reject", describe_keys(keys)),
        Command::Key(KeyCommand::Delete { keys, .. }) => ("key.delete", describe_keys(keys)),
        Command::Minion(_) => ("minion.report", String::new()),
        Command::Job(JobCommand::Open { job } | JobCommand::OpenBatch { job, .. }) => {
            ("job.start", describe_job(job))
        }
        Command::Job(JobCommand::Pause { jid, paused: true, .. }) => ("job.pause", jid.to_string()),
        Command::Job(JobCommand::Pause { jid, paused: false, .. }) => {
            ("job.resume", jid.to_string())
        }
        Command::Job(JobCommand::End { jid, .. }) => ("job.kill", jid.to_string()),
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        ) => ("job.record", String::new()),
        Command::Event(crate::command::EventCommand::Send { tag, .. }) => {
            ("event.send", tag.clone())
        }
        Command::Webhook(command) => super::webhook::describe(command),
        Command::Automation(command) => super::automation::describe(command),
        Command::Gateway(command) => super::gateway::describe(command),
        Command::Saved(change) => super::saved_command::describe(change),
        Command::Freeze(command) => super::freeze::describe(command),
        Command::Pillar(command) => super::pillar::describe(command),
        Command::Mine(_) => ("mine.report", String::new()),
        Command::Master(MasterCommand::Bootstrap { cluster, .. }) => {
            ("cluster.found", cluster.to_string())
        }
        Command::Master(MasterCommand::Token { uses, ttl_ms, .. }) => {
            ("cluster.join-token", format!("{uses} uses, {} s", ttl_ms / 1000))
        }
        Command::Master(MasterCommand::Join { name, .. }) => ("cluster.join", name.clone()),
        // `Plan` proposes the next master list, and `MasterList` installs it once it is signed.
        Command::Master(MasterCommand::Plan { master_list }) => {
            ("cluster.members", describe_members(master_list))
        }
        Command::Master(MasterCommand::MasterList { master_list }) => (
            "cluster.directory",
            master_list.decode_unverified().map_or_else(
                |_| "a master list that cannot be read".into(),
                |next| describe_members(&next),
            ),
        ),
        Command::Master(MasterCommand::Rejoin { name, .. }) => ("cluster.rejoin", name.clone()),
        Command::Master(MasterCommand::ForceNewCluster { cluster, .. }) => {
            ("cluster.refound", cluster.to_string())
        }
        Command::Settings(SettingsCommand::Set { name, value }) => {
            ("config.set", format!("{name} = {value}"))
        }
        Command::Level { level } => ("level.raise", level.to_string()),
        // `Want`, `Draw` and `Rotate` request, announce and activate a new version (epoch) of the
        // secret that all masters share.
        Command::Secret(SecretCommand::Want { epoch }) => {
            ("secret.rotate", format!("replaces version {epoch} of the cluster encryption key"))
        }
        Command::Secret(SecretCommand::Draw(drawn)) => {
            ("secret.draw", format!("version {}, signed by master {}", drawn.epoch, drawn.drawer))
        }

        // The CA's private key is split among the masters. `Accuse` reports a wrong part of it.
        // `Share` starts a redistribution, and `Shared` completes one.
        Command::Secret(SecretCommand::Accuse(accusation)) => (
            "ca.wrong-part",
            format!(
                "distributed by master {}, reported by master {}",
                accusation.dealer, accusation.witness
            ),
        ),
        Command::Secret(SecretCommand::Rotate { epoch, .. }) => ("secret.put", epoch.to_string()),
        Command::Secret(SecretCommand::Share { holders, .. }) => {
            let holders: Vec<String> = holders.iter().map(ToString::to_string).collect();
            ("ca.share", format!("among the masters {}", holders.join(", ")))
        }
        Command::Secret(SecretCommand::Shared { holders }) => {
            ("ca.shared", format!("round {}", holders.number))
        }
        Command::Access(AccessCommand::Create { id, name, grant, .. }) => (
            "token.create",
            format!("{name} ({id}), {}{}", grant.role, describe_grant_limits(grant)),
        ),
        // Only the id is known if the token is gone. The audit entry for its creation has the name.
        Command::Access(AccessCommand::Revoke { id }) => match index.access.get(id) {
            Some(row) => ("token.revoke", format!("{} ({id})", row.name)),
            None => ("token.revoke", id.to_string()),
        },
        Command::Access(AccessCommand::SignOut { .. }) => ("page.sign-out", String::new()),
        Command::Access(AccessCommand::SetRules { rules }) => {
            let lifetime = saltern_wire::duration::write_millis(rules.token_expire_ms);
            ("access.push", format!("rules: {}, token_expire: {lifetime}", rules.rules.len()))
        }
        Command::Access(AccessCommand::LogIn { owner, login }) => {
            let mut target = login.map_or("Unix socket".into(), |key| format!("login {}", key.id));
            if let Some(row) = index.access.get(&owner.token_id()) {
                target =
                    format!("{target}, {}{}", row.grant.role, describe_grant_limits(&row.grant));
            }
            ("login.start", target)
        }
        Command::Access(AccessCommand::LogOut { id }) => ("login.end", format!("login {id}")),
        Command::Files(command) => super::files::describe(index, command),
        // A note supplies its own action and target.
        Command::Audit(AuditCommand::Note { action, target, .. }) => {
            return (action.clone(), target.clone());
        }
    };

    (action.to_owned(), target)
}

/// Describes what a viewer's token may read, or what an operator's token may run and push, as a
/// suffix for an audit entry. Returns an empty string for a token that only its role limits.
fn describe_grant_limits(grant: &saltern_wire::access::Grant) -> String {
    if grant.role == Role::Viewer && !grant.targets.is_empty() {
        return format!(": read {}", grant.targets.join(", "));
    }
    if grant.role != Role::Operator {
        return String::new();
    }

    let mut parts = Vec::new();
    for set in grant.job_permissions() {
        let functions = set.allowed_functions().join(", ");
        let action = if functions.is_empty() { "read".into() } else { format!("{functions} on") };
        parts.push(format!("{action} {}", set.targets.join(", ")));
    }
    if !grant.push.is_empty() {
        parts.push(format!("push to {}", grant.push.join(", ")));
    }
    parts.extend(grant.public_master_permissions());
    format!(": {}", parts.join("; "))
}

/// Describes minion keys for the audit log, naming at most [`KEYS_NAMED_MAX`] of them.
pub(super) fn describe_keys(keys: &[(MinionId, Fingerprint)]) -> String {
    let name =
        |(minion, key): &(MinionId, Fingerprint)| format!("{minion} ({:.16})", key.to_string());
    let named: Vec<String> = keys.iter().take(KEYS_NAMED_MAX).map(name).collect();
    match keys.len() {
        0 => "no key".into(),
        many if many > KEYS_NAMED_MAX => format!("{} and others, {many} keys", named.join(", ")),
        _ => named.join(", "),
    }
}

/// Describes a job for the audit log, without its arguments.
pub(super) fn describe_job(job: &Signed<Job>) -> String {
    match job.decode_unverified() {
        Ok(job) => format!(
            "{} on {} {:?} ({} minions), {}",
            job.function,
            job.target.kind.as_str(),
            job.target.expression,
            job.targets.len(),
            job.jid
        ),
        Err(_) => "a job that cannot be read".into(),
    }
}

fn describe_members(master_list: &MasterList) -> String {
    let name = |record: &MasterRecord| match record.role {
        master::Role::Voter => record.name.clone(),
        master::Role::Learner => format!("{} (learner)", record.name),
    };
    let names: Vec<String> = master_list.masters.iter().map(name).collect();
    format!("master list {}.{}: {}", master_list.generation, master_list.version, names.join(", "))
}
