//! Reboots the host for the state `system.reboot`, and continues the run afterwards (ADR 69).
//!
//! ```text
//!   state ─▶ fetch key ─▶ seal the run ─▶ write record ─▶ announce ─▶ shutdown -r
//!                                                                             │ boot
//!   next state ◀─ delete both files ◀─ open the run ◀─ fetch key ◀─ agent finds the record
//! ```
//!
//! **Invariants.** A run continues only if its record exists, the boot id has changed, the timeout
//! has not passed and no operator has killed the job. The record is deleted before the next state
//! runs. A run therefore continues at most once for each request, and any other reboot interrupts
//! it.
//!
//! The key of the seal comes from the masters and is never stored on the host.

mod pending;
mod saved;

pub use pending::PendingReboot;

use super::apply::Applying;
use super::engine::{Engine, failed};
use super::faults::{FailsAt, state_error};
use super::plan::{Observer, SavedObserver};
use super::rendering::Rendering;
use super::time_limit::Ending;
use super::{partial, pillar};
use jiff::ZonedDateTime;
use saltern_modules::{FunctionError, REACTS_ONLY_ARGUMENT, REBOOT_STATE, RebootRequest};
use saltern_sls::Error;
use saltern_sls::Host as _;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::python_str;
use saltern_sls::run::{Call, Outcome, Run};
use saltern_system::clock::SystemEntropy;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::draw;
use saltern_wire::patch::REBOOT_TAG;
use saltern_wire::pillar::{PillarRequest, RebootKey};
use saltern_wire::time::human;
use saltern_wire::{Decoder, JobId, StateResult, Value, cast};
use saved::SavedEngine;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The label that is authenticated together with a sealed run.
const SEAL_CONTEXT: &str = "state run";

/// The file in which Linux gives a random id that changes with every boot, relative to the root.
pub(super) const BOOT_ID_FILE: &str = "proc/sys/kernel/random/boot_id";

/// The maximum number of reboots in one run. It stops a `retry` that never succeeds.
const REBOOTS_MAX: u32 = 10;

/// The file in the data directory that holds the time at which a startup run last rebooted the
/// host, in Unix microseconds. `startup_states` and a schedule's `run_on_start` cause such runs.
const STARTUP_REBOOT_FILE: &str = "startup_reboot";

/// The shortest time between two startup runs that reboot the host. Every boot starts
/// such a run, so an unconditional reboot in it would otherwise never end.
const STARTUP_REBOOT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The pause before a key that the masters could not send is requested again.
const KEY_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The content of a sealed run. `R` is the run, or a reference to it.
///
/// A run may upgrade the minion before it reboots, so a newer version must be able to read this.
/// Give each field that is added to one of these types a default. A fixture checks that.
#[derive(Serialize, Deserialize)]
struct SavedRun<R> {
    run: R,
    observer: SavedObserver,
    engine: SavedEngine,
    /// The time on the wall clock at which the run began, in Unix microseconds.
    started_micros: i64,
    reboot_count: u32,
}

impl SavedRun<Run> {
    fn decode(bytes: &[u8]) -> Result<Self, FunctionError> {
        Decoder::ANSWER.msgpack(bytes).map_err(|error| {
            failed(format!("this version of the minion cannot read the saved run ({error})"))
        })
    }
}

/// A run that has been loaded after a reboot, and that the main loop has not taken over yet.
pub(super) struct LoadedRun {
    run: Run,
    observer: SavedObserver,
    started_micros: i64,
    reboot_count: u32,
}

/// The data that a run keeps about its reboots.
#[derive(Default)]
pub(super) struct Reboots {
    count: u32,
    /// Whether this is a startup run that has not rebooted the host yet.
    is_startup: bool,
    /// The tags of the states that listen to others. A state's own arguments do not show whether
    /// another one names it in `listen_in`.
    listeners: BTreeSet<String>,
}

impl Reboots {
    /// Returns the data of a new run of `low`. `is_startup` is whether every start of the agent
    /// causes that run.
    pub(super) fn new(low: &Low, is_startup: bool) -> Self {
        Self { count: 0, is_startup, listeners: low.listening_states().map(State::tag).collect() }
    }

    /// Returns the data of the run of `low` that was `loaded` after a reboot.
    pub(super) fn continued(low: &Low, loaded: &LoadedRun) -> Self {
        let is_startup = false;
        Self { count: loaded.reboot_count, ..Self::new(low, is_startup) }
    }

    /// Returns the argument that tells a reboot state whether it only reacts to other states, or
    /// `None` for any other state.
    pub(super) fn argument_for(&self, state: &State) -> Option<(String, Value)> {
        is_reboot_state(state)
            .then(|| (REACTS_ONLY_ARGUMENT.into(), self.only_reacts(state).into()))
    }

    /// Returns whether the reboot state `state` watches or listens to other states.
    fn only_reacts(&self, state: &State) -> bool {
        ["watch", "watch_any", "listen"].iter().any(|key| !state.list(key).is_empty())
            || self.listeners.contains(&state.tag())
    }
}

/// Returns whether `call` may request a reboot.
pub(super) fn is_reboot(call: &Call) -> bool {
    matches!(call, Call::State(call) if !call.test && is_reboot_state(&call.state))
}

/// Returns whether `state` is a reboot, or its reaction to `listen`.
fn is_reboot_state(state: &State) -> bool {
    state.module == "system"
        && state.chunk.get("fun").is_some_and(|fun| python_str(fun) == "reboot")
}

impl Rendering<'_> {
    /// Checks before the first state that the run could continue after each reboot in `low`.
    ///
    /// Records a fault for each reboot state after which the run could not continue, and returns
    /// these faults.
    pub(super) fn check_reboots(&self, low: &Low) -> Vec<Error> {
        let is_real = self.mode.is_real();
        let has_job = self.engine.host.context.job.is_some_and(|jid| !jid.is_local());
        let has_masters = has_job && self.engine.run_context.remote.is_some();

        let reboots = Reboots::new(low, self.options.is_startup);
        let mut errors = Vec::new();
        for state in low.states().filter(|state| is_reboot_state(state)) {
            let problem = if state.flag("parallel") == Some(true)
                || state.flag("runas") == Some(true)
            {
                "does not support parallel or runas; remove that argument"
            } else if is_real && !has_masters {
                "can continue a run only in a job with files from the masters; use `saltern run`, \
                 or leave the state out with exclude"
            } else if is_real && !self.options.is_exclusive {
                "cannot keep other runs out of a concurrent run; remove concurrent=True"
            } else {
                continue;
            };
            let error = state_error(state, format!("{REBOOT_STATE} {problem}"));
            let point =
                if reboots.only_reacts(state) { FailsAt::Reaction } else { FailsAt::Function };
            self.engine.faults.borrow_mut().add(state, point, &error);
            errors.push(error);
        }

        errors
    }
}

impl Applying<'_> {
    /// Saves `run` and reboots the host, if the state that was just called has requested that.
    /// Returns `None` if it has not.
    ///
    /// A successful reboot ends this process. Otherwise returns the reason why the state fails.
    pub(super) fn reboot_if_requested(
        &mut self,
        run: &Run,
        observer: &Observer<'_>,
        started_at: &ZonedDateTime,
    ) -> Option<FunctionError> {
        let engine = self.engine;
        let timeout = RebootRequest::take(&engine.host)?;
        let jid = engine.host.context.job?;
        let state = run.current()?;

        // The reboot is the state's change, so the reactions to it are recorded first.
        let promise = engine.promise(state, &run.reactors_of(state));
        let attempt = engine.with_promises(std::slice::from_ref(&promise), || {
            engine.checkpoint(self.ending).map_err(failed)?;
            self.save_run(jid, timeout, run, observer, started_at)?;
            engine.shut_down(jid)
        });
        let failure = match attempt.and_then(|()| engine.host.sleep(timeout)) {
            Ok(()) => failed(no_reboot_comment(timeout)),
            Err(cause) => failed(format!("Cannot reboot the host: {cause}")),
        };
        engine.review_promise(&promise, &StateResult::failure(failure.to_string()));

        // A signal has stopped the run if the host is going down. The supervisor then decides
        // whether the record stays.
        if self.ending.is_signalled() {
            return Some(failure);
        }

        partial::discard_outline(&engine.data_dir, jid);
        if let Err(error) = PendingReboot::discard(&engine.data_dir, jid) {
            // Later states must not run while the saved run could still repeat them.
            self.ending.end_run(format!("the saved run cannot be deleted: {error}"));
        }
        Some(failure)
    }

    /// Replaces the new `run` and the data of its `observer` with those that were `loaded` after a
    /// reboot, and returns the time at which that run began.
    pub(super) fn restore_saved_run(
        &self,
        loaded: LoadedRun,
        run: &mut Run,
        observer: &mut Observer<'_>,
    ) -> ZonedDateTime {
        *run = loaded.run;
        observer.restore(loaded.observer);
        if let Some(jid) = self.engine.host.context.job {
            partial::discard_outline(&self.engine.data_dir, jid);
        }

        let now = self.engine.run_context.templates.now();
        let micros = now.timestamp().as_microsecond().saturating_sub(loaded.started_micros);
        let elapsed = Duration::from_micros(u64::try_from(micros).unwrap_or_default());
        run.restart_clock(elapsed);
        now.saturating_sub(elapsed)
    }

    /// Seals the run of the job `jid`, and writes it to disk with the record of its reboot.
    fn save_run(
        &mut self,
        jid: JobId,
        timeout: Duration,
        run: &Run,
        observer: &Observer<'_>,
        started_at: &ZonedDateTime,
    ) -> Result<(), FunctionError> {
        let boot_id_file = self.engine.host.root().join(BOOT_ID_FILE);
        let boot_id = std::fs::read_to_string(&boot_id_file)
            .map_err(|error| failed(format!("cannot read {}: {error}", boot_id_file.display())))?;
        let key = self.engine.fetch_key_of_live_job(jid)?;

        let saved = SavedRun {
            run,
            observer: observer.save(),
            engine: SavedEngine::of(self.engine, self.ending.time_limit())?,
            started_micros: started_at.timestamp().as_microsecond(),
            reboot_count: self.count_reboot()?,
        };
        let plain = rmp_serde::to_vec_named(&saved).map_err(failed)?;
        let sealed = Sealer::new(key.key).seal(SEAL_CONTEXT, &plain, draw(&SystemEntropy));
        partial::replace_with_outline(&self.engine.data_dir, jid, run.finished())
            .map_err(failed)?;

        let now = self.engine.host.context.clock.wall_unix_micros();
        let deadline_micros = now.saturating_add(cast::micros(timeout));
        let pending = PendingReboot { jid, boot_id_file, boot_id, timeout, deadline_micros };
        pending.store(&self.engine.data_dir, &sealed).map_err(failed)
    }

    /// Counts another reboot of this run, and returns how many that makes.
    ///
    /// Fails if the reboot could be part of a loop.
    fn count_reboot(&mut self) -> Result<u32, FunctionError> {
        let count = self.reboots.count + 1;
        let is_startup = self.reboots.is_startup;

        let path = self.engine.data_dir.join(STARTUP_REBOOT_FILE);
        let now = self.engine.host.context.clock.wall_unix_micros();
        let last = std::fs::read_to_string(&path).ok().and_then(|text| text.parse::<u64>().ok());
        let since_last = last.map(|last| Duration::from_micros(now.saturating_sub(last)));
        if let Some(reason) = loop_refusal(count, since_last.filter(|_| is_startup)) {
            return Err(failed(reason));
        }

        if is_startup {
            let dir = pending::open(&self.engine.data_dir);
            dir.disk().replace(&path, now.to_string().as_bytes()).map_err(failed)?;
            self.reboots.is_startup = false;
        }

        self.reboots.count = count;
        Ok(count)
    }
}

impl Engine {
    /// Returns the reboot after which this call has to continue, or `None` for a new call.
    pub(super) fn pending_reboot(&self) -> Option<PendingReboot> {
        PendingReboot::load(&self.data_dir, self.host.context.job?)
    }

    /// Loads the run that was saved for the reboot `pending`, gives the reboot state its result,
    /// and deletes the saved run. Returns the run's states, and the run for
    /// [`Applying::finish_saved_run`]. Its time limit continues in `ending`.
    ///
    /// Fails if the run cannot be read, decrypted or deleted.
    pub(super) fn load_saved_run(
        &self,
        pending: &PendingReboot,
        ending: &mut Ending,
    ) -> Result<(Low, LoadedRun), FunctionError> {
        let (saved, is_killed) = self.open_saved_run(pending).map_err(|cause| {
            failed(format!(
                "The run cannot continue after the reboot: {cause}. Apply the states again"
            ))
        })?;
        let SavedRun { mut run, observer, engine, started_micros, reboot_count } = saved;
        engine.restore(self, ending);

        let low = run.declared_states();
        let environments = low.states().filter_map(|state| state.chunk.get("__env__"));
        for environment in BTreeSet::from_iter(environments.map(python_str)) {
            self.run_context.load_python(&environment)?;
        }

        // The state fails if the host is back too late, but it no longer owes the reboot.
        if let Some(state) = run.current().filter(|_| pending.has_happened()) {
            self.forget_owed_reactions(state);
        }

        let mut report = self.result_of_reboot(pending, is_killed, ending);
        if let Some(state) = run.current().filter(|_| ending.reason_to_end().is_none()) {
            if state.tag() == REBOOT_TAG {
                report = self.verify_patch_reboot(report);
            }
            if state.flag("reload_grains") == Some(true) {
                self.run_context.reload_grains()?;
            }
            if state.flag("reload_pillar") == Some(true) {
                self.run_context.forget_pillar();
            }
        }
        run.handle(Outcome::State(report));

        Ok((low, LoadedRun { run, observer, started_micros, reboot_count }))
    }

    /// Announces the reboot of the job `jid` to the masters, and then tells the system to reboot.
    fn shut_down(&self, jid: JobId) -> Result<(), FunctionError> {
        // The agent reports the record before it relays a request for the key. So the response
        // proves that the master knows about the reboot.
        self.fetch_key_of_live_job(jid)?;
        let output = self.host.run(&self.host.tool("shutdown -r now"))?;

        // The shutdown that the program has started may kill it with a signal.
        if output.retcode < 0 { Ok(()) } else { output.checked().map(drop) }
    }

    /// Decrypts and deletes the run that was saved for `pending`. Also returns whether its job has
    /// been killed.
    fn open_saved_run(
        &self,
        pending: &PendingReboot,
    ) -> Result<(SavedRun<Run>, bool), FunctionError> {
        // The masters may be unavailable for as long as the reboot itself may take.
        let key = loop {
            match self.fetch_key(pending.jid) {
                Ok(key) => break key.ok_or_else(|| failed("the job has ended"))?,
                Err(error) if pending.is_overdue(self.host.context.clock.wall_unix_micros()) => {
                    return Err(error);
                }
                Err(_) => self.host.sleep(KEY_RETRY_PAUSE)?,
            }
        };

        let sealed = pending.read_sealed_run(&self.data_dir).map_err(failed)?;
        let plain = Sealer::new(key.key).open(SEAL_CONTEXT, &sealed).map_err(failed)?;
        let saved = SavedRun::decode(&plain)?;
        self.host.change(|| PendingReboot::discard(&self.data_dir, pending.jid).map_err(failed))?;
        Ok((saved, key.is_killed))
    }

    /// Returns the result of the state that requested the reboot `pending`. Ends the run if it must
    /// not continue.
    fn result_of_reboot(
        &self,
        pending: &PendingReboot,
        is_killed: bool,
        ending: &Ending,
    ) -> StateResult {
        let timeout = human(pending.timeout);
        if !pending.has_happened() {
            // Other runs may have started since the timeout ended.
            ending.end_run(format!("the host did not reboot within {timeout}"));
            return StateResult::failure(no_reboot_comment(pending.timeout));
        }

        let reason = if is_killed {
            "the job was killed during the reboot".to_owned()
        } else if pending.is_overdue(self.host.context.clock.wall_unix_micros()) {
            format!("the host took more than {timeout} to reboot and reach a master")
        } else {
            return StateResult::new("The host has been rebooted", json!({"reboot": true}));
        };

        let comment = format!("The host has been rebooted, but {reason}");
        ending.end_run(reason);
        StateResult::new(comment, json!({"reboot": true})).failed()
    }

    /// Requests the key of the job `jid` from a master. Fails if the job has ended or was killed.
    fn fetch_key_of_live_job(&self, jid: JobId) -> Result<RebootKey, FunctionError> {
        let key = self.fetch_key(jid)?.filter(|key| !key.is_killed);
        key.ok_or_else(|| failed("the job has ended"))
    }

    /// Requests the key of the job `jid` from a master. Returns `None` if the job has ended.
    fn fetch_key(&self, jid: JobId) -> Result<Option<RebootKey>, FunctionError> {
        let Some(masters) = &self.run_context.templates.masters else { return Ok(None) };
        let request =
            PillarRequest { job: Some(jid), reboot_key_only: true, ..PillarRequest::default() };
        let bytes = pillar::fetch(&**masters, &request).map_err(failed)?.bytes;
        Decoder::ANSWER.json(&bytes).map_err(failed)
    }
}

/// Returns the comment of a state whose reboot did not happen within `timeout`.
fn no_reboot_comment(timeout: Duration) -> String {
    format!(
        "The host did not reboot within {}; check its system log for what blocks the shutdown",
        human(timeout)
    )
}

/// Returns the reason why a run must not make its reboot number `count`, or `None` if it may.
///
/// For a startup run, `since_last_startup` is the time since an earlier one rebooted the host.
fn loop_refusal(count: u32, since_last_startup: Option<Duration>) -> Option<String> {
    if count > REBOOTS_MAX {
        return Some(format!(
            "this run has already requested {REBOOTS_MAX} reboots; split it into several runs"
        ));
    }

    let reason = "run_on_start or startup_states has already rebooted it within the last day; \
                  give the state a condition, such as onlyif or onchanges";
    since_last_startup.filter(|since| *since < STARTUP_REBOOT_INTERVAL).map(|_| reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fixture is a real run of a plan, saved in the fourth of its seven states. The sixth has
    /// an `onfail`, and the seventh listens to the first.
    #[test]
    fn a_run_that_an_earlier_version_saved_continues() {
        let fixture = include_bytes!("../../../tests/fixtures/saved-run.bin");
        let mut run = SavedRun::decode(fixture).expect("a saved run").run;

        let mut called = Vec::new();
        while let Some(Call::State(call)) = run.next(Duration::ZERO) {
            called.push(call.state.id.clone());
            run.handle(Outcome::State(StateResult::unchanged("")));
        }
        assert_eq!(called, ["reboot", "late", "restart", "listener_restart"]);

        let error = SavedRun::decode(&fixture[..100]).err().expect("an error").to_string();
        assert!(error.contains("this version of the minion cannot read the saved run"), "{error}");
    }

    #[test]
    fn a_reboot_that_could_be_part_of_a_loop_is_refused() {
        let refusal = |count, hours: Option<u64>| {
            let since_last_startup = hours.map(|hours| Duration::from_secs(hours * 3600));
            loop_refusal(count, since_last_startup).unwrap_or_default()
        };

        assert_eq!(refusal(10, None), "");
        assert!(refusal(11, None).contains("reboots; split it into several runs"));
        assert_eq!(refusal(1, Some(24)), "");
        assert!(refusal(1, Some(23)).contains("startup_states has already rebooted it"));
    }
}
