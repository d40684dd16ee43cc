//! Tests of how the state machine opens jobs for the runs of minions' own schedules.

use crate::world::{
    TestReplica, TestStorage, bootstrap, delete_key, job, minion_id, outcome, record_return,
    return_parts, set_setting, sign,
};
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::event::Cursor;
use saltern_wire::job::{Job, Progress, ScheduledRun};
use saltern_wire::run_report::RunVerdict;
use saltern_wire::{JobId, LogicalTime, Map, Ordinal};
use serde_json::json;

/// Returns a replica with the minions `web` and `db`, and their ordinals.
fn enrolled(storage: &TestStorage) -> (TestReplica, [Ordinal; 2]) {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db"]);
    let ordinals = ["web", "db"].map(|name| replica.tables.ordinal_of(&minion_id(name)).unwrap());
    (replica, ordinals)
}

fn local_jid(number: u64) -> JobId {
    JobId::local(LogicalTime::from_unix_micros(number * 1000), None)
}

/// Returns the report `number` of `minion`, with a job that targets `target`, and that job's id.
pub fn report(now: LogicalTime, minion: Ordinal, target: Ordinal, number: u64) -> (Command, JobId) {
    let metadata = Map::from_iter([("team".to_owned(), json!("shop"))]);
    let job = Job {
        keywords: Map::from_iter([("k".to_owned(), json!(2))]),
        arguments: Vec::new(),
        scheduled: Some(ScheduledRun { name: "often".into(), due_ms: 5, metadata }),
        ..job(now, 1, &[target.0], 60_000)
    };
    let run = local_jid(number);
    let report = MinionCommand::ScheduledRun { minion, number, run, job: sign(&job), age_ms: 0 };
    (Command::Minion(report), job.jid)
}

/// Applies the report `number` of `minion` with a new jid. Returns that jid, or the refusal.
fn send(replica: &mut TestReplica, minion: Ordinal, number: u64) -> Result<JobId, String> {
    replica.advance_seconds(1);
    let (command, jid) = report(replica.now, minion, minion, number);
    replica.run(command).map(|_| jid).map_err(|error| error.to_string())
}

#[test]
fn a_report_opens_one_accepted_job_however_often_and_late_it_arrives() {
    let storage = TestStorage::memory();
    let (mut replica, [web, _]) = enrolled(&storage);

    let first = send(&mut replica, web, 1).unwrap();
    send(&mut replica, web, 1).unwrap();
    let second = send(&mut replica, web, 2).unwrap();
    send(&mut replica, web, 1).unwrap();

    assert_eq!(replica.tables.open_jobs(), [first, second]);
    assert_eq!(replica.tables.progress_of(&first, web).unwrap().unwrap().0, Progress::Accepted);
    let verdict = |number, run| replica.tables.run_verdict(web, number, local_jid(run)).unwrap();
    assert_eq!(verdict(2, 2), Some(RunVerdict::Opened(second)));
    assert_eq!(verdict(2, 9), Some(RunVerdict::NumberUsed { last_number: 2 }));
    assert_eq!(verdict(3, 3), None);

    replica.run(delete_key("web")).unwrap();
    assert_eq!(replica.tables.run_verdict(web, 2, local_jid(2)).unwrap(), None);
    assert!(send(&mut replica, web, 3).is_err());
}

#[test]
fn a_scheduled_run_has_salts_return_event_and_no_new_event() {
    let storage = TestStorage::memory();
    let (mut replica, [web, _]) = enrolled(&storage);

    let jid = send(&mut replica, web, 1).unwrap();
    replica.run(record_return(web.0, return_parts(jid, &outcome("true", true)))).unwrap();

    let is_wanted = |tag: &str| tag.ends_with("/new") || tag.contains("/ret/");
    let events = replica.tables.events_after(Cursor::default(), 100, &is_wanted).unwrap().events;
    let [event] = &events[..] else { panic!("{events:?}") };
    assert_eq!(event.data["schedule"], "often");
    assert_eq!(event.data["metadata"], json!({"team": "shop"}));
    assert_eq!(event.data["fun_args"], json!([{"k": 2}]));
    assert_eq!(event.data["arg"], event.data["fun_args"]);
}

#[test]
fn scheduled_runs_have_a_share_for_each_minion_and_half_of_all_open_jobs() {
    let storage = TestStorage::memory();
    let (mut replica, [web, db]) = enrolled(&storage);
    replica.run(set_setting("open_jobs_max", json!(36))).unwrap();
    let full = "too many jobs are open to record a scheduled run; the minion retries later";

    let jids: Vec<JobId> =
        (1..=16).map(|number| send(&mut replica, web, number).unwrap()).collect();
    assert!(send(&mut replica, web, 17).unwrap_err().contains(full));

    send(&mut replica, db, 1).unwrap();
    send(&mut replica, db, 2).unwrap();
    assert!(send(&mut replica, db, 3).unwrap_err().contains(full));

    replica.run(record_return(web.0, return_parts(jids[0], &outcome("true", true)))).unwrap();
    assert!(replica.tables.has_room_for_run(web).unwrap());
    send(&mut replica, web, 17).unwrap();
}

#[test]
fn runs_whose_results_were_lost_give_way_to_new_ones_after_an_hour() {
    let storage = TestStorage::memory();
    let (mut replica, [web, _]) = enrolled(&storage);
    let lost: Vec<JobId> =
        (1..=16).map(|number| send(&mut replica, web, number).unwrap()).collect();
    replica.advance_seconds(3000);
    assert!(send(&mut replica, web, 17).is_err());

    replica.advance_seconds(600);
    send(&mut replica, web, 17).unwrap();

    let progress = |replica: &TestReplica, jid: JobId| {
        replica.tables.progress_of(&jid, web).unwrap().unwrap().0
    };
    assert_eq!(progress(&replica, lost[0]), Progress::Unreachable);
    assert_eq!(progress(&replica, lost[1]), Progress::Accepted);
    assert_eq!(replica.tables.open_jobs().len(), 16);

    replica.run(record_return(web.0, return_parts(lost[0], &outcome("true", true)))).unwrap();
    assert_eq!(progress(&replica, lost[0]), Progress::Returned);
}

#[test]
fn a_report_cannot_open_a_job_for_another_minion() {
    let storage = TestStorage::memory();
    let (mut replica, [web, db]) = enrolled(&storage);

    let (command, _) = report(replica.now, web, db, 1);

    let refusal = replica.run(command).unwrap_err().to_string();
    assert!(refusal.contains("must target only the minion that reports it"), "{refusal}");
}

#[test]
fn a_run_that_a_lagging_master_has_pinned_is_refused_until_it_is_pinned_again() {
    let storage = TestStorage::memory();
    let (mut replica, [web, _]) = enrolled(&storage);
    let outdated = replica.tables.revisions();
    replica.run(set_setting("failhard", json!(true))).unwrap();

    for (revisions, is_opened) in [(outdated, false), (replica.tables.revisions(), true)] {
        let job = sign(&Job {
            revisions: Some(revisions),
            scheduled: Some(ScheduledRun { name: "often".into(), due_ms: 5, metadata: Map::new() }),
            ..job(replica.now, 1, &[web.0], 60_000)
        });
        let report = MinionCommand::ScheduledRun {
            minion: web,
            number: 1,
            run: local_jid(1),
            job,
            age_ms: 0,
        };

        assert_eq!(replica.run(Command::Minion(report)).is_ok(), is_opened);
    }
}
