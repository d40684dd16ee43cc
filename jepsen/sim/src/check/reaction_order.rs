//! Checks that each minion runs the jobs of a rule one at a time, in the order of their events
//! (ADR 131).
//!
//! Two orders must hold: that of the log, which the masters report, and that in which each sender
//! has sent its own events. The second does not depend on the masters' records.

use super::Violation;
use crate::history::{Op, Operation};
use saltern_history::reactions::Reaction;
use std::collections::BTreeMap;

/// Returns the violations in `history`. Only the rules with an [`Op::ReadEvents`] are ordered.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let mut logged: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
    let mut sent: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
    for operation in history {
        if let Op::ReadEvents { rule, events } = &operation.op {
            logged.insert(rule, events.iter().collect());
        } else if let Op::SendEvent { event, .. } = &operation.op {
            sent.entry(&operation.process).or_default().push(event);
        }
    }

    let mut causes = Vec::new();
    for (rule, events) in &logged {
        let starts = starts_of(history, rule, &mut causes);
        for order in sent.values().chain([events]) {
            check_order(&starts, order, &mut causes);
        }
    }
    causes.into_iter().map(Violation::ReactionOrder).collect()
}

/// Returns the reactions of `rule` in the order of their starts, and reports those that overlap.
fn starts_of<'a>(
    history: &'a [Operation],
    rule: &str,
    causes: &mut Vec<String>,
) -> Vec<&'a Reaction> {
    let mut starts = Vec::new();

    // The reaction that each minion runs. A minion records its job in the next line.
    let mut running: BTreeMap<&String, (&Reaction, Option<&String>)> = BTreeMap::new();
    for Operation { process, op, .. } in history {
        if let Op::React { reaction } = op
            && reaction.rule == rule
        {
            starts.push(reaction);
            if let Some((other, _)) = running.insert(process, (reaction, None)) {
                let event = &other.event;
                causes.push(format!("{reaction} started while that to {event} was still running"));
            }
        } else if let Op::Start { jid } = op
            && let Some((_, job)) = running.get_mut(process)
            && job.is_none()
        {
            *job = Some(jid);
        } else if let Op::End { jid } = op
            && running.get(process).is_some_and(|(_, job)| *job == Some(jid))
        {
            running.remove(process);
        }
    }
    starts
}

/// Reports each of `starts` that follows the reaction to a later one of `events` on its minion.
fn check_order(starts: &[&Reaction], events: &[&String], causes: &mut Vec<String>) {
    let places: BTreeMap<&String, usize> = events.iter().copied().zip(0..).collect();
    let mut previous = BTreeMap::new();
    for reaction in starts {
        let Some(place) = places.get(&reaction.event) else { continue };
        if let Some((other_place, other)) =
            previous.insert(&reaction.host, (place, &reaction.event))
            && other_place > place
        {
            causes.push(format!("{reaction} started after that to the later event {other}"));
        }
    }
}
