//! Keeps states from changing a host that is frozen (ADR 71, ADR 130).
//!
//! The minion stores nothing about a freeze. It asks a master whenever states are about to run, so
//! neither the age of a job nor the minion's clock matters. The usual answer, that nothing stops
//! the run, comes with the pillar and then with the master's keepalives (ADR 103).
//!
//! **Invariants.** A real run starts only after a master has said that the minion is not frozen.
//! That master needs no quorum. A run that has started stops at a freeze that it learns of, but
//! never for lack of a master. A refused run is not repeated when the freeze ends.
//!
//! A freeze of automatic runs stops only runs that have not started, because half of a run is worse
//! than all of it. A run that it stops has not failed.

use super::apply::Applying;
use super::engine::RunContext;
use super::start_rules::{Decision, StartFacts, decide};
use saltern_modules::FunctionOutput;
use saltern_wire::Value;
use saltern_wire::freeze::{Freeze, MinionFreezes};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::state_run::{freeze_refusal, freeze_refusal_of_undo};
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
pub(super) struct FreezeWatch {
    /// The monotonic time of the next question, or `None` before the first one.
    due: Option<Duration>,
    /// The refusal for all remaining states, once the run has learnt of a freeze.
    refusal: Option<String>,
    /// The freezes in spite of which the run has started, because an operator asked for it.
    passed: Vec<Freeze>,
}

impl FreezeWatch {
    /// Creates the watch of a run that was allowed to start at the monotonic time `now`.
    pub(super) fn since(now: Duration, passed: Vec<Freeze>) -> Self {
        Self { due: Some(now + POLL_INTERVAL), refusal: None, passed }
    }

    /// Returns the refusal for the next state of a real run, or `None` unless the minion was frozen
    /// after the run had started.
    pub(super) fn refusal(&mut self, run_context: &RunContext, is_undo: bool) -> Option<String> {
        let context = &run_context.templates.context;
        let is_due = self.due.is_none_or(|due| context.clock.monotonic() >= due);
        if is_due && self.refusal.is_none() {
            // A run that continues after a reboot has not asked yet, and must wait for a session.
            let at_start = self.due.is_none();
            let restrictions = run_context.restrictions(at_start);
            let pause = if restrictions.is_ok() { POLL_INTERVAL } else { OUTAGE_PAUSE };
            self.due = Some(context.clock.monotonic() + pause);

            let freezes = restrictions.unwrap_or_default().freezes;
            let refusal = if is_undo { freeze_refusal_of_undo } else { freeze_refusal };
            self.refusal = refusal(&context.id, "this state was not run", &freezes);
        }
        self.refusal.clone()
    }
}

impl Applying<'_> {
    /// Adds a warning to the first state of a local run if the minion is frozen. For a job,
    /// the master tells the operator.
    pub(super) fn warn_if_frozen(&self, returned: &mut FunctionOutput) {
        if self.engine.host.context.job.is_some() {
            return;
        }
        let states = returned.value.as_object_mut();
        let Some(first) = states.and_then(|states| states.values_mut().next()) else { return };

        // A real run has asked before it started.
        let freezes = if self.mode.test {
            let at_start = false;
            self.engine.run_context.restrictions(at_start).unwrap_or_default().freezes
        } else {
            self.freeze.passed.clone()
        };

        for freeze in freezes {
            let mut warnings = first["warnings"].as_array().cloned().unwrap_or_default();
            warnings.push(Value::from(format!("This minion is {freeze}")));
            first["warnings"] = warnings.into();
        }
    }
}

impl RunContext {
    /// Fails with the reason if stock Salt may not apply states, because of a freeze.
    pub(super) fn check_bridged_run(&self) -> Result<(), String> {
        let at_start = true;
        let facts = StartFacts {
            restrictions: Some(self.restrictions(at_start)),
            ..StartFacts::new(&self.templates.context.id, BRIDGE_CALL, self.location.source)
        };
        match decide(&facts) {
            Decision::LeaveOut(reason) | Decision::Refuse(_, reason) => Err(reason),
            Decision::AskMaster | Decision::Start { .. } | Decision::StartInTestMode => Ok(()),
        }
    }

    /// Returns the freezes for a run that is about to start. Asks a master, unless one
    /// has just said with the pillar that there are none.
    ///
    /// Fails if no master responds.
    pub(super) fn restrictions_at_start(&self) -> Result<MinionFreezes, String> {
        let now = self.templates.context.clock.monotonic();
        let at_start = true;
        match self.unrestricted_at.take() {
            Some(answered) if now < answered + ANSWER_AGE_MAX => Ok(MinionFreezes::default()),
            Some(_) | None => self.restrictions(at_start),
        }
    }

    /// Asks a master for the freezes of this minion. A local call that uses no masters
    /// has none.
    ///
    /// Fails if no master responds.
    fn restrictions(&self, at_start: bool) -> Result<MinionFreezes, String> {
        let uses_masters = self.remote.is_some() || self.templates.context.job.is_some();
        let Some(masters) = self.templates.masters.as_ref().filter(|_| uses_masters) else {
            return Ok(MinionFreezes::default());
        };

        let response =
            masters.send_and_wait(Call::Freeze { at_start }).map_err(|error| error.to_string())?;
        let CallResponse::Freezes(freezes) = response else {
            return Err("the master sent an unexpected response; this is a bug".into());
        };
        Ok(freezes)
    }
}
