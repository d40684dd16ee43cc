//! Reactor rules: for each matching event, in order, render the files and carry out their calls.
//!
//! A rule's memory maps each sender to the time of the last reaction to it, for `once_within`.

use super::feed::{Feed, just_before, read_page, skip_gap};
use super::step::{StepBuilder, skip};
use super::{Blocked, Kind, Next};
use crate::context::Context;
use crate::filter::{EventFilter, TagPattern, cause_of, exceeded_quota, sender_name, skip_reason};
use crate::reaction::{self, Call};
use saltern_model::automation::definition::Rule;
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::step::Decision;
use saltern_model::automation::{Automation, Step};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_store::view::events::EventPage;
use saltern_wire::event::Cursor;
use saltern_wire::{LogicalTime, Map, Value, cast};
use std::cell::Cell;
use std::time::Duration;

/// The number of events in a rule's first batch, before it is known how fast its files render.
const BATCH_FIRST: usize = 16;

/// The maximum number of events that are rendered and committed together.
const BATCH_MAX: usize = 128;

/// The rendering time above which the next batch is a single event. The reactions of a batch wait
/// for each other, so a slow template would otherwise delay them for minutes.
const SLOW_BATCH: Duration = Duration::from_millis(900);

/// The minimum time between two searches for senders that `once_within` no longer needs.
const FORGET_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of senders that one step forgets. Together with a batch, that is 256 keys.
const FORGET_MAX: usize = 128;

/// The age from which an event counts as part of a backlog, such as builds up during a pause or an
/// outage. Only the reactions to such events are rate-limited.
const BACKLOG_AGE: Duration = Duration::from_secs(10);

/// The longest delay that the rate limit adds for each event of a backlog. It allows 100 events a
/// second.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(10);

/// The leader's state for one reactor rule.
pub(crate) struct RuleKind {
    rule: Rule,
    feed: Feed,
    batch_size: usize,
    /// The version from which the last step was computed.
    proposed_from: Option<u64>,
    /// The cluster time from which the next step also forgets senders.
    forget_at: LogicalTime,
    pace: Pace,
}

/// The limit on the rate at which a rule works off a backlog.
#[derive(Default)]
struct Pace {
    /// The time of the last event to which the rule has reacted.
    last_event: Option<LogicalTime>,
    /// The earliest monotonic time at which the rule may begin its next step.
    not_before: Duration,
}

impl Pace {
    /// Records a reaction to an event that was stored at `time` and is `age` old, and delays the
    /// next step if the event is part of a backlog. `now` is the monotonic time.
    ///
    /// The delay is at most half the time between this event and the previous one. The limit thus
    /// lets a rule handle a backlog twice as fast as it arrived, so that the rule can catch up.
    fn count(&mut self, time: LogicalTime, age: Duration, now: Duration) {
        let previous = self.last_event.replace(time);
        if age >= BACKLOG_AGE {
            let gap = previous.map_or(Duration::ZERO, |previous| time.since(previous));
            self.not_before = self.not_before.max(now) + BACKLOG_INTERVAL.min(gap / 2);
        }
    }
}

impl Kind for RuleKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        // The last step was refused, for example for its many runner calls. A smaller one may fit.
        if self.proposed_from.take() == Some(row.version) {
            self.batch_size = (self.batch_size / 4).max(1);
        }

        let delay = self.pace.not_before.saturating_sub(context.io.clock.monotonic());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }

        let mut next = self.handle_events(context, row).await?;
        if let Next::Step(step) = &mut next {
            self.proposed_from = Some(row.version);
            self.forget_senders(context.tables(), step, context.replica.now())?;
        }
        Ok(next)
    }

    fn position(&self, row: &Automation) -> Option<Cursor> {
        Some(self.feed.position(row))
    }

    fn pass(&mut self, position: Cursor) {
        self.feed.pass(position);
    }
}

impl RuleKind {
    pub(crate) fn new(rule: Rule) -> Self {
        Self {
            rule,
            feed: Feed::default(),
            batch_size: BATCH_FIRST,
            proposed_from: None,
            forget_at: LogicalTime::ZERO,
            pace: Pace::default(),
        }
    }

    async fn handle_events(
        &mut self,
        context: &Context,
        row: &Automation,
    ) -> Result<Next, Blocked> {
        let tables = context.tables();
        let filter = EventFilter::new(tables, &self.rule.tag, self.rule.from.as_ref())?;

        // Load and render no more events than are likely to get a job slot.
        let mut builder = StepBuilder::new(tables, row);
        let count = cast::saturating::<usize>(builder.free_slots()).clamp(1, self.batch_size);
        let (page, is_whole) = read_batch(tables, self.feed.position(row), &filter.tag, count)?;
        if let Some(gap) = page.gap {
            return Ok(Next::Step(skip_gap(row, gap)));
        }

        let Some(first) = page.events.first() else {
            self.feed.pass(page.next);
            return Ok(Next::Idle { wake_after: None });
        };
        self.feed.pass(just_before(first.cursor()));

        // If an event has to wait, the decisions before it still count.
        match self.decide(context, row, &filter, &page.events, &mut builder).await {
            Err(blocked) if builder.step.decisions.is_empty() => self.feed.wait(row, blocked),
            Ok(()) if is_whole => Ok(Next::Step(Step { cursor: page.next, ..builder.step })),
            Ok(()) | Err(_) => Ok(Next::Step(builder.step)),
        }
    }

    /// Adds a decision for each of `events` to the step. Fails at the first one that has to wait.
    async fn decide(
        &mut self,
        context: &Context,
        row: &Automation,
        filter: &EventFilter,
        events: &[Event],
        builder: &mut StepBuilder,
    ) -> Result<(), Blocked> {
        let tables = context.tables();
        let id = &row.definition.id;
        let now = context.replica.now();

        // Render the events that are not skipped, all in one request to a worker.
        let mut reasons = Vec::new();
        let mut to_render = Vec::new();
        for event in events {
            let mut reason = skip_reason(tables, &self.rule, filter, event, now)?
                .or_else(|| exceeded_quota(&*context.replica, event));
            if reason.is_none() && self.has_just_reacted(tables, &builder.step, event, now)? {
                reason = Some(SkipReason::OnceWithin);
            }
            if reason.is_none() {
                to_render.push(filter.tag.for_template(event));
            }
            reasons.push(reason);
        }
        let mut rendered = self.render(context, row, &to_render).await?.into_iter();

        for (event, reason) in events.iter().zip(reasons) {
            let cause = cause_of(id, event);
            if let Some(reason) = reason {
                builder.push(skip(cause, reason))?;
                continue;
            }

            // An earlier event of this batch may have come from the same sender.
            let mut calls = rendered.next().unwrap_or_default();
            if self.has_just_reacted(tables, &builder.step, event, now)? {
                builder.push(skip(cause, SkipReason::OnceWithin))?;
                continue;
            }

            let has_cycle = reaction::remove_cycles(&row.definition, event, &mut calls);
            if has_cycle && calls.is_empty() {
                builder.push(skip(cause, SkipReason::OwnCause))?;
                continue;
            }

            let actions = reaction::plan(context, &row.definition, event, calls).await?;
            let acts = reaction::acts(&actions);
            builder.push(Decision { cause, skipped: None, actions, occurrences: None })?;
            if acts {
                let age = tables.clock().age(event.time, now);
                self.pace.count(event.time, age, context.io.clock.monotonic());
            }

            // A template that renders to nothing does not use up the sender's turn.
            if acts && self.rule.once_within_ms.is_some() {
                let time = Value::from(now.unix_micros());
                builder.step.memory.insert(sender_name(event), Some(time.into()));
            }

            // The reaction's record lists only the calls that were made. Count a skip as well, so
            // that the rule's totals show that a call was dropped to break a cycle.
            if has_cycle {
                builder.push(skip(cause_of(id, event), SkipReason::OwnCause))?;
            }
        }
        Ok(())
    }

    /// Renders the rule's files for `events`, and adapts the size of the next batch.
    async fn render(
        &mut self,
        context: &Context,
        row: &Automation,
        events: &[Event],
    ) -> Result<Vec<Vec<Call>>, Blocked> {
        let started = context.io.clock.monotonic();
        let rendered =
            reaction::render(context, &row.definition, &self.rule.files, events, &Map::new()).await;

        let is_slow = context.io.clock.monotonic().saturating_sub(started) > SLOW_BATCH;
        self.batch_size = if is_slow {
            1
        } else {
            (self.batch_size + events.len().min(self.batch_size)).min(BATCH_MAX)
        };
        rendered
    }

    /// Returns whether the rule has reacted to the sender of `event` within `once_within`, either
    /// in `step` or in an earlier one.
    fn has_just_reacted(
        &self,
        tables: &Tables,
        step: &Step,
        event: &Event,
        now: LogicalTime,
    ) -> Result<bool, Blocked> {
        if self.rule.once_within_ms.is_none() {
            return Ok(false);
        }

        let sender = sender_name(event);
        if step.memory.contains_key(&sender) {
            return Ok(true);
        }
        let last = tables.automation_memory_value(&step.id, &sender)?;
        Ok(last.is_some_and(|last| self.is_recent(tables, &last, now)))
    }

    /// Returns whether a time from the rule's memory lies within `once_within`.
    fn is_recent(&self, tables: &Tables, time: &Value, now: LogicalTime) -> bool {
        let time = time.as_u64().map(LogicalTime::from_unix_micros);
        time.is_some_and(|time| is_within(&self.rule, tables.clock().age(time, now)))
    }

    /// Makes `step` delete the senders whose last reaction no longer matters.
    fn forget_senders(
        &mut self,
        tables: &Tables,
        step: &mut Step,
        now: LogicalTime,
    ) -> Result<(), Blocked> {
        if now < self.forget_at {
            return Ok(());
        }

        let memory = tables.automation_memory(&step.id)?;
        let expired = memory.into_iter().filter(|(_, time)| !self.is_recent(tables, time, now));
        let expired: Vec<String> = expired.map(|(sender, _)| sender).take(FORGET_MAX).collect();
        if expired.len() < FORGET_MAX {
            self.forget_at = now.plus(FORGET_INTERVAL);
        }

        for sender in expired {
            step.memory.entry(sender).or_insert(None);
        }
        Ok(())
    }
}

/// Reads the first `count` events that match `pattern` in the page after `after`. Also returns
/// whether those are all matching events of the page.
fn read_batch(
    tables: &Tables,
    after: Cursor,
    pattern: &TagPattern,
    count: usize,
) -> Result<(EventPage, bool), Blocked> {
    let matching = Cell::new(0_usize);
    let (page, _) = read_page(tables, after, &|tag| {
        pattern.matches(tag) && matching.replace(matching.get() + 1) < count
    })?;
    Ok((page, matching.get() <= count))
}

/// Returns whether a reaction that is `age` old still prevents another one.
pub(crate) fn is_within(rule: &Rule, age: Duration) -> bool {
    rule.once_within_ms.is_some_and(|window_ms| age < Duration::from_millis(window_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time that a rule takes for 1,000 events that are `age` old and `gap` apart.
    fn time_for_events(age: Duration, gap: Duration) -> Duration {
        let mut pace = Pace { last_event: Some(LogicalTime::ZERO), ..Pace::default() };
        for number in 1..=1_000 {
            pace.count(LogicalTime::ZERO.plus(gap * number), age, Duration::ZERO);
        }
        pace.not_before
    }

    #[test]
    fn only_a_backlog_is_paced_and_it_is_always_caught_up() {
        let second = Duration::from_secs(1);

        assert_eq!(time_for_events(second, second), Duration::ZERO);
        assert_eq!(time_for_events(BACKLOG_AGE, second), 10 * second);
        assert_eq!(time_for_events(BACKLOG_AGE, Duration::from_millis(2)), second);
    }
}
