//! Tests of the cluster's schedules. No minion answers, so every job stays unfinished.

use super::*;
use crate::kinds::step_from;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::automation::ScheduleStatus;
use saltern_consensus::ca::CaSigningError;
use saltern_consensus::handle::{Committed, ProposeError, ProposeRequest, Quorum};
use saltern_consensus::pki::signer::Signable;
use saltern_consensus::raft::subscribers::Observer;
use saltern_model::automation::schedule::Occurrences;
use saltern_store::command::JobCommand;
use saltern_store::{AppliedEntry, Tables};
use saltern_wire::crypto::Signature;
use saltern_wire::{LogIndex, LogicalTime, MasterId, RequestId};
use tokio::sync::broadcast;

/// Returns the definitions with a schedule called `shop`, which pings web-1 every ten seconds.
/// `changes` replaces its keys, and a null removes one.
fn every_ten_seconds(changes: &Value) -> Value {
    let mut entry = json!({
        "function": "test.ping", "tgt": "web-1", "seconds": 10, "maxrunning": 100, "timeout": 3600,
    });
    let keys = entry.as_object_mut().unwrap();
    keys.extend(changes.as_object().unwrap().clone());
    keys.retain(|_, value| !value.is_null());
    json!({ "schedule": { "shop": entry } })
}

impl World {
    /// Returns the due time of each job, in seconds after that of the first.
    fn due_seconds(&self) -> Vec<u64> {
        let jobs = self.opened().into_iter();
        let times: Vec<u64> = jobs.map(|job| job.cause.unwrap().due_ms.unwrap()).collect();
        times.iter().map(|due_ms| (due_ms - times[0]) / 1000).collect()
    }

    /// Returns the records of the schedule, oldest first.
    fn history(&self) -> Vec<ReactionRecord> {
        let newest_first = self.replica.tables().reactions_of(&id("shop"), None, 100).unwrap();
        newest_first.into_iter().rev().collect()
    }

    async fn schedule_status(&self, driver: &Driver) -> ScheduleStatus {
        driver.status(&self.row("shop")).await.schedule.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn each_occurrence_opens_one_job_even_under_two_leaders() {
    let world = World::new(&every_ten_seconds(&json!({})));
    let drivers = [world.start(), world.start()];
    pass(25).await;

    assert_eq!(world.due_seconds(), [0, 10, 20]);
    let job = world.opened().remove(2);
    let cause = job.cause.unwrap();
    assert_eq!(job.user, "Scheduler");
    assert!(job.by_admin);
    assert!(cause.to_string().starts_with("schedule shop, due at 2026-11-23T00:06:"), "{cause}");

    let status = world.schedule_status(&drivers[0]).await;
    assert_eq!(status.next_run_ms, cause.due_ms.map(|due_ms| due_ms + 10_000));
    assert_eq!(status.last.unwrap().actions[0].outcome, ActionOutcome::Opened(job.jid));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_follows_the_policy_for_missed_occurrences() {
    for (changes, runs, missed) in [
        (json!({}), vec![0, 30], 2),
        (json!({ "missed": "all" }), vec![0, 10, 20, 30], 0),
        (json!({ "missed": "all", "catch_up": 20 }), vec![0, 20, 30], 1),
        (json!({ "catch_up": 2 }), vec![0], 3),
    ] {
        let world = World::new(&every_ten_seconds(&changes));
        let driver = world.start();
        pass(1).await;
        drop(driver);
        pass(34).await;

        let _driver = world.start();
        pass(1).await;

        assert_eq!(world.due_seconds(), runs, "{changes}");
        assert_eq!(world.skipped(SkipReason::Missed), missed, "{changes}");
        let counts = world.history().into_iter().map(|record| record.occurrences.unwrap().count);
        assert_eq!(counts.sum::<u64>(), 4, "every occurrence is in a record");
    }
}

#[tokio::test(start_paused = true)]
async fn missed_occurrences_wait_for_each_other() {
    let changes = json!({ "missed": "all", "maxrunning": 1, "run_on_start": false });
    let world = World::new(&every_ten_seconds(&changes));
    let driver = world.start();
    pass(1).await;
    drop(driver);
    pass(30).await;

    let driver = world.start();
    pass(2).await;
    let reason = driver.status(&world.row("shop")).await.waiting_for.unwrap();
    assert!(reason.contains("waiting for the previous run before it catches up"), "{reason}");
    assert_eq!((world.opened().len(), world.skipped(SkipReason::MaxRunning)), (1, 0));

    // The minion is offline, so the wait ends.
    pass(6).await;
    assert_eq!(world.skipped(SkipReason::MaxRunning), 2);
}

#[tokio::test(start_paused = true)]
async fn maxrunning_leaves_out_only_the_busy_minions() {
    let world = World::new(&every_ten_seconds(&json!({ "maxrunning": 1 })));
    let _driver = world.start();
    pass(1).await;
    world.push(&every_ten_seconds(&json!({ "maxrunning": 1, "tgt": "web-*" })));
    pass(24).await;

    let jobs = world.opened();
    assert_eq!((jobs.len(), jobs[1].targets.len()), (2, 1));
    assert!(jobs[0].targets.is_disjoint(&jobs[1].targets));

    let history = world.history();
    assert_eq!(history[1].occurrences.as_ref().unwrap().busy_minions, 1);
    assert_eq!(history[2].skipped, Some(SkipReason::MaxRunning));
}

#[tokio::test(start_paused = true)]
async fn a_batch_does_not_start_while_the_last_one_has_minions_left() {
    let batch = json!({ "maxrunning": 1, "tgt": "web-*", "batch": 1 });
    let world = World::new(&every_ten_seconds(&batch));
    let _driver = world.start();
    pass(1).await;

    // This minion is not busy, like one that has already had its turn.
    world.replica.enrol(&minion("web-3"), &Identity::from_seed([13; 32]));
    pass(10).await;

    assert_eq!((world.opened().len(), world.skipped(SkipReason::MaxRunning)), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_for_the_slot_of_the_last_minion_of_the_run_before() {
    let batch = json!({ "maxrunning": 1, "tgt": "web-*", "batch": 1 });
    let world = World::new(&every_ten_seconds(&batch));
    let _driver = world.start();
    pass(1).await;
    let give_up = |jid, name: &str| {
        let command = JobCommand::GiveUp { jid, minions: vec![minion(name)] };
        world.replica.apply(Command::Job(command), None).applied.unwrap();
    };
    let offered = |jid| world.replica.tables().waiting_for(&jid).unwrap().len();

    let first = world.opened()[0].jid;
    give_up(first, "web-1");
    pass(10).await;
    let second = world.opened()[1].jid;
    assert_eq!((offered(first), offered(second)), (1, 0));

    give_up(first, "web-2");
    pass(1).await;
    world.replica.apply(Command::Tick, None).applied.unwrap();
    assert_eq!(offered(second), 1);
}

#[tokio::test(start_paused = true)]
async fn two_extra_runs_that_were_planned_together_do_not_pass_maxrunning() {
    let world = World::new(&every_ten_seconds(&json!({ "enabled": false, "maxrunning": 1 })));
    let context = world.context();
    let definition = world.row("shop").definition;
    let automation::DefinitionKind::Schedule(schedule) = &definition.kind else { panic!() };
    let plan = async || {
        let planned = crate::kinds::schedule::plan_run(&context, &definition, schedule, 1, false);
        Command::Automation(AutomationCommand::RunSchedule(Box::new(planned.await.unwrap())))
    };
    let [first, second] = [plan().await, plan().await];

    world.replica.apply_as(Some(admin("ann")), first, None).applied.unwrap();
    let refusal = world.replica.apply_as(Some(admin("bob")), second, None).applied.unwrap_err();

    assert!(refusal.to_string().contains("have reached maxrunning"), "{refusal}");
    assert_eq!(world.opened().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_could_never_be_made_is_refused_at_the_push() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let runner =
        json!({ "function": "event.send", "args": ["salt/auth"], "tgt": null, "timeout": null });
    for (changes, expected) in [
        (json!({ "function": "test.ping now" }), "cannot use schedule \"shop\": "),
        (json!({ "timeout": 9_999_999 }), "timeout exceeds the limit of 7 days"),
        (runner, "has no `tgt`, so it calls a runner"),
    ] {
        let definitions = automation::parse(&every_ten_seconds(&changes)).unwrap();
        let error = driver.automations.check_schedules(&definitions).unwrap_err();
        assert!(error.message.contains(expected), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_warns_of_a_schedule_that_would_never_do_its_work() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let at_night = |cron| json!({ "seconds": null, "cron": cron, "window": "night" });
    for (changes, expected) in [
        (json!({}), ""),
        (json!({ "function": "test.pong" }), "calls test.pong, which is not built in"),
        (json!({ "tgt": "G@os:Debian" }), "set `tgt_type`"),
        (json!({ "tgt": "G@os:Debian", "tgt_type": "compound" }), ""),
        (json!({ "allow": { "functions": ["cmd.run"] } }), "change its `allow`"),
        (json!({ "seconds": null, "once": "2020-01-01T00:00:00" }), "only times in the past"),
        (at_night("0 3 * * *"), "only while its window night is closed"),
        (at_night("0 * * * *"), ""),
        (at_night("30 2 13 * *"), ""),
    ] {
        let mut config = every_ten_seconds(&changes);
        config["windows"] = json!({ "night": { "cron": "0 2 * * 5", "hours": 1 } });

        let warnings = driver.automations.schedule_warnings(&automation::parse(&config).unwrap());

        assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{changes}: {warnings:?}");
        assert!(warnings.concat().contains(expected), "{warnings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_runner_reports_its_result_and_does_not_overlap() {
    let metadata = json!({ "team": "shop" });
    let entry =
        json!({ "function": "test.sleep", "args": [15], "seconds": 10, "metadata": metadata });
    let world = World::new(&json!({ "schedule": { "shop": entry } }));
    let _driver = world.start();
    pass(22).await;

    let history = world.history();
    assert!(matches!(history[0].actions[0].outcome, ActionOutcome::Returned { .. }), "{history:?}");
    assert_eq!(history[1].skipped, Some(SkipReason::MaxRunning));
    assert!(matches!(history[2].actions[0].outcome, ActionOutcome::Started(_)));
    assert!(world.replica.tables().reactions_to(history[0].event).unwrap().is_empty());

    let is_return = |tag: &str| tag.ends_with("/ret");
    let page = world.replica.tables().events_after(Cursor::default(), 100, &is_return).unwrap();
    let event = &page.events[0];
    assert_eq!((&event.data["schedule"], &event.data["metadata"]), (&json!("shop"), &metadata));
    assert_eq!(event.sender(), "schedule shop");
    assert!(saltern_model::event_types::is_documented(event), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn the_last_run_outlasts_the_history() {
    let entry = json!({ "function": "test.sleep", "args": [1], "days": 7 });
    let settings = Settings { keep_events_seconds: 60, ..Settings::default() };
    let world = World::with_settings(&json!({ "schedule": { "shop": entry } }), settings);
    let driver = world.start();
    pass(5).await;
    let record = world.history().remove(0);
    assert!(matches!(record.actions[0].outcome, ActionOutcome::Returned { .. }), "{record:?}");

    pass(120).await;
    world.replica.apply(Command::Tick, None).applied.unwrap();

    assert!(world.history().is_empty());
    assert_eq!(world.schedule_status(&driver).await.last, Some(record));
}

#[tokio::test(start_paused = true)]
async fn a_failed_run_is_recorded_and_the_schedule_goes_on() {
    for (changes, expected) in [
        (json!({ "tgt": "db-*" }), "no accepted minion matches"),
        (json!({ "allow": { "functions": ["pkg.*"] } }), "change the schedule, or its `allow`"),
    ] {
        let world = World::new(&every_ten_seconds(&changes));
        let _driver = world.start();
        pass(15).await;

        assert_failed(&world.history()[1].actions[0].outcome, expected);
        assert_eq!(world.row("shop").counts.failed, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_continues_from_the_last_run_and_a_disabled_schedule_misses_nothing() {
    let world = World::new(&every_ten_seconds(&json!({})));
    let _driver = world.start();
    pass(5).await;
    world.push(&every_ten_seconds(&json!({ "seconds": 20 })));
    pass(20).await;
    assert_eq!(world.due_seconds(), [0, 20]);

    world.push(&every_ten_seconds(&json!({ "enabled": false })));
    pass(75).await;
    world.push(&every_ten_seconds(&json!({})));
    pass(1).await;
    assert_eq!((world.due_seconds(), world.skipped(SkipReason::Missed)), (vec![0, 20, 100], 0));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_writes_nothing_until_its_splay_has_passed() {
    let changes = json!({ "seconds": 7200, "splay": { "start": 600, "end": 600 } });
    let world = World::new(&every_ten_seconds(&changes));
    let _driver = world.start();
    pass(1).await;
    let revision = world.replica.revision();

    pass(598).await;
    assert_eq!(world.replica.revision(), revision);
    pass(2).await;
    assert_eq!(world.opened().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_reset_brings_back_a_schedule_that_is_ahead_of_the_clock() {
    let world = World::new(&every_ten_seconds(&json!({})));
    let driver = world.start();
    pass(1).await;

    // Store what a step would have stored while the clocks were a day ahead.
    let tables = world.replica.tables();
    let mut position = tables.automation_memory_value(&id("shop"), "position").unwrap().unwrap();
    for key in ["stored_ms", "handled_ms", "next_due_ms", "next_run_ms"] {
        position[key] = (position[key].as_u64().unwrap() + 86_400_000).into();
    }
    let mut step = step_from(&world.row("shop"));
    step.memory.insert("position".into(), Some(position.into()));
    world.apply(AutomationCommand::Step(step));
    pass(98).await;
    assert!(world.schedule_status(&driver).await.is_ahead);

    world.push(&every_ten_seconds(&json!({ "missed": "skip" })));
    pass(1).await;
    assert!(world.schedule_status(&driver).await.is_ahead, "an edit does not hide it");

    world.apply(AutomationCommand::ResetSchedule(id("shop")));
    pass(11).await;
    assert_eq!(world.due_seconds(), [0, 110]);
    assert!(!world.schedule_status(&driver).await.is_ahead);

    let unknown = Command::Automation(AutomationCommand::ResetSchedule(id("other")));
    let error = world.replica.apply(unknown, None).applied.unwrap_err();
    assert!(error.to_string().contains("no schedule is named"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_reset_records_the_occurrences_that_it_drops() {
    let world = World::new(&every_ten_seconds(&json!({ "missed": "all" })));
    let driver = world.start();
    pass(1).await;
    drop(driver);
    pass(34).await;

    world.apply(AutomationCommand::ResetSchedule(id("shop")));
    let _driver = world.start();
    pass(11).await;
    assert_eq!((world.due_seconds(), world.skipped(SkipReason::Missed)), (vec![0, 45], 3));
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_run_a_disabled_schedule_once_for_each_request() {
    let world = World::new(&every_ten_seconds(&json!({ "enabled": false, "maxrunning": 1 })));
    let driver = world.start();
    pass(1).await;
    let run = async |name: &str, request: u8| {
        let request = RequestId::from_bytes([request; 16]);
        driver.automations.run_schedule(admin("ann"), &id(name), request).await
    };

    let record = run("shop", 1).await.unwrap();
    assert_eq!(run("shop", 1).await.unwrap(), record);
    assert_eq!(world.opened().len(), 1);
    let Occurrences { requested_by, .. } = record.occurrences.unwrap();
    assert_eq!(requested_by.as_deref(), Some("ann"));

    let busy = run("shop", 2).await.unwrap_err();
    assert!(busy.message.contains("its earlier runs have reached maxrunning"), "{busy:?}");
    assert_eq!(run("other", 3).await.unwrap_err().code, ApiErrorCode::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_with_an_unreadable_position_waits_and_says_so() {
    let world = World::new(&every_ten_seconds(&json!({})));
    let mut step = step_from(&world.row("shop"));
    step.memory.insert("position".into(), Some(json!("damaged").into()));
    world.apply(AutomationCommand::Step(step));
    let driver = world.start();
    pass(1).await;

    let reason = driver.status(&world.row("shop")).await.waiting_for.unwrap();
    assert!(reason.contains("cannot read the next due time of schedule"), "{reason}");
    assert!(world.opened().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_too_large_for_a_step_fails() {
    let argument = "x".repeat(crate::reaction::STEP_BYTES_MAX);
    let entry = json!({ "function": "test.arg", "args": [argument], "hours": 1 });
    let world = World::new(&json!({ "schedule": { "shop": entry } }));
    let _driver = world.start();
    pass(1).await;

    assert_failed(&world.history()[0].actions[0].outcome, "does not fit into a log entry");
}

#[tokio::test(start_paused = true)]
async fn a_schedule_follows_the_masters_clocks_and_repeats_nothing() {
    let world = World::new(&every_ten_seconds(&json!({ "seconds": 3600 })));
    let clocks = Arc::new(SetClocks { replica: world.replica.replica(), ahead: Mutex::new(None) });
    let replica = Arc::clone(&clocks) as Arc<dyn Replica>;
    let driver = Driver::start(Context { replica, ..world.context() });
    let set_hours_ahead = async |hours: u64| {
        *clocks.ahead.lock() = Some(Duration::from_secs(hours * 3600));
        pass(3).await;
    };

    pass(1).await;
    let reason = driver.status(&world.row("shop")).await.waiting_for.unwrap();
    assert!(reason.contains("waiting for the clocks of a majority of the masters"), "{reason}");

    // The schedule is asleep for an hour when the clocks jump.
    set_hours_ahead(0).await;
    set_hours_ahead(3).await;
    assert_eq!((world.due_seconds(), world.skipped(SkipReason::Missed)), (vec![0, 10_800], 2));

    set_hours_ahead(0).await;
    assert!(world.schedule_status(&driver).await.is_ahead);
    set_hours_ahead(3).await;
    assert_eq!(world.opened().len(), 2);
}

/// A replica whose masters' wall clocks a test can set.
struct SetClocks {
    replica: Arc<dyn Replica>,
    /// The lead of the clocks over logical time, or `None` if they are unknown.
    ahead: Mutex<Option<Duration>>,
}

#[async_trait::async_trait]
impl Replica for SetClocks {
    fn median_clock(&self) -> Option<LogicalTime> {
        self.ahead.lock().map(|ahead| self.now().plus(ahead))
    }

    fn id(&self) -> MasterId {
        self.replica.id()
    }

    fn tables(&self) -> &Arc<Tables> {
        self.replica.tables()
    }

    fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.replica.subscribe()
    }

    fn observe(&self, observer: Observer) {
        self.replica.observe(observer);
    }

    fn revision(&self) -> LogIndex {
        self.replica.revision()
    }

    fn quorum(&self) -> Quorum {
        self.replica.quorum()
    }

    fn now(&self) -> LogicalTime {
        self.replica.now()
    }

    async fn sign(&self, subject: &Signable) -> Result<Signature, CaSigningError> {
        self.replica.sign(subject).await
    }

    async fn confirm(&self, within: Duration) -> Result<LogIndex, ProposeError> {
        self.replica.confirm(within).await
    }

    async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError> {
        self.replica.propose(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_that_starts_paused_catches_nothing_up_and_no_push_changes_its_pause() {
    let definitions = |argument: &str| {
        every_ten_seconds(&json!({ "start_paused": true, "missed": "all", "args": [argument] }))
    };
    let world = World::new(&definitions("first"));
    let _driver = world.start();
    world.push(&definitions("edited"));
    pass(35).await;
    assert!(world.opened().is_empty());

    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: false });
    world.push(&definitions("edited"));
    world.push(&definitions("first"));
    pass(15).await;

    assert_eq!(world.due_seconds(), [0, 10]);
}
