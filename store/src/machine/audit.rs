//! The audit log, which records who did what. It covers every command that an actor requested, with
//! its outcome, and actions that masters report without a command of their own.
//!
//! # Invariants
//!
//! - An actor's command produces exactly one audit entry, when its log entry is applied. This
//!   includes a rejected command, but not a retried request.
//! - Audit entries are numbered without gaps and form a hash chain ([`saltern_model::audit`]).
//! - Each entry is retained for `audit_keep_seconds`, however much is written after it, and is
//!   deleted soon afterwards.

use super::tick::retention_cutoff;
use super::{ApplyError, Transaction, names};
use crate::command::{
    AccessCommand, Applied, AuditCommand, AutomationCommand, Command, JobCommand, KeyCommand,
    MasterCommand, Proposal, Reply, SecretCommand, SettingsCommand,
};
use crate::error::StoreError;
use crate::gateway::GatewayCommand;
use crate::index::Index;
use crate::table::{absent_if_bad, audit};
use crate::webhook::WebhookCommand;
use saltern_model::access::{Actor, Role};
use saltern_model::audit::{
    AuditOutcome, AuditRecord, AuditTarget, GrantSummary, truncate_audit_text,
};
use saltern_model::automation::AutomationId;
use saltern_wire::MinionId;
use saltern_wire::crypto::{Fingerprint, Signed};
use saltern_wire::job::Job;
use saltern_wire::master::MasterList;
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
            AuditOutcome::Note(outcome.clone())
        }
        (_, applied) => AuditOutcome::of(applied),
    };
    record_action(tx, actor, &action, &target, &outcome)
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
        return Actor { name: names::minion(&caller), role: Role::Operator, token: None };
    }
    Actor { name: names::master(proposal.by), role: Role::Admin, token: None }
}

/// Appends an audit entry for something that the reactor rule or schedule `rule` did.
///
/// Fails only on a storage error.
pub(super) fn record_rule_action(
    tx: &mut Transaction<'_>,
    rule: &AutomationId,
    action: &str,
    target: &AuditTarget,
    outcome: &AuditOutcome,
) -> Result<(), StoreError> {
    let row = tx.index.automations.rows.get(rule);
    let noun = row.map_or("rule", |row| row.automation.definition.noun());
    let actor = Actor { name: names::automation(noun, rule), role: Role::Operator, token: None };
    record_action(tx, &actor, action, target, outcome)
}

/// Appends an audit entry for something that was done on behalf of `actor`. The entry is linked to
/// the previous one by that entry's hash.
///
/// Fails only on a storage error.
pub(super) fn record_action(
    tx: &mut Transaction<'_>,
    actor: &Actor,
    action: &str,
    target: &AuditTarget,
    outcome: &AuditOutcome,
) -> Result<(), StoreError> {
    let mut head = tx.index.audit;

    // For a token, record the role stored in the tables, or `Viewer` if the token is gone. Without
    // a token, a master vouches for the role that the proposal states.
    let role = actor.token.map_or(actor.role, |id| {
        tx.index.access.get(&id).map_or(Role::Viewer, |row| row.grant.role)
    });
    let entry = AuditRecord {
        number: head.last + 1,
        revision: saltern_wire::LogIndex(tx.log_index),
        time: tx.time,
        actor: truncate_audit_text(&actor.name),
        role,
        token: actor.token,
        action: truncate_audit_text(action),
        target: target.code(),
        outcome: outcome.code(),
        via: tx.proposer,
        previous: head.hash,
    };

    audit::put(&mut tx.overlay, &entry);
    head.last = entry.number;
    head.hash = entry.hash();
    set_head(tx, head);
    Ok(())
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
            matches!(
                command,
                AutomationCommand::Step(_)
                    | AutomationCommand::MoveCursors(_)
                    | AutomationCommand::ExpireOffline(_)
            )
        }
        Command::Files(_) | Command::Repair(_) => false,
        Command::Pillar(_) | Command::Freeze(_) | Command::Saved(_) | Command::Clock(_) => false,
        Command::Key(_)
        | Command::Job(_)
        | Command::Master(_)
        | Command::Secret(_)
        | Command::Access(_) => false,
    }
}

/// Applies an audit command, which changes nothing by itself. [`record_proposal`] writes the audit
/// entry for the action that the command reports.
///
/// Fails only with the refusal that the command carries.
pub(super) fn apply(command: &AuditCommand) -> Result<Reply, ApplyError> {
    match command {
        AuditCommand::Note { .. } => Ok(Reply::Done),
        AuditCommand::Refuse { refusal, .. } => Err(ApplyError::Refused(refusal.as_ref().clone())),
    }
}

/// Deletes the oldest audit entries that have outlived `audit_keep_seconds`, up to
/// [`DELETIONS_PER_TICK_MAX`] of them. The periodic `Tick` command calls this.
///
/// Fails only on a storage error.
pub(super) fn delete_expired(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut head = tx.index.audit;
    let Some(cutoff) =
        retention_cutoff(tx, Duration::from_secs(tx.index.settings.audit_keep_seconds))
    else {
        return Ok(());
    };

    let first_before = head.first;
    let last = head.last.min(head.first + DELETIONS_PER_TICK_MAX - 1);
    for number in head.first..=last {
        // An entry that is bad, or was discarded, has no known time. It expires with the next one.
        let Some(entry) = absent_if_bad(audit::get(&tx.overlay, number))? else { continue };
        if entry.time >= cutoff {
            break;
        }

        for expired in head.first..=number {
            audit::delete(&mut tx.overlay, expired);
        }
        head.first = number + 1;
    }

    if head.first > first_before {
        set_head(tx, head);
    }

    Ok(())
}

fn set_head(tx: &mut Transaction<'_>, head: saltern_model::audit::AuditHead) {
    tx.index.audit = head;
    tx.audit_head_dirty = true;
}

/// Returns the action and the target of `command` for the audit log. For example, pausing a job
/// gives `job.pause` and the jid.
pub(crate) fn describe(index: &Index, command: &Command) -> (String, AuditTarget) {
    let (action, target) = match command {
        Command::Tick => ("tick", AuditTarget::None),
        Command::Key(KeyCommand::Submit { minion, .. }) => {
            ("key.submit", AuditTarget::name(minion))
        }
        Command::Key(KeyCommand::Cloned { minion, .. }) => {
            ("key.cloned", AuditTarget::name(minion))
        }
        Command::Key(KeyCommand::Enrolment(command)) => super::enrolment::describe(command),
        Command::Key(KeyCommand::Accept { keys, .. }) => ("key.accept", describe_keys(keys)),
        Command::Key(KeyCommand::Reject { keys, .. }) => ("key.reject", describe_keys(keys)),
        Command::Key(KeyCommand::Delete { keys, .. }) => ("key.delete", describe_keys(keys)),
        Command::Minion(_) => ("minion.report", AuditTarget::None),
        Command::Job(JobCommand::Open { job } | JobCommand::OpenBatch { job, .. }) => {
            ("job.start", describe_job(job))
        }
        Command::Job(JobCommand::Pause { jid, paused: true, .. }) => {
            ("job.pause", AuditTarget::name(jid))
        }
        Command::Job(JobCommand::Pause { jid, paused: false, .. }) => {
            ("job.resume", AuditTarget::name(jid))
        }
        Command::Job(JobCommand::End { jid, .. }) => ("job.kill", AuditTarget::name(jid)),
        Command::Job(JobCommand::GiveUp { jid, minions }) => {
            let names: Vec<&str> = minions.iter().map(MinionId::as_str).collect();
            ("job.give-up", AuditTarget::name(format!("{jid}: {}", names.join(", "))))
        }
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        ) => ("job.record", AuditTarget::None),
        Command::Event(crate::command::EventCommand::Send { tag, .. }) => {
            ("event.send", AuditTarget::name(tag))
        }
        Command::Webhook(command) => super::webhook::describe(command),
        Command::Automation(command) => super::automation::describe(command),
        Command::Gateway(command) => super::gateway::describe(command),
        Command::Repair(command) => super::repair::describe(command),
        Command::Saved(change) => super::saved_command::describe(change),
        Command::Freeze(command) => super::freeze::describe(command),
        Command::Pillar(command) => super::pillar::describe(command),
        Command::Mine(_) => ("mine.report", AuditTarget::None),
        Command::Master(MasterCommand::Bootstrap { cluster, .. }) => {
            ("cluster.bootstrap", AuditTarget::name(cluster))
        }
        Command::Master(MasterCommand::Token { uses, ttl_ms, .. }) => {
            ("cluster.join-token", AuditTarget::JoinToken { uses: *uses, ttl_ms: *ttl_ms })
        }
        Command::Master(MasterCommand::Join { name, .. }) => {
            ("cluster.join", AuditTarget::name(name))
        }
        // `Plan` proposes the next master list, and `MasterList` installs it once it is signed.
        Command::Master(MasterCommand::Plan { master_list }) => {
            ("cluster.members", describe_members(master_list))
        }
        Command::Master(MasterCommand::MasterList { master_list }) => (
            "cluster.master-list",
            master_list
                .decode_unverified()
                .map_or(AuditTarget::UnreadableMasterList, |next| describe_members(&next)),
        ),
        Command::Master(MasterCommand::Rejoin { name, .. }) => {
            ("cluster.rejoin", AuditTarget::name(name))
        }
        Command::Master(MasterCommand::ForceNewCluster { cluster, .. }) => {
            ("cluster.force-new", AuditTarget::name(cluster))
        }
        Command::Settings(SettingsCommand::Set { name, value }) => {
            ("config.set", AuditTarget::Name(format!("{name} = {value}")))
        }
        Command::Clock(command) => super::clock::describe(*command),
        Command::Level { level } => ("level.raise", AuditTarget::name(level)),
        // `Want`, `Draw` and `Rotate` request, announce and activate a new version (epoch) of the
        // secret that all masters share.
        Command::Secret(SecretCommand::Want { epoch }) => {
            ("state-secret.rotate", AuditTarget::KeyReplaced { epoch: *epoch })
        }
        Command::Secret(SecretCommand::Draw(drawn)) => (
            "state-secret.draw",
            AuditTarget::KeyDrawn { epoch: drawn.epoch, master: drawn.drawer },
        ),

        // The CA's private key is split among the masters. `Accuse` reports a wrong part of it.
        // `Share` starts a redistribution, and `Shared` completes one.
        Command::Secret(SecretCommand::Accuse(accusation)) => (
            "ca.wrong-part",
            AuditTarget::WrongShare { dealer: accusation.dealer, witness: accusation.witness },
        ),
        Command::Secret(SecretCommand::Rotate { epoch, .. }) => {
            ("state-secret.activate", AuditTarget::name(epoch))
        }
        Command::Secret(SecretCommand::Share { holders, .. }) => {
            let holders: Vec<String> = holders.iter().map(ToString::to_string).collect();
            ("ca.share", AuditTarget::CaHolders { masters: holders.join(", ") })
        }
        Command::Secret(SecretCommand::Shared { holders }) => {
            ("ca.shared", AuditTarget::CaRound { round: holders.number })
        }
        Command::Access(AccessCommand::Create { id, name, grant, .. }) => (
            "token.create",
            AuditTarget::Token { name: name.clone(), id: *id, grant: GrantSummary::of(grant) },
        ),
        // Only the id is known if the token is gone. The audit entry for its creation has the name.
        Command::Access(AccessCommand::Revoke { id }) => match index.access.get(id) {
            Some(row) => ("token.revoke", AuditTarget::Name(format!("{} ({id})", row.name))),
            None => ("token.revoke", AuditTarget::name(id)),
        },
        Command::Access(AccessCommand::SignOut { .. }) => ("web.sign-out", AuditTarget::None),
        Command::Access(AccessCommand::SetRules { rules }) => {
            let target = AuditTarget::AccessRules {
                count: rules.rules.len(),
                token_expire_ms: rules.token_expire_ms,
            };
            ("access.push", target)
        }
        Command::Access(AccessCommand::LogIn { owner, login }) => {
            let grant = index.access.get(&owner.token_id()).map(|row| GrantSummary::of(&row.grant));
            ("login.start", AuditTarget::Login { id: login.map(|key| key.id), grant })
        }
        Command::Access(AccessCommand::LogOut { id }) => {
            ("login.end", AuditTarget::Login { id: Some(*id), grant: None })
        }
        Command::Files(command) => super::files::describe(index, command),
        // These supply their own action and target.
        Command::Audit(
            AuditCommand::Note { action, target, .. } | AuditCommand::Refuse { action, target, .. },
        ) => {
            return (action.clone(), AuditTarget::name(target));
        }
    };

    (action.to_owned(), target)
}

/// Describes minion keys for the audit log, naming at most [`KEYS_NAMED_MAX`] of them.
pub(super) fn describe_keys(keys: &[(MinionId, Fingerprint)]) -> AuditTarget {
    let named = keys.iter().take(KEYS_NAMED_MAX).cloned().collect();
    AuditTarget::Keys { named, count: keys.len() }
}

/// Describes a job for the audit log, without its arguments.
pub(super) fn describe_job(job: &Signed<Job>) -> AuditTarget {
    match job.decode_unverified() {
        Ok(job) => AuditTarget::Job {
            function: job.function,
            kind: job.target.kind,
            expression: job.target.expression,
            minions: job.targets.len(),
            jid: job.jid,
        },
        Err(_) => AuditTarget::UnreadableJob,
    }
}

fn describe_members(master_list: &MasterList) -> AuditTarget {
    let masters = master_list.masters.iter().map(|record| (record.name.clone(), record.role));
    AuditTarget::MasterList {
        generation: master_list.generation,
        version: master_list.version,
        masters: masters.collect(),
    }
}
