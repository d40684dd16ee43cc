//! Rules with phases: a state machine that events, conditions and timeouts move (ADR 75).
//!
//! Every change of phase is the reaction to an event, and is one step together with its actions.
//! When a `when` or an `after` is due, the rule first sends itself `salt/reactor/NAME/due`, and
//! then reacts to that event like to any other. Its jobs thus name a cause that operators can look
//! up, and the log decides whether a timeout or an event came first.
//!
//! The rule's memory holds only the phase and the time at which it began.

pub(crate) mod timer;
pub(crate) mod values;

use super::feed::{Feed, just_before, read_page, skip_gap};
use super::step::{StepBuilder, skip, without_event};
use super::{Blocked, Kind, Next, step_from};
use crate::context::Context;
use crate::filter::{EventFilter, TagPattern, cause_of, exceeded_limit, exceeded_quota, lost_key};
use crate::reaction::{self, Call};
use saltern_model::automation::definition::{PhasedRule, Transition, Trigger};
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{Automation, AutomationId, Definition, Step};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::opaque::Opaque;
use saltern_wire::{LogicalTime, Value};
use serde_json::json;
use std::time::Duration;
use timer::Timer;
use values::Values;

/// The keys of the rule's memory. They contain a space, unlike the minion ids that a plain rule of
/// the same name may have left.
const PHASE: &str = "current phase";
const SINCE: &str = "phase since";

/// The minimum time between two log entries that report a broken condition.
const ERROR_INTERVAL: Duration = Duration::from_secs(60);

/// One stay of a rule in one of its phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    /// The index of the phase.
    pub(crate) phase: usize,
    /// The cluster time at which the stay began.
    pub(crate) since: LogicalTime,
}

impl Position {
    /// Reads the position of the rule `id`. Returns `None` if the rule has not started yet, or if
    /// an edit has removed its phase.
    pub(crate) fn load(
        tables: &Tables,
        id: &AutomationId,
        rule: &PhasedRule,
    ) -> Result<Option<Self>, Blocked> {
        let memory = tables.automation_memory(id)?;
        let name = memory.get(PHASE).and_then(Value::as_str);
        let since = memory.get(SINCE).and_then(Value::as_u64).map(LogicalTime::from_unix_micros);
        let since = since.map(|since| tables.clock().real_time(since));
        Ok(name.zip(since).and_then(|(name, since)| Self::entering(rule, name, since)))
    }

    /// Returns the position in the phase `name`, or `None` if the rule has no such phase.
    pub(crate) fn entering(rule: &PhasedRule, name: &str, since: LogicalTime) -> Option<Self> {
        let phase = rule.phases.iter().position(|phase| phase.name == name)?;
        Some(Self { phase, since })
    }

    pub(crate) fn name(self, rule: &PhasedRule) -> &str {
        rule.phases.get(self.phase).map_or("", |phase| phase.name.as_str())
    }

    pub(crate) fn transitions(self, rule: &PhasedRule) -> &[Transition] {
        rule.phases.get(self.phase).map(|phase| phase.transitions.as_slice()).unwrap_or_default()
    }

    /// Returns the data of the event which says that the transition at `index` is due.
    pub(crate) fn due_data(self, rule: &PhasedRule, index: usize) -> Value {
        let to = self.transitions(rule).get(index).map(|transition| &transition.to);
        json!({ "from": self.name(rule), "to": to, "transition": index, "since": self.since })
    }
}

/// Returns the tag of the event in which the rule `id` says that a `when` or `after` is due.
pub(crate) fn due_tag(id: &AutomationId) -> String {
    format!("salt/reactor/{id}/due")
}

/// Returns the pattern of each `event` in the transitions of `rule`.
pub(crate) fn event_tags(rule: &PhasedRule) -> impl Iterator<Item = TagPattern> {
    let transitions = rule.phases.iter().flat_map(|phase| &phase.transitions);
    transitions.filter_map(|transition| match &transition.trigger {
        Trigger::Event { tag, .. } => Some(TagPattern::new(tag)),
        Trigger::When { .. } | Trigger::After { .. } => None,
    })
}

/// Returns the pattern of each value of `rule`.
pub(crate) fn value_tags(rule: &PhasedRule) -> impl Iterator<Item = TagPattern> {
    rule.values.values().map(|source| TagPattern::new(&source.tag))
}

/// The events that end one stay in a phase.
pub(crate) struct Exits<'a> {
    id: &'a AutomationId,
    rule: &'a PhasedRule,
    position: Position,
    due_tag: String,
    /// The filter of each transition, or `None` for a `when` or an `after`.
    filters: Vec<Option<EventFilter>>,
}

impl<'a> Exits<'a> {
    pub(crate) fn new(
        tables: &Tables,
        id: &'a AutomationId,
        rule: &'a PhasedRule,
        position: Position,
    ) -> Result<Self, Blocked> {
        let mut filters = Vec::new();
        for transition in position.transitions(rule) {
            filters.push(match &transition.trigger {
                Trigger::Event { tag, from } => Some(EventFilter::new(tables, tag, from.as_ref())?),
                Trigger::When { .. } | Trigger::After { .. } => None,
            });
        }
        Ok(Self { id, rule, position, due_tag: due_tag(id), filters })
    }

    /// Returns whether an event with `tag` may end the stay.
    pub(crate) fn wants(&self, tag: &str) -> bool {
        tag == self.due_tag || self.filters.iter().flatten().any(|filter| filter.tag.matches(tag))
    }

    /// Returns the first transition that `event` triggers, and the event as its templates see it.
    pub(crate) fn find(
        &self,
        tables: &Tables,
        event: &Event,
    ) -> Result<Option<(&'a Transition, Event)>, Blocked> {
        // The rule's own announcements never count as an `event`, or `event: '*'` would loop.
        let is_own = matches!(&event.origin, Origin::Automation(sender) if sender == self.id)
            && event.tag.starts_with("salt/reactor/");

        let transitions = self.position.transitions(self.rule).iter().zip(&self.filters);
        for (index, (transition, filter)) in transitions.enumerate() {
            match filter {
                Some(filter) if !is_own && filter.matches(tables, event)? => {
                    return Ok(Some((transition, filter.tag.for_template(event))));
                }
                None if is_own && self.is_due(event, index) => {
                    return Ok(Some((transition, event.clone())));
                }
                Some(_) | None => {}
            }
        }
        Ok(None)
    }

    /// Returns whether `event` says that the transition at `index` is due in this very stay.
    fn is_due(&self, event: &Event, index: usize) -> bool {
        let expected = self.position.due_data(self.rule, index);
        let mut fields = expected.as_object().into_iter().flatten();
        event.tag == self.due_tag && fields.all(|(key, value)| event.data.get(key) == Some(value))
    }
}

/// Renders the files of `transition` for `event`, with the rule's `values` as variables.
pub(crate) async fn render(
    context: &Context,
    definition: &Definition,
    transition: &Transition,
    event: &Event,
    values: &Values,
) -> Result<Vec<Call>, Blocked> {
    let events = std::slice::from_ref(event);
    let variables = values.variables();
    let rendered = reaction::render(context, definition, &transition.files, events, &variables);
    Ok(rendered.await?.pop().unwrap_or_default())
}

/// The leader's state for one rule with phases.
pub(crate) struct PhasesKind {
    rule: PhasedRule,
    feed: Feed,
    values: Option<Values>,
    timer: Option<Timer>,
    /// The cluster time from which another broken condition is reported.
    report_error_at: LogicalTime,
}

impl Kind for PhasesKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let Some(position) = Position::load(context.tables(), &row.definition.id, &self.rule)?
        else {
            let Some(first) = self.rule.phases.first() else {
                return Ok(Next::Idle { wake_after: None });
            };
            let mut step = step_from(row);
            enter(&mut step, &first.name, context.replica.now());
            return Ok(Next::Step(step));
        };

        let mut values = match self.values.take() {
            Some(values) => values,
            None => Values::recent(context.tables(), &self.rule, context.replica.now())?,
        };

        let next = self.advance(context, row, position, &mut values).await;
        self.values = Some(values);
        next
    }

    fn position(&self, row: &Automation) -> Option<Cursor> {
        let values = self.values.as_ref()?;
        let position = self.feed.position(row);
        Some(if self.rule.values.is_empty() { position } else { position.min(values.position) })
    }

    fn pass(&mut self, position: Cursor) {
        self.feed.pass(position);
        if let Some(values) = &mut self.values {
            values.position = values.position.max(position);
        }
    }
}

impl PhasesKind {
    pub(crate) fn new(rule: PhasedRule) -> Self {
        let feed = Feed::default();
        Self { rule, feed, values: None, timer: None, report_error_at: LogicalTime::ZERO }
    }

    async fn advance(
        &mut self,
        context: &Context,
        row: &Automation,
        position: Position,
        values: &mut Values,
    ) -> Result<Next, Blocked> {
        let tables = context.tables();
        let id = &row.definition.id;
        let read_on = Next::Idle { wake_after: Some(Duration::ZERO) };

        if !values.catch_up(tables, &self.rule).await? {
            return Ok(read_on);
        }

        // Events come before conditions and timeouts, because they have already happened.
        let exits = Exits::new(tables, id, &self.rule, position)?;
        let (page, is_last) = read_page(tables, self.feed.position(row), &|tag| exits.wants(tag))?;
        if let Some(gap) = page.gap {
            return Ok(Next::Step(skip_gap(row, gap)));
        }

        for event in &page.events {
            let Some((transition, shown)) = exits.find(tables, event)? else { continue };
            self.feed.pass(just_before(event.cursor()));
            values.expire(context.replica.now());

            let exit = Exit { from: position.name(&self.rule), transition, event, shown };
            return match exit.take(context, row, values).await {
                Ok(step) => Ok(Next::Step(step)),
                Err(blocked) => self.feed.wait(row, blocked),
            };
        }

        self.feed.pass(page.next);
        if !is_last {
            return Ok(read_on);
        }
        self.check_timer(context, row, position, values).await
    }

    /// Checks the conditions and timeouts, once all events have been handled.
    async fn check_timer(
        &mut self,
        context: &Context,
        row: &Automation,
        position: Position,
        values: &mut Values,
    ) -> Result<Next, Blocked> {
        let now = context.replica.now();
        self.timer.take_if(|timer| timer.position != position);
        let timer = self.timer.get_or_insert_with(|| Timer::new(position));
        let check = timer.check(&*context.reactions, &self.rule, values, now).await?;

        let action = match (check.due, check.error) {
            (Some(index), _) => Some(Action::SendEvent {
                tag: due_tag(&row.definition.id),
                data: position.due_data(&self.rule, index).into(),
            }),
            (None, Some(error)) if now >= self.report_error_at => {
                self.report_error_at = now.plus(ERROR_INTERVAL);
                Some(reaction::fail(error))
            }
            (None, _) => None,
        };
        if let Some(action) = action {
            let mut step = self.feed.checkpoint(row);
            step.decisions.push(without_event(row, action));
            return Ok(Next::Step(step));
        }

        Ok(Next::Idle { wake_after: check.again_at.map(|time| time.since(now)) })
    }
}

/// An event that ends the current phase.
struct Exit<'a> {
    /// The name of the current phase.
    from: &'a str,
    transition: &'a Transition,
    event: &'a Event,
    /// The event as its templates see it.
    shown: Event,
}

impl Exit<'_> {
    /// Returns the step that carries out the transition's files and enters the next phase.
    async fn take(
        &self,
        context: &Context,
        row: &Automation,
        values: &Values,
    ) -> Result<Step, Blocked> {
        let definition = &row.definition;
        let now = context.replica.now();
        let cause = cause_of(&definition.id, self.event);
        let mut builder = StepBuilder::new(context.tables(), row);
        let age = context.tables().clock().age(self.event.time, now);
        let skipped = lost_key(context.tables(), self.event)
            .or_else(|| exceeded_limit(self.event, None, age))
            .or_else(|| exceeded_quota(&*context.replica, self.event));
        if let Some(reason) = skipped {
            builder.push(skip(cause, reason))?;
            return Ok(builder.step);
        }

        let calls = render(context, definition, self.transition, &self.shown, values).await?;
        let mut actions = reaction::plan(context, definition, self.event, calls).await?;
        let announcement = Action::SendEvent {
            tag: format!("salt/reactor/{}/phase", definition.id),
            data: json!({ "from": self.from, "to": self.transition.to }).into(),
        };
        let change = format!("change of phase from {} to {}", self.from, self.transition.to);
        let source = ActionSource { function: Some(change), ..ActionSource::default() };
        actions.push((source, announcement));

        builder.push(Decision { cause, skipped: None, actions, occurrences: None })?;
        enter(&mut builder.step, &self.transition.to, now);
        Ok(builder.step)
    }
}

/// Makes `step` begin a stay in `phase` at the time `now`.
fn enter(step: &mut Step, phase: &str, now: LogicalTime) {
    step.memory.insert(PHASE.into(), Some(Opaque::of(&phase)));
    step.memory.insert(SINCE.into(), Some(Opaque::of(&now.unix_micros())));
}
