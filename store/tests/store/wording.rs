//! Tests that the wording of messages is not replicated (ADR 111).

use crate::access::create_token;
use crate::world::{
    TestReplica, TestStorage, accept_key, bootstrap, digest, identity, job, master_list,
    public_key, set_setting, sign, submit_key,
};
use crate::{fixtures, orchestrations, rollouts};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_model::audit::{AuditEntry, ChainVerifier};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::enrolment::{EnrolmentCommand, EnrolmentRequest};
use saltern_model::rollout::RolloutControl;
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, CommandError, JobCommand, KeyCommand,
    MasterCommand, RefusalKind, SecretCommand,
};
use saltern_store::{CommittedEntry, Tables};
use saltern_wire::crypto::Signed;
use saltern_wire::event::Cursor;
use saltern_wire::runner::RunnerCall;
use saltern_wire::testing::rewording::{self, MARK};
use saltern_wire::{JobId, RequestId};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the kind of the refusal, or `None` if the command has succeeded.
pub fn refusal_kind(applied: &Applied) -> Option<RefusalKind> {
    applied.as_ref().err().map(CommandError::kind)
}

/// Asserts that the command was refused with `kind`, and returns the message.
#[track_caller]
pub fn refusal_text(applied: Applied, kind: RefusalKind) -> String {
    assert_eq!(refusal_kind(&applied), Some(kind), "{applied:?}");
    applied.unwrap_err().to_string()
}

/// A log that provokes many refusals and stored reasons.
struct Log {
    entries: Vec<CommittedEntry>,
    /// A runner call that ends because its token is revoked.
    runner: JobId,
    /// An orchestration that stops for the same reason.
    orchestration: JobId,
}

/// Returns commands that are invalid in any state. A library finds the mistake in the first two.
fn invalid_commands(rollout: JobId) -> Vec<Command> {
    let list = master_list(1, 2, &[(1, "alpha")]).decode_unverified().unwrap();
    let master_list = Signed::new(&list, &identity("a stranger", 0));
    let enrol = |keys, grain| {
        let request =
            EnrolmentRequest { keys, grain, minions: "web*".into(), uses: None, ttl_ms: None };
        Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Allow(request)))
    };
    let mut without_waves = rollouts::start(rollout, &[1]);
    if let Command::Automation(AutomationCommand::StartRollout { spec, .. }) = &mut without_waves {
        spec.request.waves.clear();
    }

    vec![
        set_setting("job_ttl_ms", json!("soon")),
        Command::Master(MasterCommand::MasterList { master_list }),
        enrol(Vec::new(), None),
        enrol(vec![public_key("web3", 0)], Some(String::new())),
        without_waves,
    ]
}

/// Returns the log, which the master with the original wording has proposed.
fn record() -> Log {
    let mut replica = TestReplica::new(&TestStorage::memory());
    let now = replica.now;
    let [runner, orchestration, rollout] = [101, 102, 103].map(|slot| JobId::mint(now, slot));
    let token = ApiToken::from_random([1; 40]).id;
    let actor = |role, token| Some(Actor { name: "ann".into(), role, token });

    // Every command has a request id, so that its response is stored too.
    let mut entries = Vec::new();
    let mut append = |actor: Option<Actor>, command: Command| {
        let request = RequestId::from_bytes((entries.len() as u128).to_be_bytes());
        entries.push(replica.entry_as(actor, Some(request), command));
    };
    append(None, bootstrap());
    for name in ["web1", "web2"] {
        append(None, submit_key(name));
        append(None, accept_key(name));
    }

    // Revoking a token gives its runner call, its orchestration and its rollout a reason each.
    let call = RunnerCall { function: "test.sleep".into(), ..RunnerCall::default() };
    let run = AutomationCommand::Run(RunnerAction { jid: runner, call, work: RunnerWork::Start });
    append(None, create_token(1, "ann", Grant::admin(), 60_000));
    for command in [
        Command::Automation(run),
        orchestrations::start_command(orchestration),
        rollouts::start(rollout, &[1, 2]),
        Command::Automation(AutomationCommand::ControlRollout {
            id: rollout,
            control: RolloutControl::Approve { wave: 1 },
        }),
        Command::Access(AccessCommand::Revoke { id: token }),
        Command::Job(JobCommand::Open { job: sign(&job(now, 104, &[1], 60_000)) }),
    ] {
        append(actor(Role::Admin, Some(token)), command);
    }

    for command in invalid_commands(JobId::mint(now, 105)) {
        append(None, command);
    }

    append(None, Command::Secret(SecretCommand::Want { epoch: 7 }));

    // A viewer is denied most samples. An admin's samples fail for other reasons, or on repetition.
    for role in [Role::Viewer, Role::Admin, Role::Admin] {
        for (_, command) in fixtures::sample_commands() {
            append(actor(role, None), command);
        }
    }
    Log { entries, runner, orchestration }
}

/// Applies `log` to empty tables, and returns them with the responses.
fn replay(storage: &TestStorage, log: &Log) -> (Arc<Tables>, Vec<Applied>) {
    let tables = storage.open_tables();
    let applied = tables.apply(&log.entries).unwrap();
    (tables, applied.into_iter().map(|entry| entry.applied).collect())
}

fn audit_entries(tables: &Tables) -> Vec<AuditEntry> {
    tables.audit(Some(0), None, usize::MAX, &|_| true).unwrap().entries
}

#[test]
fn one_log_gives_the_same_hashes_with_reworded_messages() {
    let log = record();
    let storages = [TestStorage::memory(), TestStorage::memory()];

    let (original, responses) = replay(&storages[0], &log);
    let (reworded, reworded_responses) = rewording::reworded(|| replay(&storages[1], &log));

    assert_eq!(reworded.chain_head(), original.chain_head());
    assert_eq!(digest(&reworded), digest(&original));
    assert_eq!(reworded_responses, responses);

    // The comparison means something only if there are many messages, and the switch changes them.
    let refusals = || responses.iter().filter_map(|applied| applied.as_ref().err());
    let texts: BTreeSet<String> =
        rewording::reworded(|| refusals().map(ToString::to_string).collect());
    assert!(texts.len() >= 20 && texts.iter().all(|text| text.starts_with(MARK)), "{texts:#?}");
}

#[test]
fn a_stored_reason_is_shown_in_the_wording_of_its_reader() {
    let log = record();
    let storage = TestStorage::memory();
    let (tables, _) = replay(&storage, &log);

    let Some(ActionOutcome::Failed(message)) = tables.runner_result(&log.runner).unwrap() else {
        panic!("the runner call has not failed");
    };

    let text =
        "the runner was not called, because its token expired or was revoked; use a new token";
    assert_eq!(message.to_string(), text);
    assert_eq!(rewording::reworded(|| message.to_string()), format!("{MARK}{text}"));
}

#[test]
fn an_event_gets_the_text_of_its_reason_when_it_is_read() {
    let storage = TestStorage::memory();
    let (tables, _) = replay(&storage, &record());
    let reason = || {
        let is_end = |tag: &str| tag.starts_with("saltern/rollout/") && tag.ends_with("/stopped");
        let page = tables.events_after(Cursor::default(), 1000, &is_end).unwrap();
        page.events[0].data["reason"].as_str().unwrap().to_owned()
    };

    assert!(reason().starts_with("it cannot continue: token "), "{}", reason());
    assert!(rewording::reworded(reason).starts_with(MARK));
}

#[test]
fn refusals_and_reasons_are_shown_with_their_values() {
    let log = record();
    let storage = TestStorage::memory();
    let (tables, _) = replay(&storage, &log);

    let mut shown = json!(audit_entries(&tables)).to_string();
    shown += &json!(tables.runner_result(&log.orchestration).unwrap()).to_string();

    for expected in [
        "did not succeed: stopped before its first step: token ",
        "no wave needs an approval now",
        "are invalid; see `saltern apply --help`",
        "invalid enrolment: the number of secrets is 0",
        "the length of the grain name in bytes is 0",
        "for web*: 1 values of the grain ",
        "replaces version 7 of the cluster encryption key",
    ] {
        assert!(shown.contains(expected), "{expected}");
    }
}

#[test]
fn an_audit_log_that_was_exported_in_two_wordings_verifies() {
    let storage = TestStorage::memory();
    let (tables, _) = replay(&storage, &record());
    let mut exported = audit_entries(&tables);
    let reworded = rewording::reworded(|| audit_entries(&tables));
    assert!(reworded.iter().all(|entry| entry.outcome.starts_with(MARK)));

    // The master is upgraded halfway through the export.
    let half = exported.len() / 2;
    exported[half..].clone_from_slice(&reworded[half..]);
    let exported: Vec<AuditEntry> = serde_json::from_value(json!(exported)).unwrap();

    let mut chain = ChainVerifier::default();
    exported.iter().try_for_each(|entry| chain.push(entry)).unwrap();
    chain.finish(&tables.audit(None, None, 0, &|_| true).unwrap().head).unwrap();
}

#[test]
fn every_audit_entry_can_be_shown() {
    let storage = TestStorage::memory();
    let (tables, _) = replay(&storage, &record());

    let entries = audit_entries(&tables);
    assert!(!entries.is_empty());

    // A code that cannot be read back would be shown as it is.
    for entry in entries {
        assert!(
            entry.target != entry.target_code && entry.outcome != entry.outcome_code,
            "{entry:?}"
        );
    }
}

#[test]
#[should_panic(expected = "must store a code")]
fn making_the_text_of_a_refusal_while_applying_is_noticed() {
    rewording::forbidden(|| CommandError::NoTargets.to_string());
}
