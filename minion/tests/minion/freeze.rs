//! Tests of what a state run does with the masters' answers about freezes.

use saltern_minion::modules::{Context, Invocation};
use saltern_states::masters::{MasterCallError, MasterResult, Masters, Pending, Request, Response};
use saltern_states::{Engine, RunLocation, StateSettings};
use saltern_wire::freeze::{Blocks, Freeze, FreezeOwner, MinionFreezes, RunSource};
use saltern_wire::io::Clock;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// A clock that advances by two minutes whenever it is read, so that a run asks before each state.
struct HurriedClock(AtomicU64);

impl Clock for HurriedClock {
    fn monotonic(&self) -> Duration {
        Duration::from_secs(self.0.fetch_add(120, Ordering::Relaxed))
    }

    fn wall_unix_micros(&self) -> u64 {
        1_795_392_390_000_000
    }
}

/// Masters that give their answers in order, and then repeat the last one.
struct ScriptedMasters {
    answers: Vec<MasterResult>,
    asked: AtomicUsize,
}

impl Masters for ScriptedMasters {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        assert!(matches!(request, Request::Master(Call::Freeze { .. })), "{request:?}");
        let position = self.asked.fetch_add(1, Ordering::Relaxed).min(self.answers.len() - 1);
        Box::new(move || Ok(Response::Master(self.answers[position].clone())))
    }
}

fn answer(is_frozen: bool) -> MasterResult {
    let freeze = Freeze {
        id: 1,
        owner: FreezeOwner::Operator("ann".into()),
        reason: "repair".into(),
        blocks: Blocks::AllRuns,
        since: LogicalTime::ZERO,
        until: None,
    };
    let freezes = Vec::from_iter(is_frozen.then_some(freeze));
    Ok(CallResponse::Freezes(MinionFreezes { freezes, now: LogicalTime::ZERO }))
}

/// Runs a job of two states that each create a file. Returns the files that exist afterwards, the
/// return code and the return value.
fn apply(answers: Vec<MasterResult>) -> ([bool; 2], i32, Value) {
    apply_from(RunSource::Operator, answers)
}

/// Does the same as [`apply`], for a job from `source`.
fn apply_from(source: RunSource, answers: Vec<MasterResult>) -> ([bool; 2], i32, Value) {
    let root = tempfile::tempdir().expect("a directory");
    let location = RunLocation {
        root: root.path().into(),
        source,
        masters: Some(Arc::new(ScriptedMasters { answers, asked: AtomicUsize::new(0) })),
        ..RunLocation::local(root.path().join("data"))
    };
    let context = Context {
        id: MinionId::new("web-1").expect("an id"),
        job: Some(JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1)),
        grains: Arc::default(),
        clock: Arc::new(HurriedClock(AtomicU64::new(0))),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    };

    // A state that a freeze has refused must not get a second attempt.
    let retry = json!({"retry": {"interval": 0}});
    let states = json!({"/a": {"file": ["managed"]}, "/b": {"file": ["managed", retry]}});
    let call = Invocation {
        function: "state.high".into(),
        arguments: vec![states],
        ..Invocation::default()
    };
    let settings = StateSettings { local: true, ..StateSettings::default() };
    let returned = Engine::at(context, settings, location).call(&call).expect("a return");
    (["a", "b"].map(|name| root.path().join(name).exists()), returned.retcode, returned.value)
}

#[test]
fn a_run_starts_only_if_a_master_says_that_the_minion_is_not_frozen() {
    for (first_answer, expected) in [
        (answer(true), "this minion is frozen by ann until further notice (repair); when that"),
        (Err(MasterCallError::TimedOut), "the minion cannot check whether it is frozen: timed out"),
    ] {
        let (files, retcode, value) = apply(vec![first_answer]);
        assert_eq!((files, retcode), ([false, false], 1));
        assert!(value.to_string().contains(expected), "{value}");
    }
}

#[test]
fn a_run_in_progress_stops_at_a_freeze_but_not_at_an_outage() {
    let (files, retcode, value) = apply(vec![answer(false), answer(false), answer(true)]);
    assert_eq!((files, retcode), ([true, false], 2), "{value}");
    assert!(value.to_string().contains("Refused: this state was not run"), "{value}");

    let (files, retcode, value) = apply(vec![answer(false), Err(MasterCallError::TimedOut)]);
    assert_eq!((files, retcode), ([true, true], 0), "{value}");
}

#[test]
fn a_freeze_of_automatic_runs_leaves_out_only_those_that_have_not_started() {
    let since = LogicalTime::from_unix_micros(1_795_392_390_000_000);
    let id = JobId::mint(since, 2);
    let frozen = || {
        let owner = FreezeOwner::Rollout { id, by: "ann".into() };
        let blocks = Blocks::AutomaticRuns;
        let freeze = Freeze { id: 1, owner, reason: String::new(), blocks, since, until: None };
        Ok(CallResponse::Freezes(MinionFreezes { freezes: vec![freeze], now: since }))
    };

    let (files, retcode, value) = apply_from(RunSource::Automatic, vec![frozen()]);
    assert_eq!((files, retcode), ([false, false], 3));
    let expected = format!(
        "Left out: no state was applied, because this minion is frozen for automatic runs by \
         rollout {id} of ann; wait for that rollout to succeed or, once it has stopped, run \
         `saltern unfreeze --rollout {id}`"
    );
    assert_eq!(value, expected);

    for (source, answers) in [
        (RunSource::Operator, vec![frozen()]),
        (RunSource::AutomaticWave, vec![frozen()]),
        (RunSource::Automatic, vec![answer(false), frozen()]),
    ] {
        let (files, retcode, value) = apply_from(source, answers);
        assert_eq!((files, retcode), ([true, true], 0), "{value}");
    }
}
