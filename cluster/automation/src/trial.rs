//! Tries a rule against past events. It takes the same decisions as the driver, but proposes
//! nothing.

use crate::context::{Blocked, Context};
use crate::filter::{EventFilter, TagPattern, exceeded_limit, lost_key, sender_name, skip_reason};
use crate::kinds::phases::timer::Timer;
use crate::kinds::phases::values::{self, Values};
use crate::kinds::phases::{self, Exits, Position, due_tag};
use crate::kinds::rule::is_within;
use crate::kinds::{PAGE_ENTRIES, read_page};
use crate::reaction::{self, Call};
use saltern_api_types::automation::{TRIAL_EVENTS_MAX, Trial, TrialAction};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::automation::definition::{PhasedRule, Rule};
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::step::Action;
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::{LogicalTime, Map};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of pages that one search reads, which covers a million log entries.
const SEARCH_PAGES_MAX: usize = 4096;

/// The maximum size of the data of the events that one trial holds in memory, in bytes.
const EVENTS_BYTES_MAX: usize = 64 << 20;

/// The time after which a trial stops, because slow templates keep workers from real reactions.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns what `definition` would have done about up to `limit` past events.
pub(crate) async fn try_rule(
    context: &Context,
    definition: &Definition,
    after: Option<Cursor>,
    limit: usize,
) -> Result<Vec<Trial>, ApiError> {
    if !(1..=TRIAL_EVENTS_MAX).contains(&limit) {
        let message = format!("cannot try a rule on {limit} events; use 1 to {TRIAL_EVENTS_MAX}");
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    let trying = async {
        Ok(match &definition.kind {
            DefinitionKind::Rule(rule) => {
                try_plain(context, definition, rule, after, limit).await?
            }
            DefinitionKind::Phases(rule) => {
                try_phases(context, definition, rule, after, limit).await?
            }
            DefinitionKind::Schedule(_)
            | DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_)
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => {
                let message = format!(
                    "{} is not a reactor rule, so it cannot be tried; see `saltern automation list \
                     --kind rule`",
                    definition.id
                );
                return Err(ApiError::new(ApiErrorCode::Invalid, message));
            }
        })
    };

    tokio::time::timeout(TRIAL_TIMEOUT, trying).await.unwrap_or_else(|_| {
        let message = format!(
            "trying the rule took more than {} seconds; try it on fewer events",
            TRIAL_TIMEOUT.as_secs()
        );
        Err(ApiError::new(ApiErrorCode::Invalid, message))
    })
}

async fn try_plain(
    context: &Context,
    definition: &Definition,
    rule: &Rule,
    after: Option<Cursor>,
    limit: usize,
) -> Result<Vec<Trial>, Blocked> {
    let tables = context.tables();
    let filter = EventFilter::new(tables, &rule.tag, rule.from.as_ref())?;
    let events = search(tables, std::slice::from_ref(&filter.tag), after, limit).await?;

    let mut last_reactions: BTreeMap<String, LogicalTime> = BTreeMap::new();
    let mut trials = Vec::new();
    for event in events {
        let sender = sender_name(&event);
        let is_repeated = last_reactions
            .get(&sender)
            .is_some_and(|last| is_within(rule, event.time.since(*last)));
        let mut skipped = skip_reason(tables, rule, &filter, &event, event.time)?
            .or(is_repeated.then_some(SkipReason::OnceWithin));

        let mut actions = Vec::new();
        if skipped.is_none() {
            let shown = [filter.tag.for_template(&event)];
            let mut rendered =
                reaction::render(context, definition, &rule.files, &shown, &Map::new()).await?;
            let mut calls = rendered.pop().unwrap_or_default();
            if reaction::remove_cycles(definition, &event, &mut calls) && calls.is_empty() {
                skipped = Some(SkipReason::OwnCause);
            }
            actions = try_calls(context, definition, &event, calls).await?;
        }

        if actions.iter().any(|action| action.error.is_none()) {
            last_reactions.insert(sender, event.time);
        }
        trials.push(Trial { event, skipped, phase: None, actions });
    }
    Ok(trials)
}

/// Replays the events through a rule with phases, which starts in its first phase at the first
/// event. Returns the changes of phase up to the last event, or up to now for the newest events.
async fn try_phases(
    context: &Context,
    definition: &Definition,
    rule: &PhasedRule,
    after: Option<Cursor>,
    limit: usize,
) -> Result<Vec<Trial>, ApiError> {
    let tables = context.tables();
    let patterns: Vec<_> = phases::value_tags(rule).chain(phases::event_tags(rule)).collect();

    // Most of these events only update a value, so `limit` counts the changes of phase instead.
    let events = search(tables, &patterns, after, TRIAL_EVENTS_MAX).await?;
    let Some(first) = events.first() else { return Ok(Vec::new()) };
    let mut replay = Replay {
        context,
        definition,
        rule,
        values: Values::new(rule, Cursor::default()),
        timer: Timer::new(Position { phase: 0, since: first.time }),
        check_at: Some(first.time),
        trials: Vec::new(),
    };

    let filters = values::filters(tables, rule)?;
    for event in &events {
        replay.run_until(event.time).await?;
        replay.values.handle_event(tables, rule, &filters, event)?;
        replay.check_at = Some(event.time);
        replay.handle_event(event).await?;
    }
    if after.is_none() || events.len() < TRIAL_EVENTS_MAX {
        replay.run_until(context.replica.now()).await?;
    }

    let mut trials = replay.trials;
    if after.is_none() {
        trials.drain(..trials.len().saturating_sub(limit));
    }
    trials.truncate(limit);
    Ok(trials)
}

/// A rule with phases that runs on the clock of past events.
struct Replay<'a> {
    context: &'a Context,
    definition: &'a Definition,
    rule: &'a PhasedRule,
    values: Values,
    timer: Timer,
    /// The time of the next check of the conditions and timeouts.
    check_at: Option<LogicalTime>,
    trials: Vec<Trial>,
}

impl Replay<'_> {
    /// Performs the checks that the driver would have made before the time `end`.
    async fn run_until(&mut self, end: LogicalTime) -> Result<(), ApiError> {
        while let Some(now) = self.check_at.filter(|time| *time < end)
            && self.trials.len() < TRIAL_EVENTS_MAX
        {
            let renderer = &*self.context.reactions;
            let check = self.timer.check(renderer, self.rule, &mut self.values, now).await?;
            if let Some(error) = check.error {
                return Err(ApiError::new(ApiErrorCode::Invalid, error));
            }

            self.check_at = check.again_at;
            if let Some(index) = check.due {
                let data = self.timer.position.due_data(self.rule, index);
                let event = Event {
                    origin: Origin::Automation(self.definition.id.clone()),
                    ..Event::unlogged(due_tag(&self.definition.id), data, now)
                };
                self.handle_event(&event).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Takes the transition that `event` triggers, if there is one.
    async fn handle_event(&mut self, event: &Event) -> Result<(), ApiError> {
        let context = self.context;
        let definition = self.definition;
        let exits = Exits::new(context.tables(), &definition.id, self.rule, self.timer.position)?;
        let Some((transition, shown)) = exits.find(context.tables(), event)? else { return Ok(()) };

        let skipped = lost_key(context.tables(), event)
            .or_else(|| exceeded_limit(event, None, Duration::ZERO));
        let mut trial = Trial { event: event.clone(), skipped, phase: None, actions: Vec::new() };
        if skipped.is_none() {
            self.values.expire(event.time);
            let calls = phases::render(context, definition, transition, &shown, &self.values);
            trial.actions = try_calls(context, definition, event, calls.await?).await?;
            trial.phase = Some(transition.to.clone());

            let entered = Position::entering(self.rule, &transition.to, event.time);
            self.check_at = entered.map(|position| position.since);
            self.timer = Timer::new(entered.unwrap_or(self.timer.position));
        }
        self.trials.push(trial);
        Ok(())
    }
}

/// Plans `calls`, and checks the actions against the rule's permissions as the state machine would.
async fn try_calls(
    context: &Context,
    definition: &Definition,
    event: &Event,
    calls: Vec<Call>,
) -> Result<Vec<TrialAction>, Blocked> {
    let tables = context.tables();
    let requests: Vec<_> = calls.iter().map(|call| call.request.clone().ok()).collect();
    let planned = reaction::plan(context, definition, event, calls).await?;

    let mut actions = Vec::new();
    for ((source, action), request) in planned.into_iter().zip(requests) {
        let mut minions = Vec::new();

        // This master has just signed the job itself.
        if let Action::OpenJob { job, .. } = &action
            && let Ok(job) = job.decode_unverified()
        {
            minions = tables.sorted_names(&job.targets);
        }

        let error = if let Action::Fail(message) = action {
            Some(message)
        } else {
            tables.action_refusal(definition, &action)?
        };
        actions.push(TrialAction { source, request, minions, error });
    }
    Ok(actions)
}

/// Returns up to `limit` events that match one of `patterns`, oldest first. They are the first ones
/// after `after`, or the newest ones if that is `None`.
async fn search(
    tables: &Tables,
    patterns: &[TagPattern],
    after: Option<Cursor>,
    limit: usize,
) -> Result<Vec<Event>, Blocked> {
    let wanted = |tag: &str| patterns.iter().any(|pattern| pattern.matches(tag));
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut check_size = |page: &[Event]| {
        bytes += page.iter().map(|event| counted_bytes(&event.data)).sum::<usize>();
        if bytes > EVENTS_BYTES_MAX {
            return Err(Blocked(format!(
                "the matching events exceed the limit of {EVENTS_BYTES_MAX} bytes; try the rule on \
                 fewer events, or narrow its tag"
            )));
        }
        Ok(())
    };

    if let Some(mut cursor) = after {
        for _ in 0..SEARCH_PAGES_MAX {
            let (page, is_last) = read_page(tables, cursor, &wanted)?;
            check_size(&page.events)?;
            events.extend(page.events);
            cursor = page.next;
            if is_last || events.len() >= limit {
                break;
            }
            tokio::task::yield_now().await;
        }
        events.truncate(limit);
        return Ok(events);
    }

    let mut before = None;
    for _ in 0..SEARCH_PAGES_MAX {
        let page = tables.events_before(before, PAGE_ENTRIES, &wanted)?;
        check_size(&page.events)?;
        events.extend(page.events);
        before = page.next;
        if before.is_none() || events.len() >= limit {
            break;
        }
        tokio::task::yield_now().await;
    }
    events.truncate(limit);
    events.reverse();
    Ok(events)
}
