//! Keeps states from changing a host that an operator has frozen (ADR 71).
//!
//! The minion stores nothing about a freeze. It asks a master whenever states are about to run, so
//! neither the age of a job nor the minion's clock matters.
//!
//! **Invariants.** A real run starts only after a master has said that the minion is not frozen.
//! That master needs no quorum. A run that has started stops at a freeze that it learns of, but
//! never for lack of a master. A refused run is not repeated when the freeze ends.

use super::engine::{Engine, RunContext};
use saltern_modules::FunctionOutput;
use saltern_wire::Value;
use saltern_wire::freeze::Freeze;
use saltern_wire::session::{Call, CallResponse};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// The name of the call with which stock Salt asks whether its `state.*` functions may run.
pub(super) const BRIDGE_CALL: &str = "__require_unfrozen__";

/// The minimum time between two questions of a run in progress. It bounds the load that a fleet of
/// long runs puts on the masters.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time for which a run in progress asks no more after a question got no response, so that an
/// outage hardly slows it down.
const OUTAGE_PAUSE: Duration = Duration::from_secs(60);

/// What a run in progress knows about a freeze.
#[derive(Default)]
struct FreezeWatch {
    /// The monotonic time of the next question, or `None` before the first one.
    due: Cell<Option<Duration>>,
    /// The refusal for all remaining states, once the run has learnt of a freeze.
    refusal: RefCell<Option<String>>,
}

impl Engine {
    /// Checks that the call of `state.<verb>` may start. Calls that cannot change the host always
    /// may.
    ///
    /// Fails with the reason if the minion is frozen, or if it cannot find that out.
    pub(super) fn check_freeze(&self, verb: &str) -> Result<(), String> {
        if verb.starts_with("show_")
            || verb == "dismiss_leftovers"
            || self.run_context.option("test") == true
            || self.run_context.is_mocked.get()
        {
            return Ok(());
        }

        self.run_context.require_unfrozen()?;
        let now = self.host.context.clock.monotonic();
        self.host.run_data::<FreezeWatch>().due.set(Some(now + POLL_INTERVAL));
        Ok(())
    }

    /// Returns the refusal for the next state of a real run, or `None` unless the minion was frozen
    /// after the run had started.
    pub(super) fn freeze_during_run(&self) -> Option<String> {
        let watch = self.host.run_data::<FreezeWatch>();
        let clock = &self.host.context.clock;
        let is_due = watch.due.get().is_none_or(|due| clock.monotonic() >= due);
        if is_due && watch.refusal.borrow().is_none() {
            // A run that continues after a reboot has not asked yet, and must wait for a session.
            let at_start = watch.due.get().is_none();
            let freezes = self.run_context.freezes(at_start);
            let pause = if freezes.is_ok() { POLL_INTERVAL } else { OUTAGE_PAUSE };
            watch.due.set(Some(clock.monotonic() + pause));

            let freezes = freezes.unwrap_or_default();
            watch.refusal.replace(self.run_context.refusal("this state was not run", &freezes));
        }
        watch.refusal.borrow().clone()
    }

    /// Adds a warning to the first state of a local dry run if the minion is frozen. For a job, the
    /// master tells the operator.
    pub(super) fn warn_if_frozen(&self, dry_run: &mut FunctionOutput) {
        if self.host.context.job.is_some() || self.run_context.option("test") != true {
            return;
        }

        let states = dry_run.value.as_object_mut();
        let Some(first) = states.and_then(|states| states.values_mut().next()) else { return };
        let at_start = false;
        for freeze in self.run_context.freezes(at_start).unwrap_or_default() {
            let mut warnings = first["warnings"].as_array().cloned().unwrap_or_default();
            warnings.push(Value::from(format!("This minion is {freeze}")));
            first["warnings"] = warnings.into();
        }
    }
}

impl RunContext {
    /// Fails with the reason unless a master says that the minion is not frozen.
    pub(super) fn require_unfrozen(&self) -> Result<(), String> {
        let at_start = true;
        let freezes = self.freezes(at_start).map_err(|cause| {
            format!(
                "Refused: no state was applied, because the minion cannot check whether it is \
                 frozen: {cause}; run the states again once it can reach a master"
            )
        })?;
        self.refusal("no state was applied", &freezes).map_or(Ok(()), Err)
    }

    /// Asks a master for the freezes of this minion. A local call that uses no masters has none.
    ///
    /// Fails if no master responds.
    fn freezes(&self, at_start: bool) -> Result<Vec<Freeze>, String> {
        let uses_masters = self.remote.is_some() || self.templates.context.job.is_some();
        let Some(masters) = self.templates.masters.as_ref().filter(|_| uses_masters) else {
            return Ok(Vec::new());
        };

        let CallResponse::Freezes(freezes) = masters.send_and_wait(Call::Freeze { at_start })?
        else {
            return Err("the master sent an unexpected response; this is a bug".into());
        };
        Ok(freezes)
    }

    /// Returns the message that explains `consequence` with `freezes`, or `None` if there are none.
    fn refusal(&self, consequence: &str, freezes: &[Freeze]) -> Option<String> {
        let freezes: Vec<String> = freezes.iter().map(ToString::to_string).collect();
        (!freezes.is_empty()).then(|| {
            format!(
                "Refused: {consequence}, because this minion is {}; when that work is done, run \
                 `saltern unfreeze {}` and apply the states again",
                freezes.join(" and "),
                self.templates.context.id
            )
        })
    }
}
