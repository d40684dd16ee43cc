//! Explains why each rule did or did not react to an event.
//!
//! What a rule did is in its record. Why it did nothing follows from its current definition and its
//! cursor, so an event that no rule matches costs no storage.

use crate::filter::{CHAIN_MAX, TagPattern, sender_name};
use crate::kinds::phases::{Exits, Position, due_tag};
use crate::status::closed_window;
use saltern_api_types::automation::{Explanation, Verdict};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::automation::definition::{PhasedRule, Trigger};
use saltern_model::automation::reaction::{ReactionRecord, SkipReason};
use saltern_model::automation::{Automation, DefinitionKind};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::event::Cursor;

/// Returns the event `id`, or a `NotFound` error.
pub(crate) fn find_event(tables: &Tables, id: Cursor) -> Result<Event, ApiError> {
    tables.event(id)?.ok_or_else(|| {
        let message = format!(
            "event {id} does not exist or is no longer kept; see `saltern event list` for the \
             events that are"
        );
        ApiError::new(ApiErrorCode::NotFound, message)
    })
}

/// Returns one explanation for each current rule, and for each deleted rule that has a record.
pub(crate) fn explain(tables: &Tables, id: Cursor) -> Result<Vec<Explanation>, ApiError> {
    let event = find_event(tables, id)?;

    // Read the rows first. A cursor that has passed the event then implies that its record is seen.
    let rows = tables.automations();
    let records = tables.reactions_to(id)?;

    let mut explanations = Vec::new();
    for row in &rows {
        let has_record = records.iter().any(|record| record.rule == row.definition.id);
        if !has_record && let Some((verdict, reason)) = why_not(tables, row, &event) {
            let rule = row.definition.id.clone();
            explanations.push(Explanation { rule, verdict, reason, record: None });
        }
    }

    for record in records {
        let row = rows.iter().find(|row| row.definition.id == record.rule);
        explanations.push(from_record(record, row, &event));
    }
    explanations.sort_by(|a, b| (a.verdict, &a.rule).cmp(&(b.verdict, &b.rule)));
    Ok(explanations)
}

/// Explains `record`. `row` is its rule as it is now, unless that has been deleted.
fn from_record(record: ReactionRecord, row: Option<&Automation>, event: &Event) -> Explanation {
    let actions = record.actions.len();
    let failed = record.actions.iter().filter(|action| action.has_failed()).count();

    let (verdict, reason) = match record.skipped {
        Some(reason) => (Verdict::Skipped, describe_skip(reason, row, event)),
        None if actions == 0 => (Verdict::Reacted, "its files rendered to no action".into()),
        None if failed > 0 => (Verdict::Reacted, format!("{failed} of {actions} actions failed")),
        None if actions == 1 => (Verdict::Reacted, "carried out 1 action".into()),
        None => (Verdict::Reacted, format!("carried out {actions} actions")),
    };
    Explanation { rule: record.rule.clone(), verdict, reason, record: Some(record) }
}

fn describe_skip(reason: SkipReason, row: Option<&Automation>, event: &Event) -> String {
    let sender = sender_name(event);
    match reason {
        SkipReason::Sender => {
            let mut text = format!("the sender, {sender}, did not match `from`");
            if let Some(DefinitionKind::Rule(rule)) = row.map(|row| &row.definition.kind)
                && let Some(from) = &rule.from
            {
                text += &format!(", which is currently `{from}`");
            }
            text
        }
        SkipReason::OnceWithin => format!("it had reacted to {sender} within `once_within`"),
        SkipReason::MaxAge => "the event was older than `max_age`".into(),
        SkipReason::OwnCause => "its calls had led to the event, and it is not `recursive`".into(),
        SkipReason::ChainTooLong => format!("the event ends a chain of {CHAIN_MAX} reactions"),
        SkipReason::Gap => {
            "the event was deleted before the rule had read it, or lost in a restore".into()
        }
        SkipReason::OverQuota => {
            "the sender behind the event had used up its quota; see `saltern doctor`".into()
        }
        SkipReason::KeyNotAccepted => {
            "the key of the minion behind the event had been rejected or deleted".into()
        }
        SkipReason::Missed
        | SkipReason::MaxRunning
        | SkipReason::WindowClosed
        | SkipReason::UnfinishedRollout => saltern_api_types::reactor::skip_text(reason).into(),
    }
}

/// Explains why the rule in `row` has no record of `event`. Returns `None` if it is not a rule.
fn why_not(tables: &Tables, row: &Automation, event: &Event) -> Option<(Verdict, String)> {
    let mismatch = match &row.definition.kind {
        DefinitionKind::Rule(rule) => (!TagPattern::new(&rule.tag).matches(&event.tag))
            .then(|| (Verdict::NoMatch, format!("the tag does not match {}", rule.tag))),
        DefinitionKind::Phases(rule) => why_no_transition(tables, row, rule, event),
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => {
            return None;
        }
    };

    let (verdict, reason) = match mismatch {
        Some(mismatch) if mismatch.0 == Verdict::NoMatch => return Some(mismatch),
        _ if event.cursor() <= row.began => (
            Verdict::DefinedLater,
            if row.counts.skipped.contains_key(&SkipReason::Gap) {
                "the rule was defined, or the cluster was restored, after the event"
            } else {
                "the rule was defined after the event"
            },
        ),
        Some(mismatch) => return Some(mismatch),
        None if event.cursor() <= row.cursor => (
            Verdict::Passed,
            "the rule had another definition at the time, or skipped the event after a restore",
        ),
        None if row.paused.is_some() => (Verdict::Paused, "the rule is paused before this event"),
        None if tables.is_automation_frozen(&row.definition) => {
            (Verdict::Pending, "the rule waits for `saltern unfreeze --restore`")
        }
        None if closed_window(tables, row).is_some() => {
            (Verdict::Pending, "the rule waits for its maintenance window to open")
        }
        None => (Verdict::Pending, "the rule has not reached the event yet"),
    };
    Some((verdict, reason.into()))
}

/// Explains why `event` does not end a phase. Returns `None` if it still may.
fn why_no_transition(
    tables: &Tables,
    row: &Automation,
    rule: &PhasedRule,
    event: &Event,
) -> Option<(Verdict, String)> {
    let id = &row.definition.id;
    let matches = |pattern: &str| TagPattern::new(pattern).matches(&event.tag);
    let mut transitions = rule.phases.iter().flat_map(|phase| &phase.transitions);
    let is_awaited = event.tag == due_tag(id)
        || transitions.any(
            |transition| matches!(&transition.trigger, Trigger::Event { tag, .. } if matches(tag)),
        );

    if !is_awaited {
        return Some(match rule.values.iter().find(|(_, source)| matches(&source.tag)) {
            Some((name, _)) => {
                (Verdict::Passed, format!("the event can only update the value `{name}`"))
            }
            None => (Verdict::NoMatch, "no phase waits for this tag".into()),
        });
    }

    if event.cursor() > row.cursor {
        let position = Position::load(tables, id, rule).ok()??;
        let exits = Exits::new(tables, id, rule, position).ok()?;
        if exits.find(tables, event).ok()?.is_some() {
            return None;
        }
    }
    Some((Verdict::Passed, "the rule's phase did not wait for this event or its sender".into()))
}
