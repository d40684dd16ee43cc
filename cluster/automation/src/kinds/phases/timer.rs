//! Decides when a `when` or an `after` ends the current phase.

use super::Position;
use super::values::Values;
use crate::context::{Blocked, Renderer};
use saltern_model::automation::definition::{PhasedRule, Trigger};
use saltern_wire::{LogicalTime, Map};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between two checks, and between the start of a phase and its first check. It
/// also bounds how fast phases that lead to each other can cycle.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time without a check after which a condition is no longer known to have held throughout.
const OUTAGE: Duration = Duration::from_secs(5);

/// The state of the conditions during one stay in a phase.
pub(crate) struct Timer {
    pub(crate) position: Position,
    checked: LogicalTime,
    /// The variables of the last evaluation. The conditions are evaluated only if these change.
    evaluated: Option<Map>,
    /// The time since which each true condition has held, by the index of its transition.
    true_since: BTreeMap<usize, LogicalTime>,
}

/// The result of one check.
#[derive(Default)]
pub(crate) struct Check {
    /// The index of the first transition that is due.
    pub(crate) due: Option<usize>,
    /// The time of the next check, or `None` if only an event can change anything.
    pub(crate) again_at: Option<LogicalTime>,
    /// The error of a condition that could not be evaluated, and that therefore counts as false.
    pub(crate) error: Option<String>,
}

impl Timer {
    pub(crate) fn new(position: Position) -> Self {
        Self { position, checked: position.since, evaluated: None, true_since: BTreeMap::new() }
    }

    /// Checks the conditions and timeouts of the phase at the time `now`.
    pub(crate) async fn check(
        &mut self,
        renderer: &dyn Renderer,
        rule: &PhasedRule,
        values: &mut Values,
        now: LogicalTime,
    ) -> Result<Check, Blocked> {
        let earliest = self.checked.plus(CHECK_INTERVAL);
        if now < earliest {
            return Ok(Check { again_at: Some(earliest), ..Check::default() });
        }

        if now.since(self.checked) > OUTAGE {
            self.true_since.clear();
            self.evaluated = None;
        }
        values.expire(now);
        let error = self.evaluate(renderer, rule, values, now).await?;
        self.checked = now;

        // A number that expires can change a condition without any event.
        let is_active = !values.is_empty() || !self.true_since.is_empty();
        let again_at = is_active.then(|| now.plus(CHECK_INTERVAL));

        let mut check = Check { due: None, again_at, error };
        for (index, transition) in self.position.transitions(rule).iter().enumerate() {
            let (since, duration_ms) = match &transition.trigger {
                Trigger::When { for_ms, .. } => (self.true_since.get(&index).copied(), *for_ms),
                Trigger::After { duration_ms } => (Some(self.position.since), *duration_ms),
                Trigger::Event { .. } => continue,
            };

            let Some(since) = since else { continue };
            let deadline = since.plus(Duration::from_millis(duration_ms));
            if deadline <= now {
                check.due = Some(index);
                break;
            }
            check.again_at = Some(check.again_at.map_or(deadline, |other| other.min(deadline)));
        }
        Ok(check)
    }

    /// Brings `true_since` up to date. Returns the error of a condition that failed, if any did.
    async fn evaluate(
        &mut self,
        renderer: &dyn Renderer,
        rule: &PhasedRule,
        values: &Values,
        now: LogicalTime,
    ) -> Result<Option<String>, Blocked> {
        let variables = values.variables();
        if self.evaluated.as_ref() == Some(&variables) {
            return Ok(None);
        }

        // Missing data is not zero, so a condition without enough numbers is false.
        let mut indexes = Vec::new();
        let mut expressions = Vec::new();
        for (index, transition) in self.position.transitions(rule).iter().enumerate() {
            if let Trigger::When { expression, .. } = &transition.trigger
                && values.suffice_for(rule, expression)
            {
                indexes.push(index);
                expressions.push(expression.clone());
            }
        }

        let mut results = Vec::new();
        if !expressions.is_empty() {
            results = renderer.evaluate(&expressions, &variables).await?;
        }

        let before = std::mem::take(&mut self.true_since);
        let mut error = None;
        for ((index, expression), result) in indexes.into_iter().zip(expressions).zip(results) {
            match result {
                Ok(true) => {
                    self.true_since.insert(index, before.get(&index).copied().unwrap_or(now));
                }
                Ok(false) => {}
                Err(message) => {
                    error = Some(format!(
                        "cannot evaluate `when: {expression}`, so it counts as false: {message}"
                    ));
                }
            }
        }

        self.evaluated = Some(variables);
        Ok(error)
    }
}
