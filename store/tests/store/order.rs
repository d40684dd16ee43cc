//! Tests that each minion gets the ordered jobs of a rule one at a time, and in their order.

use crate::archives::force_new_cluster;
use crate::clock::{YEAR, compare};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, delete_key, job, minion_id, outcome,
    record_return, return_parts, sign,
};
use saltern_model::automation::{self, AutomationId};
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy};
use saltern_store::command::{AutomationCommand, Command, Effect, JobCommand};
use saltern_wire::batch::BatchSize;
use saltern_wire::event::Cause;
use saltern_wire::job::Job;
use saltern_wire::job::Progress::{
    self, Accepted, Cancelled, Expired, Failed, Held, Killed, Returned, Skipped, Unreachable,
    Waiting,
};
use saltern_wire::{JobId, Ordinal};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns a replica with the minions `a` and `b`, whose ordinals are 1 and 2.
fn replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["a", "b"]);
    replica
}

/// Returns the command that opens `job` as an ordered job of `rule`, with slots of a minute.
pub fn open_ordered(rule: &str, job: Job) -> Command {
    let cause = Some(Cause::of(AutomationId(rule.into())));
    let job = sign(&Job { batched: true, cause, ..job });
    let size = BatchSize::ALL;
    let policy =
        BatchPolicy { size, wait_ms: 0, failhard: false, slot_timeout_ms: 60_000, ordered: true };
    Command::Job(JobCommand::OpenBatch { job, policy })
}

fn open(replica: &mut TestReplica, rule: &str, minions: &[u32]) -> JobId {
    replica.advance_seconds(1);
    let job = job(replica.now, 1, minions, BATCH_DURATION_MS_MAX);
    let jid = job.jid;
    replica.run(open_ordered(rule, job)).unwrap();
    jid
}

fn finish(replica: &mut TestReplica, jid: JobId, minion: u32, success: bool) {
    replica.run(accept_job(jid, minion)).unwrap();
    replica.run(record_return(minion, return_parts(jid, &outcome("x", success)))).unwrap();
}

/// Lets `seconds` pass with a tick in each, so that the log does not count as stalled.
fn pass(replica: &mut TestReplica, seconds: u64) {
    for _ in 0..seconds {
        replica.advance_seconds(1);
        replica.run(Command::Tick).unwrap();
    }
}

/// Returns the progress of `minion` in each of `jobs`.
fn progress(replica: &TestReplica, jobs: &[JobId], minion: u32) -> Vec<Progress> {
    let of = |jid: &JobId| replica.tables.progress_of(jid, Ordinal(minion)).unwrap().unwrap().0;
    jobs.iter().map(of).collect()
}

#[test]
fn a_minion_waits_only_for_its_own_earlier_jobs_of_the_rule_also_after_a_restart() {
    let storage = TestStorage::rocks();
    let mut replica = replica(&storage);
    let jobs = [&[1][..], &[1, 2], &[1], &[1, 2]].map(|minions| open(&mut replica, "r", minions));
    let other = open(&mut replica, "other", &[1]);

    assert_eq!(progress(&replica, &jobs, 1), [Waiting, Held, Held, Held]);
    assert_eq!(progress(&replica, &[jobs[1], jobs[3]], 2), [Waiting, Held]);
    assert_eq!(progress(&replica, &[other], 1), [Waiting]);
    assert_eq!(replica.tables.blocking_job(jobs[3], Ordinal(1)), Some(jobs[0]));
    assert_eq!(replica.tables.job(&jobs[1]).unwrap().unwrap().batch, None);

    replica.tables.flush().unwrap();
    replica.tables = {
        drop(replica.tables);
        storage.open_tables()
    };

    finish(&mut replica, jobs[0], 1, false);
    assert_eq!(progress(&replica, &jobs, 1), [Failed, Waiting, Held, Held]);
    finish(&mut replica, jobs[1], 1, true);
    assert_eq!(progress(&replica, &jobs, 1), [Failed, Returned, Waiting, Held]);
    finish(&mut replica, jobs[2], 1, true);
    assert_eq!(progress(&replica, &jobs, 1), [Failed, Returned, Returned, Waiting]);
    assert_eq!(progress(&replica, &[jobs[1], jobs[3]], 2), [Waiting, Held]);
}

#[test]
fn the_time_to_live_starts_with_the_turn_and_an_expired_job_lets_the_next_proceed() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    push_rule(&mut replica, "r", true);
    let jobs = [(); 3].map(|()| open(&mut replica, "r", &[1]));
    replica.run(accept_job(jobs[0], 1)).unwrap();

    pass(&mut replica, 100);
    assert_eq!(progress(&replica, &jobs, 1), [Accepted, Held, Held]);

    finish(&mut replica, jobs[0], 1, true);
    pass(&mut replica, 55);
    assert_eq!(progress(&replica, &jobs, 1), [Returned, Waiting, Held]);
    pass(&mut replica, 10);
    assert_eq!(progress(&replica, &jobs, 1), [Returned, Expired, Waiting]);
    assert_eq!(failures(&replica, [jobs[0], jobs[1]]), [false, true]);
}

#[test]
fn a_killed_job_lets_the_next_proceed_unless_the_minion_still_runs_it() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let jobs = [(); 2].map(|()| open(&mut replica, "r", &[1, 2]));
    replica.run(accept_job(jobs[0], 2)).unwrap();

    replica.run(Command::Job(JobCommand::End { jid: jobs[0], by: "ops".into() })).unwrap();

    assert_eq!(progress(&replica, &jobs, 1), [Killed, Waiting]);
    assert_eq!(progress(&replica, &jobs, 2), [Accepted, Held]);
}

#[test]
fn a_pause_holds_the_backlog_of_a_rule_and_deleting_the_paused_rule_kills_it() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let push =
        |definitions| Command::Automation(AutomationCommand::Push { definitions, based_on: None });
    let set_paused = |paused| {
        Command::Automation(AutomationCommand::SetPaused { id: AutomationId("r".into()), paused })
    };
    let config = json!({ "reactor": [{ "r": { "files": "a.sls" } }] });
    replica.run(push(automation::parse(&config).unwrap())).unwrap();
    let jobs = [(); 3].map(|()| open(&mut replica, "r", &[1]));

    replica.run(set_paused(true)).unwrap();
    finish(&mut replica, jobs[0], 1, true);
    pass(&mut replica, 100);
    assert_eq!(progress(&replica, &jobs, 1), [Returned, Held, Held]);
    assert!(replica.tables.is_held_by_pause(&jobs[1]));
    assert!(replica.tables.minions_awaiting_turns().is_empty());

    replica.run(set_paused(false)).unwrap();
    pass(&mut replica, 2);
    assert_eq!(progress(&replica, &jobs, 1), [Returned, Waiting, Held]);

    replica.run(set_paused(true)).unwrap();
    replica.run(push(Vec::new())).unwrap();
    finish(&mut replica, jobs[1], 1, true);
    pass(&mut replica, 2);
    assert_eq!(progress(&replica, &jobs, 1), [Returned, Returned, Killed]);
}

#[test]
fn a_lost_key_does_not_pause_the_job_for_other_minions() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let first = open(&mut replica, "r", &[2]);
    let second = open(&mut replica, "r", &[1, 2]);
    replica.run(accept_job(second, 1)).unwrap();

    replica.run(delete_key("a")).unwrap();
    finish(&mut replica, first, 2, true);

    assert_eq!(progress(&replica, &[second], 1), [Unreachable]);
    assert_eq!(progress(&replica, &[second], 2), [Waiting]);
}

#[test]
fn the_jobs_for_a_dead_host_expire_together_except_the_one_that_it_may_be_running() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let mut jobs = [(); 3].map(|()| open(&mut replica, "r", &[1])).to_vec();
    replica.run(accept_job(jobs[0], 1)).unwrap();
    pass(&mut replica, 70);
    jobs.push(open(&mut replica, "r", &[1]));
    let offline_for = |seconds| BTreeMap::from([(1, Duration::from_secs(seconds))]);

    assert!(replica.tables.minions_awaiting_turns().contains(1));
    assert!(replica.tables.overdue_turns(&offline_for(59), 10).is_empty());
    let mut overdue = replica.tables.overdue_turns(&offline_for(70), 10);
    assert_eq!(overdue, [(jobs[1], Ordinal(1)), (jobs[2], Ordinal(1))]);

    overdue.push((jobs[0], Ordinal(1)));
    replica.run(Command::Automation(AutomationCommand::ExpireOffline(overdue))).unwrap();

    assert_eq!(progress(&replica, &jobs, 1), [Accepted, Expired, Expired, Held]);
    assert!(replica.tables.job(&jobs[1]).unwrap().unwrap().done.is_some());
}

#[test]
fn a_job_for_several_minions_follows_the_last_earlier_job_of_each_also_after_a_restart() {
    let storage = TestStorage::rocks();
    let mut replica = replica(&storage);
    let targets = [&[1][..], &[1], &[2], &[1, 2], &[2], &[1, 2]];
    let jobs = targets.map(|minions| open(&mut replica, "r", minions));
    let shared = [jobs[3], jobs[5]];

    finish(&mut replica, jobs[0], 1, true);
    assert_eq!(progress(&replica, &shared, 1), [Held, Held]);
    finish(&mut replica, jobs[1], 1, true);
    assert_eq!(progress(&replica, &shared, 1), [Waiting, Held]);

    replica.tables.flush().unwrap();
    replica.tables = {
        drop(replica.tables);
        storage.open_tables()
    };

    finish(&mut replica, jobs[2], 2, true);
    finish(&mut replica, jobs[3], 2, true);
    assert_eq!(progress(&replica, &jobs[3..], 2), [Returned, Waiting, Held]);
    finish(&mut replica, jobs[4], 2, true);
    assert_eq!(progress(&replica, &shared, 2), [Returned, Waiting]);
}

fn push_rule(replica: &mut TestReplica, name: &str, ordered: bool) {
    let config = json!({ "reactor": [{ name: { "files": "a.sls", "ordered": ordered } }] });
    let definitions = automation::parse(&config).unwrap();
    let push = AutomationCommand::Push { definitions, based_on: None };
    replica.run(Command::Automation(push)).unwrap();
}

/// Returns a replica with the rule `r` and two of its jobs. Minion 1 is running the first.
fn replica_with_backlog(storage: &TestStorage) -> (TestReplica, [JobId; 2]) {
    let mut replica = replica(storage);
    push_rule(&mut replica, "r", true);
    let jobs = [(); 2].map(|()| open(&mut replica, "r", &[1]));
    replica.run(accept_job(jobs[0], 1)).unwrap();
    (replica, jobs)
}

fn failures(replica: &TestReplica, jobs: [JobId; 2]) -> [bool; 2] {
    jobs.map(|jid| replica.tables.is_failure_of_automation(jid).unwrap())
}

#[test]
fn a_suspended_job_expires_only_for_the_minion_that_is_offered_a_later_one() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    push_rule(&mut replica, "r", true);
    let old = [&[1][..], &[1, 2]].map(|minions| open(&mut replica, "r", minions));

    compare(&mut replica, YEAR);
    let new = open(&mut replica, "r", &[1]);
    compare(&mut replica, Duration::ZERO);

    assert_eq!(progress(&replica, &[old[0], old[1], new], 1), [Expired, Expired, Waiting]);
    assert_eq!(progress(&replica, &[old[1]], 2), [Waiting]);
    assert_eq!(failures(&replica, old), [true, true]);
}

#[test]
fn a_large_suspended_backlog_is_overtaken_in_bounded_steps_of_whole_minions() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let names: Vec<String> = (3..=100).map(|number| format!("m{number}")).collect();
    replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let all: Vec<u32> = (1..=100).collect();
    let old = [(); 100].map(|()| open(&mut replica, "r", &all));
    compare(&mut replica, YEAR);
    pass(&mut replica, 5);
    let new = job(replica.now, 1, &all, BATCH_DURATION_MS_MAX);
    let jobs = [old[0], old[99], new.jid];
    let count_expired = |replica: &mut TestReplica, command: Command| {
        let effects = replica.apply(command).effects;
        effects.iter().filter(|effect| matches!(effect, Effect::Settled { .. })).count()
    };

    // The 41st minion takes the entry past 4096 turns. The next one keeps all of its jobs.
    assert_eq!(count_expired(&mut replica, open_ordered("r", new)), 4100);
    assert_eq!(progress(&replica, &jobs, 41), [Expired, Expired, Waiting]);
    assert_eq!(progress(&replica, &jobs, 42), [Waiting, Held, Held]);

    let steps = [(); 3].map(|()| count_expired(&mut replica, Command::Tick));
    assert_eq!(steps, [4100, 1800, 0]);
    assert_eq!(progress(&replica, &jobs, 100), [Expired, Expired, Waiting]);
}

#[test]
fn a_job_that_was_given_up_on_stays_failed_after_a_late_success() {
    let storage = TestStorage::memory();
    let (mut replica, jobs) = replica_with_backlog(&storage);

    let give_up = JobCommand::GiveUp { jid: jobs[0], minions: vec![minion_id("a")] };
    replica.run(Command::Job(give_up)).unwrap();
    finish(&mut replica, jobs[1], 1, true);
    replica.run(record_return(1, return_parts(jobs[0], &outcome("x", true)))).unwrap();

    assert_eq!(progress(&replica, &jobs, 1), [Returned, Returned]);
    assert_eq!(failures(&replica, jobs), [true, false]);
}

#[test]
fn the_backlog_of_a_rule_ends_when_it_is_renamed_or_no_longer_ordered() {
    for (name, ordered, end) in [("renamed", true, Killed), ("r", false, Skipped)] {
        let storage = TestStorage::memory();
        let (mut replica, jobs) = replica_with_backlog(&storage);

        push_rule(&mut replica, name, ordered);
        finish(&mut replica, jobs[0], 1, true);
        pass(&mut replica, 2);

        assert_eq!(progress(&replica, &jobs, 1), [Returned, end]);
        assert_eq!(failures(&replica, jobs), [false, end == Skipped]);
    }
}

#[test]
fn a_recovery_counts_the_backlog_of_a_rule_as_failed() {
    let storage = TestStorage::memory();
    let (mut replica, jobs) = replica_with_backlog(&storage);

    replica.run(force_new_cluster(2, 7, &[], &[(1, "alpha")])).unwrap();

    assert_eq!(progress(&replica, &jobs, 1), [Cancelled, Cancelled]);
    assert_eq!(failures(&replica, jobs), [false, true]);
    assert_eq!(replica.tables.automation(&AutomationId("r".into())).unwrap().counts.failed, 1);
}
