//! Tests of the health that the state machine derives from state runs, plans and grains.

use crate::clock::{YEAR, compare, confirm};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, delete_key, job, minion_id, outcome,
    record_return, return_parts, set_setting, sign,
};
use saltern_store::command::{Command, JobCommand, MinionCommand};
use saltern_store::quota::Account;
use saltern_store::view::{FailureTotals, HealthRecord};
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, Outcome, ReturnPart, ScheduledRun};
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::run_report::SALT_CALL;
use saltern_wire::undo::UNDONE_TAG;
use saltern_wire::{JobId, Map, Ordinal, Value};
use serde_json::json;

const WEB: Ordinal = Ordinal(1);
const DAY_SECONDS: u64 = 24 * 3600;

fn enrolled(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db"]);
    replica
}

/// Builds the outcome of a state run from words such as `a=failed b=ok`. The other results are
/// `changed`, `predicted` and `drift`.
fn states(results: &str) -> Outcome {
    let mut entries = Map::new();
    for (name, word) in results.split(' ').map(|pair| pair.split_once('=').unwrap()) {
        let entry = match word {
            "ok" => json!({"result": true, "changes": {}}),
            "changed" => json!({"result": true, "changes": {"diff": "new"}}),
            "failed" => json!({"result": false, "changes": {}, "comment": "no space"}),
            "predicted" => json!({"result": null, "changes": {"diff": "new"}}),
            "drift" => json!({"result": null, "changes": {"diff": "new"}, "__cause__": "drift"}),
            other => panic!("unknown result {other}"),
        };
        entries.insert(format!("file_|-{name}_|-{name}_|-managed"), entry);
    }
    Outcome { value: entries.into(), ..outcome("", !results.contains("failed")) }
}

/// Returns the words for [`states`] of `count` states that are in order, followed by `last`.
fn among_others(last: &str, count: usize) -> String {
    let others: String = (0..count).map(|number| format!("s{number}=ok ")).collect();
    others + last
}

/// Builds the outcome of a run with `results` that its host has undone.
fn undone(results: &str) -> Outcome {
    let mut value = states(results).value;
    value[UNDONE_TAG] = json!({"result": false, "changes": {}, "comment": "No master"});
    Outcome { value, ..outcome("", false) }
}

/// Builds the outcome of a run that failed before its first state.
fn error(message: &str) -> Outcome {
    Outcome { value: json!([message]), ..outcome("", false) }
}

/// Opens a job with the command `line` for the minions `ordinals`.
fn open(replica: &mut TestReplica, line: &str, ordinals: &[u32]) -> JobId {
    replica.advance_seconds(1);
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let Invocation { function, arguments, keywords } =
        Invocation::from_words(&words[0], &words[1..]).unwrap();
    let job = Job { function, arguments, keywords, ..job(replica.now, 1, ordinals, 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

/// Runs the command `line` on the minion `web`, which returns `outcome`.
fn run(replica: &mut TestReplica, line: &str, outcome: &Outcome) -> JobId {
    let jid = open(replica, line, &[WEB.0]);
    replica.record(WEB.0, return_parts(jid, outcome));
    jid
}

/// Opens a job with the command `line`, which the minion `web` accepts.
fn start(replica: &mut TestReplica, line: &str) -> JobId {
    let jid = open(replica, line, &[WEB.0]);
    replica.run(accept_job(jid, WEB.0)).unwrap();
    jid
}

fn finish(replica: &mut TestReplica, jid: JobId, results: &str) {
    replica.advance_seconds(1);
    replica.record(WEB.0, return_parts(jid, &states(results)));
}

fn health(replica: &TestReplica) -> HealthRecord {
    replica.tables.health_of(WEB).unwrap()
}

fn failed_job(replica: &TestReplica) -> Option<JobId> {
    health(replica).failed_run.map(|run| run.jid)
}

fn drifted_states(replica: &TestReplica) -> u32 {
    health(replica).drift().map_or(0, |drift| drift.states)
}

fn report(replica: &mut TestReplica, grains: &Value) {
    let facts = grains.as_object().unwrap().clone();
    let minion = minion_id("web");
    let command = MinionCommand::Facts {
        minion,
        incarnation: 1,
        version: "0.1.0".into(),
        facts: facts.into(),
    };
    replica.run(Command::Minion(command)).unwrap();
}

#[test]
fn only_a_run_that_fixes_a_failed_highstate_hides_it() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let highstate = run(&mut replica, "state.apply", &states("a=failed b=failed c=changed"));
    let summary = health(&replica).last_run.unwrap();
    assert_eq!((summary.states, summary.changed, summary.failed), (3, 1, 2));
    assert_eq!(summary.error.as_deref(), Some("a (file.managed): no space"));

    for (line, outcome) in [
        ("state.apply test=True", states("a=ok b=ok c=ok")),
        ("state.apply mock=True", states("a=ok b=ok c=ok")),
        ("state.plan", states("a=ok b=ok c=ok")),
        ("state.apply", states("a=predicted b=predicted c=ok")),
        ("state.apply", error("Refused: no state was applied, because this minion is frozen")),
        ("state.apply", error("The function \"state.apply\" is running as PID 7")),
        ("state.apply", outcome("Left out: no state was applied", false)),
        ("state.single test.nop x", states("x=ok")),
        ("state.apply first", states("a=changed")),
    ] {
        run(&mut replica, line, &outcome);
        assert_eq!(failed_job(&replica), Some(highstate), "after {line}: {}", outcome.value);
    }

    run(&mut replica, "state.apply second", &states("b=changed"));
    assert_eq!(failed_job(&replica), None);
}

#[test]
fn a_run_that_is_alone_covers_only_the_states_that_have_failed_or_drifted() {
    let mut replica = enrolled(&TestStorage::memory());
    let fix = |replica: &mut TestReplica, line: &str, state: &str| {
        let jid = open(replica, line, &[WEB.0]);
        let outcome = states(&among_others(&format!("{state}=changed"), 400));
        let part = ReturnPart { is_alone: true, ..return_parts(jid, &outcome).remove(0) };
        let part_weight = part.weight();

        let items = replica.tables.summarize_returns(WEB, vec![part]);
        assert!(items[0].weight() < part_weight + 200, "{items:?}");
        replica.record_items(WEB.0, items);
    };
    let highstate = run(&mut replica, "state.apply", &states("a=failed"));
    run(&mut replica, "state.plan", &states("b=drift"));

    fix(&mut replica, "state.apply first", "b");
    assert_eq!((failed_job(&replica), drifted_states(&replica)), (Some(highstate), 0));

    fix(&mut replica, "state.apply second", "a");
    assert_eq!(failed_job(&replica), None);
}

#[test]
fn long_runs_fix_the_findings_of_the_runs_that_they_have_overtaken() {
    let mut replica = enrolled(&TestStorage::memory());
    let highstate = start(&mut replica, "state.apply");
    let plan = start(&mut replica, "state.plan");
    for (number, fixed) in ["a", "b", "x", "y", "z"].into_iter().enumerate() {
        let jid = start(&mut replica, &format!("state.apply other{number}"));
        finish(&mut replica, jid, &among_others(&format!("{fixed}=changed"), 4000));
    }

    finish(&mut replica, highstate, "a=failed");
    finish(&mut replica, plan, "b=drift c=drift");

    assert_eq!((failed_job(&replica), drifted_states(&replica)), (None, 1));
}

#[test]
fn a_call_that_names_no_sls_says_nothing_about_the_host() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let missing = error("No matching sls found for 'wbe' in env 'base'");

    run(&mut replica, "state.apply wbe", &missing);
    assert_eq!(failed_job(&replica), None);

    let highstate = run(&mut replica, "state.highstate", &missing);
    assert_eq!(failed_job(&replica), Some(highstate));
}

#[test]
fn a_host_fails_if_its_own_schedule_or_startup_states_names_a_missing_sls() {
    for (schedule, has_failed) in [(Some("hourly"), true), (None, true), (Some(SALT_CALL), false)] {
        let mut replica = enrolled(&TestStorage::memory());
        let mut own = Job {
            function: "state.apply".into(),
            arguments: vec!["app".into()],
            ..job(replica.now, 1, &[WEB.0], 60_000)
        };
        let command = if let Some(name) = schedule {
            own.scheduled =
                Some(ScheduledRun { name: name.into(), due_ms: 1, metadata: Map::new() });
            let run = JobId::local(replica.now, None);
            let job = sign(&own);
            Command::Minion(MinionCommand::ScheduledRun {
                minion: WEB,
                number: 1,
                run,
                job,
                age_ms: 0,
            })
        } else {
            own.user = STARTUP_USER.into();
            Command::Job(JobCommand::Open { job: sign(&own) })
        };
        replica.run(command).unwrap();

        let missing = error("No matching sls found for 'app' in env 'base'");
        replica.record(WEB.0, return_parts(own.jid, &missing));

        assert_eq!(failed_job(&replica), has_failed.then_some(own.jid), "{schedule:?}");
    }
}

#[test]
fn any_success_fixes_an_sls_that_did_not_compile_but_not_a_broken_highstate() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let highstate = run(&mut replica, "state.highstate", &error("Rendering SLS 'web' failed"));
    let named = run(&mut replica, "state.apply web", &error("web.sls:1: No matching sls found"));
    assert_eq!(failed_job(&replica), Some(named));

    run(&mut replica, "state.apply db", &states("d=ok"));
    assert_eq!(failed_job(&replica), Some(highstate));

    run(&mut replica, "state.deploy", &states("a=ok"));
    assert_eq!(failed_job(&replica), None);
}

#[test]
fn a_state_in_test_mode_does_not_keep_the_failure_of_a_deleted_state() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let failed = run(&mut replica, "state.apply", &states("a=failed b=predicted"));
    assert_eq!(failed_job(&replica), Some(failed));

    run(&mut replica, "state.apply", &states("b=predicted"));
    assert_eq!(failed_job(&replica), None);
}

#[test]
fn drift_counts_once_and_until_a_later_run_finds_its_state_in_order() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    run(&mut replica, "state.plan", &states("a=drift b=drift c=drift d=predicted"));
    assert_eq!((drifted_states(&replica), health(&replica).last_run), (3, None));

    for (line, outcome, expected) in [
        ("state.plan first", states("a=drift"), 3),
        ("state.plan", error("Rendering SLS 'web' failed"), 3),
        ("state.plan at=main", states("a=ok b=ok c=ok"), 3),
        ("state.apply first", states("a=failed"), 3),
        ("state.apply first", states("a=changed"), 2),
        ("state.apply test=True", states("a=ok b=ok c=predicted"), 1),
        ("state.apply terse=True", states("d=changed"), 0),
    ] {
        run(&mut replica, line, &outcome);
        assert_eq!(drifted_states(&replica), expected, "after {line}");
    }
}

#[test]
fn health_does_not_depend_on_the_order_in_which_runs_are_stored() {
    let highstate = "state.apply";
    let single = "state.single test.nop x";
    let plan = "state.plan";

    // Each case has three runs, the positions of the last and the failed one, and the drift.
    let cases = [
        ([(highstate, "a=failed"), (highstate, "a=changed"), (highstate, "a=ok")], 2, None, 0),
        ([(highstate, "a=ok"), (highstate, "a=ok"), (highstate, "a=failed")], 2, Some(2), 0),
        ([(highstate, "a=ok"), (highstate, "a=failed"), (single, "x=ok")], 2, Some(1), 0),
        ([(highstate, "a=failed"), ("state.apply a", "a=changed"), (plan, "b=drift")], 1, None, 1),
        ([(plan, "a=drift"), (highstate, "a=changed"), (single, "x=failed")], 2, Some(2), 0),
        ([(plan, "a=drift"), (plan, "a=drift b=drift"), ("state.apply b", "b=ok")], 2, None, 1),
    ];
    for (runs, last, failed, drifted) in cases {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut replica = enrolled(&TestStorage::memory());
            let jids = runs.map(|(line, _)| start(&mut replica, line));

            for index in order {
                finish(&mut replica, jids[index], runs[index].1);
            }

            let last_job = health(&replica).last_run.unwrap().jid;
            assert_eq!(
                (last_job, failed_job(&replica), drifted_states(&replica)),
                (jids[last], failed.map(|index: usize| jids[index]), drifted),
                "{runs:?} in the order {order:?}"
            );
        }
    }
}

#[test]
fn a_job_that_has_waited_is_newer_than_the_runs_in_between() {
    let mut replica = enrolled(&TestStorage::memory());
    let waiting = open(&mut replica, "state.apply", &[WEB.0]);
    let between = start(&mut replica, "state.apply");
    replica.advance_seconds(1);
    replica.run(accept_job(waiting, WEB.0)).unwrap();

    finish(&mut replica, waiting, "a=failed");
    finish(&mut replica, between, "a=ok");

    assert_eq!(failed_job(&replica), Some(waiting));
}

#[test]
fn a_queued_run_is_newer_than_the_older_job_that_has_passed_it() {
    let mut replica = enrolled(&TestStorage::memory());
    let older = open(&mut replica, "state.apply queue=True", &[WEB.0]);
    let queued = start(&mut replica, "state.apply queue=True");
    replica.advance_seconds(1);
    replica.run(accept_job(older, WEB.0)).unwrap();

    finish(&mut replica, older, "a=ok");
    replica.advance_seconds(1);
    let failure = Outcome { duration_ms: 3_000, ..states("a=failed") };
    replica.record(WEB.0, return_parts(queued, &failure));

    assert_eq!(failed_job(&replica), Some(queued));
}

#[test]
fn a_run_of_salt_call_that_is_reported_late_counts_from_its_start() {
    for (age_ms, is_newest) in [(60_000, false), (500, true)] {
        let mut replica = enrolled(&TestStorage::memory());
        run(&mut replica, "state.apply", &states("a=changed"));
        replica.advance_seconds(1);
        let late = Job {
            function: "state.apply".into(),
            arguments: Vec::new(),
            scheduled: Some(ScheduledRun {
                name: SALT_CALL.into(),
                due_ms: 1,
                metadata: Map::new(),
            }),
            ..job(replica.now, 1, &[WEB.0], 60_000)
        };
        let run = JobId::local(replica.now, None);

        let report =
            MinionCommand::ScheduledRun { minion: WEB, number: 1, run, job: sign(&late), age_ms };
        replica.run(Command::Minion(report)).unwrap();
        finish(&mut replica, late.jid, "a=failed");

        assert_eq!(failed_job(&replica), is_newest.then_some(late.jid));
    }
}

#[test]
fn a_run_that_is_older_than_all_remembered_ones_is_only_listed() {
    let mut replica = enrolled(&TestStorage::memory());
    let late = open(&mut replica, "state.apply", &[WEB.0]);
    run(&mut replica, "state.apply", &states("a=changed"));
    for number in 0..8 {
        run(&mut replica, &format!("state.apply other{number}"), &states("b=ok"));
    }

    finish(&mut replica, late, "a=failed");

    assert_eq!(failed_job(&replica), None);
    assert!(replica.tables.state_runs(WEB).unwrap().iter().any(|run| run.jid == late));
}

#[test]
fn health_outlives_its_jobs_but_not_its_minion() {
    for storage in TestStorage::both() {
        let mut replica = enrolled(&storage);
        let failed = run(&mut replica, "state.apply", &states("a=failed"));
        run(&mut replica, "state.plan", &states("b=drift"));
        run(&mut replica, "state.plan deleted", &states("c=drift"));
        let late = open(&mut replica, "state.apply", &[WEB.0]);

        replica.advance_seconds(30 * DAY_SECONDS);
        replica.run(Command::Tick).unwrap();
        assert_eq!(replica.tables.job(&failed).unwrap(), None);
        assert_eq!((failed_job(&replica), drifted_states(&replica)), (Some(failed), 2));

        // Only the findings about the highstate last for more than 35 days. A return from another
        // minion advances the time, because a tick would delete the late job.
        replica.advance_seconds(6 * DAY_SECONDS);
        replica.run(record_return(2, return_parts(late, &states("a=ok")))).unwrap();
        assert_eq!((failed_job(&replica), drifted_states(&replica)), (Some(failed), 1));
        assert_eq!(replica.tables.state_runs(WEB).unwrap(), []);

        run(&mut replica, "state.apply", &states("a=changed"));
        replica.run(delete_key("web")).unwrap();
        replica.run(record_return(WEB.0, return_parts(late, &states("a=failed")))).unwrap();
        assert_eq!(health(&replica), HealthRecord::default());
        assert_eq!(replica.tables.state_runs(WEB).unwrap(), []);
    }
}

#[test]
fn a_confirmed_jump_of_the_clocks_does_not_expire_a_failure_that_came_after_it() {
    let mut replica = enrolled(&TestStorage::memory());
    compare(&mut replica, YEAR);
    let jid = run(&mut replica, "state.apply app", &states("a=failed"));

    confirm(&mut replica, YEAR).unwrap();

    assert_eq!(failed_job(&replica), Some(jid));
    assert_eq!(replica.tables.state_runs(WEB).unwrap().len(), 1);
}

#[test]
fn quiet_runs_do_not_displace_a_run_with_changes() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let changed = run(&mut replica, "state.apply", &states("a=changed"));

    let quiet: Vec<JobId> =
        (0..200).map(|_| run(&mut replica, "state.apply", &states("a=ok"))).collect();

    let runs = replica.tables.state_runs(WEB).unwrap();
    let jids: Vec<JobId> = runs.iter().map(|run| run.jid).collect();
    assert_eq!((jids[0], &jids[1..]), (changed, &quiet[200 - 32..]));
}

#[test]
fn a_job_that_fails_twice_counts_as_one_failed_job() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let jid = open(&mut replica, "state.apply", &[1, 2]);

    // The second minion repeats its return.
    for ordinal in [1, 2, 2] {
        let parts = return_parts(jid, &states("a=failed b=failed"));
        replica.record(ordinal, parts);
    }
    run(&mut replica, "state.apply test=True", &states("a=failed"));
    run(&mut replica, "test.ping", &outcome("pong", true));

    let expected = FailureTotals { jobs: 2, returns: 3, states: 4 };
    assert_eq!(replica.tables.failure_totals().unwrap(), expected);
}

#[test]
fn noisy_grains_do_not_displace_the_change_of_a_kernel() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    report(&mut replica, &json!({"kernelrelease": "6.1.0-17"}));

    for number in 0..200 {
        let mut grains = json!({"kernelrelease": "6.1.0-18", "pid": number});
        grains[format!("once_{number}")] = "x".repeat(1000).into();
        report(&mut replica, &grains);
    }

    let changes = replica.tables.grain_changes(WEB).unwrap();
    let kernel = changes.iter().find(|change| change.grain == "kernelrelease").unwrap();
    assert_eq!((&kernel.old, &kernel.new), (&json!("6.1.0-17"), &json!("6.1.0-18")));
    assert_eq!(changes.len(), 64);
    assert!(changes.iter().all(|change| change.new.to_string().len() < 300));
}

#[test]
fn the_operating_system_and_the_address_follow_the_grains() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);

    let addresses = ["127.0.0.1", "169.254.0.1", "not an address", "10.0.0.7"];
    report(&mut replica, &json!({"os": "Debian", "osrelease": "12", "ipv4": addresses}));

    let HealthRecord { os, address, .. } = health(&replica);
    assert_eq!((os.as_deref(), address.as_deref()), (Some("Debian 12"), Some("10.0.0.7")));
    assert_eq!(replica.tables.grain_changes(WEB).unwrap(), []);
}

/// Builds a run that is long enough to be packed. It begins with `results`.
fn long_run(results: &str) -> Outcome {
    let others: Vec<String> = (0..200).map(|number| format!("other{number}=ok")).collect();
    let outcome = states(&format!("{results} {}", others.join(" ")));
    assert!(outcome.to_body().unwrap().len() < 2000);
    outcome
}

#[test]
fn a_packed_run_counts_for_health_and_is_read_back_complete() {
    let mut replica = enrolled(&TestStorage::memory());
    let failed = long_run("a=failed b=failed c=changed");

    let jid = run(&mut replica, "state.apply", &failed);
    run(&mut replica, "state.plan", &long_run("c=drift"));

    let summary = health(&replica).failed_run.unwrap();
    assert_eq!((summary.states, summary.changed, summary.failed), (203, 1, 2));
    assert_eq!(summary.error.as_deref(), Some("a (file.managed): no space"));
    assert_eq!(drifted_states(&replica), 1);
    assert_eq!(replica.tables.return_of(&jid, WEB).unwrap().unwrap().outcome, failed);
    assert_eq!(replica.tables.returns(&jid).unwrap()[0].outcome, failed);
}

#[test]
fn a_page_of_events_counts_packed_runs_by_their_expanded_size() {
    let mut replica = enrolled(&TestStorage::memory());
    let mut large = long_run("a=ok");
    large.value["file_|-a_|-a_|-managed"]["comment"] = "x".repeat(300_000).into();
    for _ in 0..3 {
        run(&mut replica, "state.apply", &large);
    }

    let is_return = |tag: &str| tag.contains("/ret/");
    let page = replica.tables.events_after(Default::default(), 100, &is_return).unwrap();

    assert_eq!(page.events.len(), 2);
    assert_eq!(page.events[0].data["return"], large.value);
}

#[test]
fn a_packed_run_cannot_evade_return_bytes_max() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(set_setting("return_bytes_max", json!(5000))).unwrap();
    let jid = open(&mut replica, "state.apply", &[1, 2]);
    let whole = return_parts(jid, &long_run("a=ok")).remove(0);

    // The second minion hides the stated size by cutting the header in two.
    let piece = |part, body: &[u8]| ReturnPart { part, parts: 2, body: body.to_vec(), ..whole };
    let pieces = vec![piece(0, &whole.body[..1]), piece(1, &whole.body[1..])];
    for (ordinal, parts, reason) in [(1, vec![whole], "return_bytes_max"), (2, pieces, "decoded")] {
        replica.record(ordinal, parts);
        let stored = replica.tables.return_of(&jid, Ordinal(ordinal)).unwrap().unwrap().outcome;
        assert!(!stored.success && stored.value.as_str().unwrap().contains(reason), "{stored:?}");
    }
}

#[test]
fn a_tiny_return_pays_for_an_hour_for_the_recent_runs_that_it_rewrites() {
    let mut replica = enrolled(&TestStorage::memory());
    let used = |replica: &TestReplica| replica.tables.used_bytes(&Account::Minion(WEB));
    for sls in 0..8 {
        let failures: Vec<String> =
            (0..128).map(|state| format!("s{sls}-{state}=failed")).collect();
        run(&mut replica, &format!("state.apply s{sls}"), &states(&failures.join(" ")));
    }
    replica.advance_seconds(2 * 3600);
    replica.run(Command::Tick).unwrap();
    let before = used(&replica);

    // Each of the seven runs that stay has 128 fingerprints of 8 bytes.
    run(&mut replica, "state.apply tiny", &states("a=ok"));
    assert!(used(&replica) > before + 5000, "{before} to {}", used(&replica));

    replica.advance_seconds(2 * 3600);
    replica.run(Command::Tick).unwrap();
    assert!(used(&replica) < before + 5000, "{before} to {}", used(&replica));
}

#[test]
fn dry_runs_refusals_and_rollbacks_do_not_end_an_undo() {
    let mut replica = enrolled(&TestStorage::memory());
    let jid = run(&mut replica, "state.apply wall confirm_within=60", &undone("a=changed b=ok"));

    for (line, outcome) in [
        ("state.apply wall test=True", states("a=ok")),
        ("state.plan wall", states("a=ok")),
        ("state.apply wall", states("a=predicted")),
        ("state.apply wall", states("a=changed b=failed")),
        ("state.apply wall", error("Refused: this run was undone")),
        ("state.apply wall __healthy_for__=0", states("a=ok")),
        ("state.apply other", states("b=ok")),
    ] {
        run(&mut replica, line, &outcome);
        assert_eq!(health(&replica).undone.map(|undo| undo.jid), Some(jid), "after {line}");
    }
}

#[test]
fn a_successful_run_of_the_undone_states_ends_the_undo_and_its_failure() {
    for (line, results) in
        [("state.apply wall", "b=ok"), ("state.apply", "b=ok"), ("state.apply all", "a=changed")]
    {
        let mut replica = enrolled(&TestStorage::memory());
        run(&mut replica, "state.apply wall", &undone("a=changed"));

        run(&mut replica, line, &states(results));

        assert_eq!((health(&replica).undone, failed_job(&replica)), (None, None), "{line}");
    }
}

#[test]
fn an_undone_run_fixes_no_drift() {
    let mut replica = enrolled(&TestStorage::memory());
    run(&mut replica, "state.plan", &states("a=drift"));

    run(&mut replica, "state.apply", &undone("a=changed"));

    assert_eq!(drifted_states(&replica), 1);
}

#[test]
fn an_operators_undo_is_no_highstate_and_counts_until_its_states_are_applied_again() {
    let mut replica = enrolled(&TestStorage::memory());
    run(&mut replica, "state.apply", &states("a=changed b=failed"));
    run(&mut replica, "state.plan", &states("c=drift"));
    let before = health(&replica);
    let value = json!({"undo_|-a_|-/a_|-restore": {"result": true, "changes": {"diff": "old"}}});
    let steps = Outcome { value, ..outcome("", true) };

    run(&mut replica, "state.plan undo=1", &steps);
    assert_eq!(health(&replica), before);

    let jid = run(&mut replica, "state.apply_plan 2 undo=1", &steps);
    let after = health(&replica);
    assert!(after.undone.is_some_and(|undo| undo.jid == jid && undo.by_operator));
    assert_eq!(HealthRecord { undone: None, ..after }, before);

    run(&mut replica, "state.apply first", &states("a=changed"));
    assert_eq!(health(&replica).undone, None);
}
