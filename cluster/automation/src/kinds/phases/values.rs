//! The values of a rule with phases: for each of them, the newest number from each sender.
//!
//! The numbers are never stored. A new leader rebuilds them from the events.

use crate::context::Blocked;
use crate::filter::{EventFilter, lost_key, sender_name};
use crate::kinds::read_page;
use saltern_model::automation::definition::PhasedRule;
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::event::Cursor;
use saltern_wire::{LogicalTime, Map, Value, cast};
use serde_json::Number;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of pages of events that are read in one go, which is 65,536 log entries.
const PAGES_MAX: usize = 256;

/// One sender's newest number.
struct Sample {
    number: Number,
    /// The cluster time from which the number no longer counts.
    expires: LogicalTime,
}

/// The numbers of all values of one rule.
pub(crate) struct Values {
    /// The samples of each value, by sender.
    samples: BTreeMap<String, BTreeMap<String, Sample>>,
    /// The position up to which the events have been read.
    pub(super) position: Cursor,
}

/// Compiles the filter of each of the rule's values, in the order of their names.
pub(crate) fn filters(tables: &Tables, rule: &PhasedRule) -> Result<Vec<EventFilter>, Blocked> {
    let sources = rule.values.values();
    sources.map(|source| EventFilter::new(tables, &source.tag, source.from.as_ref())).collect()
}

impl Values {
    /// Creates empty values, which are filled from the events after `position`.
    pub(crate) fn new(rule: &PhasedRule, position: Cursor) -> Self {
        let samples = rule.values.keys().map(|name| (name.clone(), BTreeMap::new())).collect();
        Self { samples, position }
    }

    /// Creates empty values, which are filled from the events that may be fresh at the time `now`.
    pub(crate) fn recent(
        tables: &Tables,
        rule: &PhasedRule,
        now: LogicalTime,
    ) -> Result<Self, Blocked> {
        let fresh_ms = rule.values.values().map(|source| source.fresh_ms).max().unwrap_or(0);
        let oldest = now.unix_micros().saturating_sub(fresh_ms.saturating_mul(1000));
        Ok(Self::new(rule, tables.event_cursor_at(LogicalTime::from_unix_micros(oldest))?))
    }

    /// Returns the values at the time `now`, as a master that does not drive the rule sees them.
    pub(crate) async fn current(
        tables: &Tables,
        rule: &PhasedRule,
        now: LogicalTime,
    ) -> Result<Self, Blocked> {
        let mut values = Self::recent(tables, rule, now)?;
        values.catch_up(tables, rule).await?;
        values.expire(now);
        Ok(values)
    }

    /// Reads the new events, but no more than [`PAGES_MAX`] pages. Returns whether that was all.
    pub(crate) async fn catch_up(
        &mut self,
        tables: &Tables,
        rule: &PhasedRule,
    ) -> Result<bool, Blocked> {
        let filters = filters(tables, rule)?;
        if filters.is_empty() {
            return Ok(true);
        }

        for _ in 0..PAGES_MAX {
            let (page, is_last) = read_page(tables, self.position, &|tag| {
                filters.iter().any(|filter| filter.tag.matches(tag))
            })?;
            for event in &page.events {
                self.handle_event(tables, rule, &filters, event)?;
            }

            self.position = self.position.max(page.next);
            if is_last {
                return Ok(true);
            }
            tokio::task::yield_now().await;
        }
        Ok(false)
    }

    /// Takes the numbers that `event` holds for the values whose `filters` it matches.
    pub(crate) fn handle_event(
        &mut self,
        tables: &Tables,
        rule: &PhasedRule,
        filters: &[EventFilter],
        event: &Event,
    ) -> Result<(), Blocked> {
        let sources = rule.values.values().zip(filters);
        for ((source, filter), samples) in sources.zip(self.samples.values_mut()) {
            if filter.matches(tables, event)?
                && lost_key(tables, event).is_none()
                && let Some(number) = number_at(&event.data, &source.key)
            {
                let expires = event.time.plus(Duration::from_millis(source.fresh_ms));
                let sample = Sample { number, expires };
                samples.insert(sender_name(event), sample);
            }
        }
        Ok(())
    }

    /// Drops the numbers that are no longer fresh at the time `now`.
    pub(crate) fn expire(&mut self, now: LogicalTime) {
        for samples in self.samples.values_mut() {
            samples.retain(|_, sample| now < sample.expires);
        }
    }

    /// Returns whether there is no number at all.
    pub(super) fn is_empty(&self) -> bool {
        self.samples.values().all(BTreeMap::is_empty)
    }

    /// Returns whether each value that `expression` names has its minimum count of numbers.
    pub(super) fn suffice_for(&self, rule: &PhasedRule, expression: &str) -> bool {
        let mut words = expression.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.all(|word| match (rule.values.get(word), self.samples.get(word)) {
            (Some(source), Some(samples)) => {
                samples.len() >= cast::saturating::<usize>(source.at_least)
            }
            _ => true,
        })
    }

    /// Returns the values as template variables, each a list of numbers.
    pub(crate) fn variables(&self) -> Map {
        let list = |samples: &BTreeMap<String, Sample>| -> Value {
            samples.values().map(|sample| Value::Number(sample.number.clone())).collect()
        };
        self.samples.iter().map(|(name, samples)| (name.clone(), list(samples))).collect()
    }

    /// Returns the numbers of each value, by sender.
    pub(crate) fn by_sender(&self) -> BTreeMap<String, BTreeMap<String, f64>> {
        let mut values = BTreeMap::new();
        for (name, samples) in &self.samples {
            let numbers = samples
                .iter()
                .filter_map(|(sender, sample)| Some((sender.clone(), sample.number.as_f64()?)));
            values.insert(name.clone(), numbers.collect());
        }
        values
    }
}

/// Returns the number at `path` in `data`, where `:` separates keys and list indexes. Text that
/// spells a number counts too.
fn number_at(data: &Value, path: &str) -> Option<Number> {
    let mut value = data;
    for key in path.split(':') {
        value = value.get(key).or_else(|| value.get(key.parse::<usize>().ok()?))?;
    }
    value.as_number().cloned().or_else(|| value.as_str()?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_numbers_are_taken_from_an_event() {
        let data = json!({ "1m": 4.5, "data": { "all": [7, "8", "many", true, "NaN"] } });
        let number = |path| number_at(&data, path).and_then(|number| number.as_f64());

        assert_eq!(number("1m"), Some(4.5));
        assert_eq!(number("data:all:0"), Some(7.0));
        assert_eq!(number("data:all:1"), Some(8.0));
        for path in ["data", "data:all:2", "data:all:3", "data:all:4", "data:none", "1m:0"] {
            assert_eq!(number(path), None, "{path}");
        }
    }
}
