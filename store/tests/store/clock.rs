//! Jumps of the masters' clocks: what a jump suspends, and what a correction and a confirmation do.

use crate::access::create_token;
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, job, outcome, return_parts, sign,
};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_model::automation::window::WindowState;
use saltern_model::automation::{self, AutomationId, Step};
use saltern_model::batch::BatchPolicy;
use saltern_model::refusal::{JobRefusal, RefusalKind};
use saltern_store::clock::ClockCommand;
use saltern_store::command::{
    Applied, AutomationCommand, Command, FreezeAction, FreezeCommand, JobCommand, MasterCommand,
};
use saltern_wire::batch::SlotVerdict;
use saltern_wire::event::Cause;
use saltern_wire::job::{Job, Progress};
use saltern_wire::{JobId, Ordinal, Value, cast};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
pub const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// One of each thing that a jump could destroy. Each lasts a week, except the finished job.
struct Work {
    /// The number of the token, and the ordinal of the frozen minion.
    number: u8,
    finished: JobId,
    /// A batch whose first slot is on offer to the first minion.
    batch: JobId,
}

impl Work {
    fn create(replica: &mut TestReplica, number: u8) -> Self {
        let name = format!("token-{number}");
        let week_ms = cast::millis(WEEK);
        replica.run(create_token(number, &name, Grant::admin(), week_ms)).unwrap();
        let join_token =
            MasterCommand::Token { secret_hash: [number; 32], ttl_ms: week_ms, uses: 1 };
        replica.run(Command::Master(join_token)).unwrap();

        let action = FreezeAction::Freeze {
            reason: "incident".into(),
            duration_ms: Some(week_ms),
            automatic: false,
        };
        let minions = [u32::from(number)].into_iter().collect();
        let freeze = FreezeCommand { minions, target: name, action };
        replica.run(Command::Freeze(freeze)).unwrap();

        let finished = replica.open_job(u64::from(number), &[1]);
        replica.record(1, return_parts(finished, &outcome("done", true)));

        let batch = job(replica.now, 10 + u64::from(number), &[1, 2], week_ms);
        let batch = Job { batched: true, ..batch };
        let size = "1".parse().unwrap();
        let policy = BatchPolicy {
            size,
            wait_ms: 0,
            failhard: false,
            slot_timeout_ms: 60_000,
            ordered: false,
        };
        replica.run(Command::Job(JobCommand::OpenBatch { job: sign(&batch), policy })).unwrap();
        Self { number, finished, batch: batch.jid }
    }

    fn actor(&self) -> Actor {
        let token = Some(ApiToken::from_random([self.number; 40]).id);
        Actor { name: "admin".into(), role: Role::Admin, token }
    }

    /// Returns for each of the things whether the tables still have it.
    fn kept(&self, replica: &TestReplica) -> [bool; 5] {
        let tables = &replica.tables;
        [
            tables.token(self.actor().token.unwrap()).is_some(),
            tables.join_token_expiry(&[self.number; 32]).unwrap().is_some(),
            tables.frozen().contains(self.number.into()),
            tables.job(&self.finished).unwrap().is_some(),
            tables.open_jobs().contains(&self.batch),
        ]
    }

    fn is_token_usable(&self, replica: &mut TestReplica) -> bool {
        replica.run_as(self.actor(), Command::Tick).is_ok()
    }

    /// Claims the first minion's slot in the batch, and returns whether the minion may start.
    fn claim_slot(&self, replica: &mut TestReplica) -> bool {
        replica.run(accept_job(self.batch, 1)).unwrap();
        let verdict = replica.tables.slot_verdict(&self.batch, Ordinal(1)).unwrap();
        matches!(verdict, Some(SlotVerdict::Confirmed(_)))
    }
}

fn replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["a", "b"]);
    replica
}

/// Reports clocks that are `ahead` of the cluster's time, a second later, and applies a tick.
pub fn compare(replica: &mut TestReplica, ahead: Duration) {
    replica.advance_seconds(1);
    let clocks = replica.now.plus(ahead);
    replica.now = replica.apply(Command::Clock(ClockCommand::Compare { clocks })).time;
    replica.run(Command::Tick).unwrap();
}

/// Confirms a jump of the size `jump`, and applies a tick.
pub fn confirm(replica: &mut TestReplica, jump: Duration) -> Applied {
    let jump_ms = cast::millis(jump);
    let entry = replica.apply(Command::Clock(ClockCommand::Confirm { jump_ms }));
    replica.now = entry.time;
    replica.run(Command::Tick).unwrap();
    entry.applied
}

fn push(replica: &mut TestReplica, config: &Value) {
    let definitions = automation::parse(config).unwrap();
    let push = AutomationCommand::Push { definitions, based_on: None };
    replica.run(Command::Automation(push)).unwrap();
}

/// Opens a batch that gives one slot to both minions in turn, and lives for a week.
fn open_batch(replica: &mut TestReplica, cause: Option<Cause>, wait_ms: u64) -> JobId {
    replica.advance_seconds(1);
    let batch = Job { batched: true, cause, ..job(replica.now, 1, &[1, 2], cast::millis(WEEK)) };
    let size = "1".parse().unwrap();
    let policy =
        BatchPolicy { size, wait_ms, failhard: false, slot_timeout_ms: 60_000, ordered: false };
    replica.run(Command::Job(JobCommand::OpenBatch { job: sign(&batch), policy })).unwrap();
    batch.jid
}

/// Lets the minion `ordinal` accept the job `jid` and return.
fn finish(replica: &mut TestReplica, jid: JobId, ordinal: u32) {
    replica.run(accept_job(jid, ordinal)).unwrap();
    replica.record(ordinal, return_parts(jid, &outcome("done", true)));
}

/// Applies a tick after `seconds`, and returns the minions to which the job `jid` is then offered.
fn offered_after(replica: &mut TestReplica, seconds: u64, jid: JobId) -> Vec<u32> {
    replica.advance_seconds(seconds);
    replica.run(Command::Tick).unwrap();
    replica.tables.waiting_for(&jid).unwrap().iter().collect()
}

fn audited_actions(replica: &TestReplica) -> Vec<String> {
    let page = replica.tables.audit(Some(0), None, 1000, &|_| true).unwrap();
    page.entries.into_iter().map(|entry| entry.action).collect()
}

#[test]
fn a_jump_deletes_nothing_and_suspends_what_would_have_expired() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let work = Work::create(&mut replica, 1);
    let audited = audited_actions(&replica);

    compare(&mut replica, YEAR);

    assert_eq!(replica.tables.clock().jump(), Some(YEAR));
    assert_eq!(work.kept(&replica), [true; 5]);
    assert!(audited_actions(&replica).starts_with(&audited));
    assert!(!work.is_token_usable(&mut replica));
    assert!(replica.tables.is_suspended(&work.batch));
    assert!(!work.claim_slot(&mut replica));
}

#[test]
fn a_jump_does_not_suspend_what_outlives_it() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let work = Work::create(&mut replica, 1);

    compare(&mut replica, DAY * 3);

    assert_eq!(replica.tables.clock().jump(), Some(DAY * 3));
    assert!(work.is_token_usable(&mut replica) && work.claim_slot(&mut replica));
}

#[test]
fn corrected_clocks_make_tokens_and_batches_usable_again() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let work = Work::create(&mut replica, 1);
    compare(&mut replica, YEAR);

    // The slot's timeout passes several times while the batch is suspended.
    for _ in 0..50 {
        replica.advance_seconds(4);
        replica.run(Command::Tick).unwrap();
    }
    let before = replica.now;
    compare(&mut replica, HOUR);

    assert_eq!(replica.tables.clock().jump(), None);
    assert!(replica.tables.time().since(before) > HOUR, "the real downtime is made up for");
    assert!(work.is_token_usable(&mut replica) && work.claim_slot(&mut replica));
}

#[test]
fn a_confirmation_expires_what_is_older_than_the_jump_and_nothing_that_is_younger() {
    let storage = TestStorage::rocks();
    let mut replica = replica(&storage);
    let old = Work::create(&mut replica, 1);
    compare(&mut replica, YEAR);
    let young = Work::create(&mut replica, 2);
    assert!(young.is_token_usable(&mut replica));

    confirm(&mut replica, YEAR).unwrap();

    // The postponed expiries also survive a restart.
    replica.tables.flush().unwrap();
    let TestReplica { tables, next_index, now } = replica;
    drop(tables);
    let mut replica = TestReplica { tables: storage.open_tables(), next_index, now };
    assert_eq!(old.kept(&replica), [false; 5]);
    assert_eq!(young.kept(&replica), [true; 5]);
    assert!(young.is_token_usable(&mut replica) && young.claim_slot(&mut replica));
    assert!(replica.tables.next_due().unwrap() > Some(replica.now), "no tick is overdue");

    let audited = audited_actions(&replica);
    assert_eq!(audited.first().unwrap(), "clock.compare");
    assert!(audited.iter().any(|action| action == "clock.confirm"));

    // The younger things end after their own lifetime.
    replica.record(1, return_parts(young.batch, &outcome("done", true)));
    replica.advance_seconds(WEEK.as_secs() + 60);
    replica.run(Command::Tick).unwrap();
    assert_eq!(young.kept(&replica), [false; 5]);
}

#[test]
fn a_job_that_is_opened_during_a_jump_expires_on_time() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    compare(&mut replica, DAY * 30);
    let jid = replica.open_job(1, &[1]);
    assert!(!replica.tables.is_suspended(&jid));

    replica.advance_seconds(61);
    replica.run(Command::Tick).unwrap();

    let (progress, _) = replica.tables.progress_of(&jid, Ordinal(1)).unwrap().unwrap();
    assert_eq!(progress, Progress::Expired);
}

#[test]
fn a_job_that_was_signed_before_a_confirmation_has_to_be_signed_again() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    compare(&mut replica, YEAR);

    // The signing master's time may be slightly ahead of the leader's.
    let early = job(replica.now.plus(Duration::from_secs(1)), 1, &[1], 60_000);
    confirm(&mut replica, YEAR).unwrap();

    // A master signs a job again after a conflict.
    let refusal = replica.run(Command::Job(JobCommand::Open { job: sign(&early) })).unwrap_err();
    assert_eq!(refusal, JobRefusal::SignedBeforeConfirmation { jid: early.jid }.into());
    assert_eq!(refusal.kind(), RefusalKind::Conflict);

    let jid = replica.open_job(2, &[1]);
    assert_eq!(offered_after(&mut replica, 59, jid), [1]);
}

#[test]
fn a_confirmation_must_name_the_jump_and_counts_once() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let start = replica.now;
    assert!(confirm(&mut replica, DAY).is_err());

    compare(&mut replica, DAY);
    assert!(confirm(&mut replica, YEAR).is_err());
    confirm(&mut replica, DAY).unwrap();
    assert!(confirm(&mut replica, DAY).is_err());

    assert_eq!(replica.tables.time().since(start).as_secs(), DAY.as_secs() + 1);
}

#[test]
fn only_an_admin_confirms_a_jump() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    compare(&mut replica, DAY);

    let operator = Actor { name: "ann".into(), role: Role::Operator, token: None };
    let command = Command::Clock(ClockCommand::Confirm { jump_ms: cast::millis(DAY) });

    assert!(replica.run_as(operator, command).is_err());
    assert_eq!(replica.tables.clock().jump(), Some(DAY));
}

#[test]
fn smaller_jumps_add_up_to_one_that_needs_a_confirmation() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);

    // A starting leader follows a plausible downtime with its first entry.
    for _ in 0..2 {
        replica.advance_seconds(5 * 3600);
        replica.run(Command::Tick).unwrap();
    }
    compare(&mut replica, HOUR * 5);

    assert_eq!(replica.tables.clock().jump(), Some(HOUR * 5));
}

#[test]
fn batches_of_one_schedule_take_turns_after_the_clocks_are_corrected() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let schedule = json!({ "function": "test.ping", "tgt": "*", "seconds": 60, "maxrunning": 1 });
    push(&mut replica, &json!({ "schedule": { "patch": schedule } }));
    let cause = || Some(Cause::of(AutomationId("patch".into())));
    let old = open_batch(&mut replica, cause(), 0);

    // The suspended batch does not hold up the next one.
    compare(&mut replica, YEAR);
    let young = open_batch(&mut replica, cause(), 0);
    assert_eq!(offered_after(&mut replica, 1, young), [1]);

    compare(&mut replica, Duration::ZERO);
    finish(&mut replica, young, 1);
    assert!(offered_after(&mut replica, 1, young).is_empty());

    finish(&mut replica, old, 1);
    assert_eq!(offered_after(&mut replica, 1, old), [2]);
    assert!(offered_after(&mut replica, 1, young).is_empty(), "the batches share one slot");

    finish(&mut replica, old, 2);
    assert_eq!(offered_after(&mut replica, 1, young), [2]);
}

#[test]
fn a_run_of_a_schedule_replaces_its_suspended_runs_on_the_same_minions() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let schedule = json!({ "function": "test.ping", "tgt": "*", "seconds": 60, "maxrunning": 2 });
    push(&mut replica, &json!({ "schedule": { "patch": schedule, "other": schedule } }));
    let open_run = |replica: &mut TestReplica, name: &str, minions: &[u32]| {
        replica.advance_seconds(1);
        let cause = Some(Cause::of(AutomationId(name.into())));
        let run = Job { cause, ..job(replica.now, 1, minions, cast::millis(WEEK)) };
        replica.run(Command::Job(JobCommand::Open { job: sign(&run) })).unwrap();
        run.jid
    };
    let old = open_run(&mut replica, "patch", &[1, 2]);
    let unrelated = open_run(&mut replica, "other", &[1, 2]);

    compare(&mut replica, YEAR);
    let young = open_run(&mut replica, "patch", &[1]);
    let youngest = open_run(&mut replica, "patch", &[1]);
    compare(&mut replica, Duration::ZERO);

    let (progress, _) = replica.tables.progress_of(&old, Ordinal(1)).unwrap().unwrap();
    assert_eq!(progress, Progress::Superseded);
    assert_eq!(offered_after(&mut replica, 1, old), [2]);
    assert_eq!(offered_after(&mut replica, 1, unrelated), [1, 2]);
    assert_eq!(offered_after(&mut replica, 1, young), [1]);
    assert_eq!(offered_after(&mut replica, 1, youngest), [1]);
}

#[test]
fn a_confirmation_does_not_end_the_wait_between_the_minions_of_a_batch() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    compare(&mut replica, YEAR);
    let batch = open_batch(&mut replica, None, 60_000);
    finish(&mut replica, batch, 1);

    confirm(&mut replica, YEAR).unwrap();

    assert!(offered_after(&mut replica, 59, batch).is_empty());
    assert_eq!(offered_after(&mut replica, 2, batch), [2]);
}

#[test]
fn a_jump_closes_a_window_until_the_leader_has_read_the_calendar_again() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let night = json!({ "cron": "0 2 * * *", "seconds": 7200 });
    push(&mut replica, &json!({ "windows": { "night": night } }));
    let id = AutomationId("night".into());
    let opening = |replica: &TestReplica| {
        let row = replica.tables.automation(&id).unwrap();
        let mut step = Step {
            id: id.clone(),
            version: row.version,
            cursor: row.cursor,
            memory: BTreeMap::new(),
            decisions: Vec::new(),
            workflow: None,
        };
        let deadline = Some(replica.now.plus(HOUR));
        WindowState { deadline, ..WindowState::default() }.store_in(&mut step);
        Command::Automation(AutomationCommand::Step(step))
    };
    replica.run(opening(&replica)).unwrap();
    let late_step = opening(&replica);

    compare(&mut replica, DAY * 3);

    assert!(replica.run(late_step).is_err());
    assert!(!replica.tables.is_window_open(&id, replica.now));
    replica.run(opening(&replica)).unwrap();
    assert!(replica.tables.is_window_open(&id, replica.now));
}
