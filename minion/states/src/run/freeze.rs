//! Keeps states from changing a host that an operator has frozen (ADR 71), and keeps automatic
//! runs off a host that a rollout holds (ADR 85).
//!
//! The minion stores nothing about a freeze. It asks a master whenever states are about to run, so
//! neither the age of a job nor the minion's clock matters. The usual answer, that nothing stops
//! the run, comes with the pillar and then with the master's keepalives (ADR 103).
//!
//! **Invariants.** A real run starts only after a master has said that the minion is not frozen.
//! That master needs no quorum. A run that has started stops at a freeze that it learns of, but
//! never for lack of a master. A refused run is not repeated when the freeze ends.
//!
//! The same answer tells the minion about a hold. A hold stops only runs that have not started,
//! because half of a run is worse than all of it. A run that it stops has not failed.

use super::engine::{Engine, RunContext};
use saltern_modules::FunctionOutput;
use saltern_wire::freeze::Freeze;
use saltern_wire::hold::Hold;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::state_run::freeze_refusal;
use saltern_wire::{LogicalTime, Value};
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

/// The time for which the answer that came with a run's pillar lets that run start. Usually, the
/// run only decodes the pillar in between.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);

/// What a run in progress knows about a freeze.
#[derive(Default)]
struct FreezeWatch {
    /// The monotonic time of the next question, or `None` before the first one.
    due: Cell<Option<Duration>>,
    /// The refusal for all remaining states, once the run has learnt of a freeze.
    refusal: RefCell<Option<String>>,
    /// The hold in spite of which the run has started, because an operator asked for it.
    passed_hold: RefCell<Option<Hold>>,
}

/// A master's answer to the question whether states may run.
#[derive(Default)]
struct Restrictions {
    freezes: Vec<Freeze>,
    /// A rollout's hold on the minion, and the cluster time of the answer.
    hold: Option<(Hold, LogicalTime)>,
}

impl Engine {
    /// Checks that the call of `state.<verb>` may start. Calls that cannot change the host always
    /// may. Returns the call's result if a rollout's hold leaves the run out.
    ///
    /// Fails with the reason if the minion is frozen, or if it cannot find that out.
    pub(super) fn check_freeze(&self, verb: &str) -> Result<Option<FunctionOutput>, String> {
        if verb.starts_with("show_")
            || verb == "dismiss_leftovers"
            || self.run_context.option("test") == true
            || self.run_context.is_mocked.get()
        {
            return Ok(None);
        }

        let now = self.host.context.clock.monotonic();
        let restrictions = match self.run_context.unrestricted_at.take() {
            Some(answered) if now < answered + ANSWER_AGE_MAX => Restrictions::default(),
            Some(_) | None => self.run_context.require_unfrozen()?,
        };
        if let Some(note) = self.run_context.hold_note(&restrictions) {
            // A list would be read as compile errors, and a mapping as states that have run.
            return Ok(Some(Value::from(note).into()));
        }

        let watch = self.host.run_data::<FreezeWatch>();
        watch.due.set(Some(self.host.context.clock.monotonic() + POLL_INTERVAL));
        watch.passed_hold.replace(restrictions.hold.map(|(hold, _)| hold));
        Ok(None)
    }

    /// Returns the result of a call of `state.<verb>` that cannot get the run lock, if a hold
    /// leaves the run out anyway. The rollout itself may have the lock, which is not a failure.
    pub(super) fn left_out_while_busy(&self, verb: &str) -> Option<FunctionOutput> {
        if self.run_context.location.source.is_operator() {
            return None;
        }
        self.check_freeze(verb).ok().flatten()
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
            let restrictions = self.run_context.restrictions(at_start);
            let pause = if restrictions.is_ok() { POLL_INTERVAL } else { OUTAGE_PAUSE };
            watch.due.set(Some(clock.monotonic() + pause));

            let freezes = restrictions.unwrap_or_default().freezes;
            watch.refusal.replace(self.run_context.refusal("this state was not run", &freezes));
        }
        watch.refusal.borrow().clone()
    }

    /// Adds a warning to the first state of a local run if the minion is frozen or held. For a job,
    /// the master tells the operator.
    pub(super) fn warn_if_frozen_or_held(&self, returned: &mut FunctionOutput) {
        if self.host.context.job.is_some() {
            return;
        }
        let states = returned.value.as_object_mut();
        let Some(first) = states.and_then(|states| states.values_mut().next()) else { return };

        // A real run has asked before it started.
        let (freezes, hold) = if self.run_context.option("test") == true {
            let at_start = false;
            let restrictions = self.run_context.restrictions(at_start).unwrap_or_default();
            (restrictions.freezes, restrictions.hold.map(|(hold, _)| hold))
        } else {
            (Vec::new(), self.host.run_data::<FreezeWatch>().passed_hold.take())
        };

        let reasons = freezes.iter().map(ToString::to_string);
        for reason in reasons.chain(hold.map(|hold| hold.to_string())) {
            let mut warnings = first["warnings"].as_array().cloned().unwrap_or_default();
            warnings.push(Value::from(format!("This minion is {reason}")));
            first["warnings"] = warnings.into();
        }
    }
}

impl RunContext {
    /// Fails with the reason if stock Salt may not apply states, because of a freeze or a hold.
    pub(super) fn check_bridged_run(&self) -> Result<(), String> {
        self.hold_note(&self.require_unfrozen()?).map_or(Ok(()), Err)
    }

    /// Returns a master's answer, and fails with the reason unless it says that the minion is not
    /// frozen.
    fn require_unfrozen(&self) -> Result<Restrictions, String> {
        let at_start = true;
        let restrictions = self.restrictions(at_start).map_err(|cause| {
            format!(
                "Refused: no state was applied, because the minion cannot check whether it is \
                 frozen: {cause}; run the states again once it can reach a master"
            )
        })?;
        self.refusal("no state was applied", &restrictions.freezes).map_or(Ok(restrictions), Err)
    }

    /// Asks a master for the freezes and the hold of this minion. A local call that uses no masters
    /// has none.
    ///
    /// Fails if no master responds.
    fn restrictions(&self, at_start: bool) -> Result<Restrictions, String> {
        let uses_masters = self.remote.is_some() || self.templates.context.job.is_some();
        let Some(masters) = self.templates.masters.as_ref().filter(|_| uses_masters) else {
            return Ok(Restrictions::default());
        };

        let response = masters.send_and_wait(Call::Freeze { at_start })?;
        if let CallResponse::Held(hold, now) = response {
            return Ok(Restrictions { freezes: Vec::new(), hold: Some((hold, now)) });
        }
        let CallResponse::Freezes(freezes) = response else {
            return Err("the master sent an unexpected response; this is a bug".into());
        };
        Ok(Restrictions { freezes, hold: None })
    }

    /// Returns the note that a hold leaves out this call's run, or `None` if it does not.
    fn hold_note(&self, restrictions: &Restrictions) -> Option<String> {
        let (hold, now) = restrictions.hold.as_ref()?;
        hold.note(self.location.source, *now)
    }

    /// Returns the message that explains `consequence` with `freezes`, or `None` if there are none.
    fn refusal(&self, consequence: &str, freezes: &[Freeze]) -> Option<String> {
        freeze_refusal(&self.templates.context.id, consequence, freezes)
    }
}
