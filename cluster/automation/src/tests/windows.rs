//! Tests of maintenance windows. The window `night` is open for the first 20 seconds of each
//! minute.

use super::*;
use crate::kinds::step_from;
use saltern_api_types::reactor::AutomationView;
use saltern_model::automation::window::WindowView;
use saltern_wire::job::Progress;

/// Adds the window `night` to the definitions in `config`.
fn with_night(mut config: Value) -> Value {
    config["windows"] = json!({ "night": { "cron": "* * * * *", "seconds": 20 } });
    config
}

fn waiting_rule() -> Value {
    with_night(shop("shop/*", json!({ "files": "job.sls", "window": "night" })))
}

/// Returns the definitions with the schedule `shop`, which has the keys in `entry`.
fn schedule(mut entry: Value) -> Value {
    entry["function"] = "test.ping".into();
    entry["window"] = "night".into();
    with_night(json!({ "schedule": { "shop": entry } }))
}

impl World {
    /// Lets time pass until the clock next shows `second`, with a tick in every second.
    async fn pass_until(&self, second: u64) {
        loop {
            pass(1).await;
            self.replica.apply(Command::Tick, None).applied.unwrap();
            if self.replica.now().unix_micros() / 1_000_000 % 60 == second {
                return;
            }
        }
    }

    fn night(&self) -> WindowView {
        self.replica.tables().window(&id("night")).unwrap()
    }

    fn progress_of_first_job(&self) -> Vec<Progress> {
        let minions = self.replica.tables().progress(&self.opened()[0].jid).unwrap();
        minions.into_iter().map(|(_, _, progress)| progress).collect()
    }

    fn refusal_of(&self, command: AutomationCommand) -> String {
        self.replica.apply(Command::Automation(command), None).applied.unwrap_err().to_string()
    }
}

#[tokio::test(start_paused = true)]
async fn the_events_of_a_rule_wait_for_its_window_through_a_change_of_leader() {
    let world = World::new(&waiting_rule());
    let driver = world.start();
    world.pass_until(5).await;
    let inside = world.send("shop/a");
    world.pass_until(25).await;
    let outside = [world.send("shop/b"), world.send("shop/c")];
    world.pass_until(40).await;

    assert_eq!(world.causes(), [inside]);
    let automation = world.row("shop");
    let view = AutomationView { status: driver.status(&automation).await, automation };
    assert_eq!((view.state_text().as_str(), view.status.lag_events), ("outside its window", 2));
    let reason = view.status.waiting_for.unwrap();
    assert!(reason.starts_with("waiting for window night, which opens at 2026-"), "{reason}");
    let explanation = driver.automations.explain(outside[0]).unwrap().remove(0);
    assert_eq!(explanation.reason, "the rule waits for its maintenance window to open");

    drop(driver);
    let _driver = world.start();
    world.pass_until(1).await;
    assert_eq!(world.causes(), [inside, outside[0], outside[1]]);
}

#[tokio::test(start_paused = true)]
async fn a_window_closes_without_a_leader_and_refuses_a_late_step() {
    let world = World::new(&waiting_rule());
    let driver = world.start();
    world.pass_until(5).await;
    drop(driver);
    assert!(world.night().open);
    let step = step_from(&world.row("shop"));

    world.pass_until(21).await;

    let refusal = world.refusal_of(AutomationCommand::Step(step));
    assert!(refusal.contains("the window night has closed, so the step of shop was discarded"));
}

#[tokio::test(start_paused = true)]
async fn a_window_takes_one_step_to_open_and_one_to_close() {
    let world = World::new(&with_night(json!({})));
    let _driver = world.start();
    world.pass_until(30).await;
    let before = world.replica.revision().0;

    pass(120).await;

    assert_eq!(world.replica.revision().0 - before, 4);
}

#[tokio::test(start_paused = true)]
async fn a_paused_window_stays_closed() {
    let world = World::new(&waiting_rule());
    let _driver = world.start();
    world.pass_until(2).await;
    world.apply(AutomationCommand::SetPaused { id: id("night"), paused: true });
    let event = world.send("shop/a");
    world.pass_until(2).await;
    assert_eq!((world.causes().len(), world.night().state_word()), (0, "paused"));

    world.apply(AutomationCommand::SetPaused { id: id("night"), paused: false });
    pass(1).await;
    assert_eq!(world.causes(), [event]);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_runs_as_its_window_opens_and_skips_as_it_closes() {
    let world = World::new(&with_night(json!({})));
    let _driver = world.start();
    world.pass_until(50).await;
    let minute = world.night().next_opening.unwrap().to_the_second();
    let times = ["00", "19", "20", "40"].map(|second| format!("{minute:.17}{second}"));
    world.push(&schedule(json!({ "tgt": "web-1", "when": times, "maxrunning": 9 })));

    world.pass_until(45).await;

    let due_second = |job: Job| job.cause.unwrap().due_ms.unwrap() / 1000 % 60;
    assert_eq!(world.opened().into_iter().map(due_second).collect::<Vec<_>>(), [0, 19]);
    assert_eq!(world.skipped(SkipReason::WindowClosed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_batch_offers_no_slot_outside_its_window_even_if_its_schedule_is_deleted() {
    let entry = json!({ "tgt": "web-*", "cron": "* * * * *", "batch": 1, "timeout": 20 });
    let world = World::new(&schedule(entry));
    let _driver = world.start();
    world.pass_until(40).await;
    world.pass_until(40).await;
    let tables = world.replica.tables();
    let job = world.opened().remove(0);
    let progress = || world.progress_of_first_job();

    // The first minion's slot lasts 10 seconds longer than `timeout`, so it has outlasted the
    // window.
    assert_eq!(progress(), [Progress::Expired, Progress::Held]);
    let notice = tables.job_notices(&job, None).remove(0);
    assert!(notice.starts_with("the rest of the batch waits for window night"), "{notice}");

    let push = AutomationCommand::Push { definitions: Vec::new(), based_on: None };
    let refusal = world.refusal_of(push);
    assert!(refusal.contains("still uses it; keep the window until that work has ended"));

    world.push(&with_night(json!({})));
    world.pass_until(59).await;
    assert_eq!(progress(), [Progress::Expired, Progress::Held]);
    world.pass_until(3).await;
    assert_eq!(progress(), [Progress::Expired, Progress::Waiting]);
}

#[tokio::test(start_paused = true)]
async fn an_extra_run_does_not_wait_for_the_window() {
    let world = World::new(&schedule(json!({ "tgt": "web-*", "cron": "0 2 * * *", "batch": 1 })));
    let driver = world.start();
    world.pass_until(40).await;

    let request = saltern_wire::RequestId::from_bytes([1; 16]);
    driver.automations.run_schedule(admin("ann"), &id("shop"), request).await.unwrap();

    assert_eq!(world.progress_of_first_job(), [Progress::Waiting, Progress::Held]);
}

#[tokio::test(start_paused = true)]
async fn the_batch_of_an_extra_run_goes_on_after_the_window_has_closed() {
    let entry = json!({ "tgt": "web-*", "cron": "0 2 * * *", "batch": 1, "timeout": 20 });
    let world = World::new(&schedule(entry));
    let driver = world.start();
    world.pass_until(5).await;

    let request = saltern_wire::RequestId::from_bytes([1; 16]);
    driver.automations.run_schedule(admin("ann"), &id("shop"), request).await.unwrap();
    world.pass_until(45).await;

    assert_eq!(world.progress_of_first_job(), [Progress::Expired, Progress::Waiting]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_a_python_file_returns_after_the_window_has_closed_waits() {
    let rule = json!({ "files": "python.sls", "window": "night" });
    let world = World::new(&with_night(shop("shop/*", rule)));
    let calls = json!({ "a": { "local.test.ping": [{ "tgt": "web-*" }, { "batch": 1 }] } });
    let _driver = python::lead(&world, &calls);
    world.pass_until(19).await;

    // The file takes two seconds.
    world.send("shop/a");
    world.pass_until(40).await;
    assert_eq!(world.progress_of_first_job(), [Progress::Held, Progress::Held]);

    world.pass_until(3).await;
    assert_eq!(world.progress_of_first_job(), [Progress::Waiting, Progress::Held]);
}

#[tokio::test(start_paused = true)]
async fn a_rule_with_phases_stays_in_its_phase_until_its_window_opens() {
    let phases = json!({
        "calm": [{ "event": "shop/a", "from": [], "to": "busy" }],
        "busy": [{ "after": "30s", "do": "job.sls", "to": "calm" }],
    });
    let rule = json!({ "phases": phases, "window": "night" });
    let world = World::new(&with_night(json!({ "reactor_phases": { "shop": rule } })));
    let driver = world.start();
    world.pass_until(5).await;
    world.send("shop/a");

    world.pass_until(55).await;
    assert_eq!(driver.status(&world.row("shop")).await.phase.unwrap().name, "busy");
    assert!(world.opened().is_empty());

    world.pass_until(3).await;
    assert_eq!(world.opened().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_waits_until_the_state_of_its_window_is_known() {
    let world = World::new(&with_night(json!({})));

    let waiting = crate::kinds::window::is_open(&world.context(), &id("night"), 0).unwrap_err();

    assert!(waiting.0.contains("waiting until the state of the window night is known"));
}

#[tokio::test(start_paused = true)]
async fn a_window_that_stays_closed_for_longer_than_events_are_kept_is_a_problem() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let problems = |cron: &str| {
        let mut config = waiting_rule();
        config["windows"]["night"] = json!({ "cron": cron, "hours": 3 });
        driver.automations.window_problems(&automation::parse(&config).unwrap())
    };

    assert!(problems("0 2 * * *").is_empty());
    assert_eq!(
        problems("0 2 * * 1-5"),
        ["rule shop would lose events, because its window night stays closed for up to 2.8 days, \
          and events are kept for 24 h; raise keep_events_seconds and keep_jobs_seconds above \
          248400"]
    );
}
