//! The route that lists past events. It reads the same rows as the event stream and the reactor.

use super::extract::Fresh;
use super::filter::GlobFilter;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, Query};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::event::{EventHistory, HISTORY_EVENTS_MAX};
use saltern_api_types::query::EventHistoryQuery;
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::event::Cursor;
use saltern_wire::{LogicalTime, cast};
use std::cell::{OnceCell, RefCell};
use std::sync::Arc;
use std::time::Duration;

/// The number of events in a response if the request names no limit.
const EVENTS_DEFAULT: usize = 100;

/// The number of log entries whose events are read from the tables at a time.
const ENTRIES_PER_READ: usize = 256;

/// The maximum number of reads for one response. It bounds the work for a filter that matches
/// nothing.
const READS_MAX: usize = 16;

/// The size of the events' data, in bytes, after which a response gets no further read. One read
/// can add a whole return.
const RESPONSE_BYTES: usize = 1024 * 1024;

/// Handles `GET /v1/event-history`: returns one page of the past events that the operator may read.
///
/// Fails with `Invalid` if the query is contradictory, or if its limit or its glob is too large.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<EventHistoryQuery>,
    _: Fresh,
) -> ApiResult<EventHistory> {
    check_query(&query)?;
    let now = api.consensus.now();
    api.read_unpinned(move |_, tables| read(tables, &operator, &query, now)).await
}

/// Fails with `Invalid` if `query` has several starting points or an invalid limit.
fn check_query(query: &EventHistoryQuery) -> Result<(), HttpError> {
    let starts = [
        query.before.is_some(),
        query.after.is_some(),
        query.since.is_some(),
        query.since_ms.is_some(),
    ];
    if starts.into_iter().filter(|is_given| *is_given).count() > 1 {
        return Err(invalid(
            "specify only one of `before`, `after`, `since` and `since_ms`".into(),
        ));
    }
    if let Some(limit) = query.limit.filter(|limit| !(1..=HISTORY_EVENTS_MAX).contains(limit)) {
        return Err(invalid(format!(
            "invalid limit of {limit} events; specify 1 to {HISTORY_EVENTS_MAX}"
        )));
    }
    Ok(())
}

/// Reads the page of events that `query` selects at the cluster time `now`.
fn read(
    tables: &Tables,
    operator: &Operator,
    query: &EventHistoryQuery,
    now: LogicalTime,
) -> Result<EventHistory, HttpError> {
    let limit = query.limit.unwrap_or(EVENTS_DEFAULT);
    let ago = |age_ms| {
        let age_micros = cast::micros(Duration::from_millis(age_ms));
        LogicalTime::from_unix_micros(now.unix_micros().saturating_sub(age_micros))
    };
    let after = match query.since_ms.map(ago).or(query.since) {
        Some(since) => Some(tables.event_cursor_at(since)?),
        None => query.after,
    };

    let mut history = EventHistory { events: Vec::new(), next: after.or(query.before), gap: false };
    let mut bytes = 0;
    for _ in 0..READS_MAX {
        // No log entry is applied during a read, so each has a small budget for matching.
        let filter = RefCell::new(GlobFilter::new(query.tag.as_deref().unwrap_or("*"))?);
        let refusal = OnceCell::new();
        let wanted = |tag: &str| {
            refusal.get().is_none()
                && filter.borrow_mut().matches(tag).unwrap_or_else(|error| {
                    refusal.get_or_init(|| error);
                    false
                })
        };

        let events = if let Some(cursor) = after.and(history.next) {
            let page = tables.events_after(cursor, ENTRIES_PER_READ, &wanted)?;
            let is_at_end = page.next >= Cursor::after_entry(tables.newest_event());
            history.gap |= page.gap.is_some();
            history.next = (!is_at_end).then_some(page.next);
            page.events
        } else {
            let page = tables.events_before(history.next, ENTRIES_PER_READ, &wanted)?;
            history.next = page.next;
            page.events
        };
        if let Some(error) = refusal.into_inner() {
            return Err(error);
        }

        for event in events.into_iter().filter_map(|event| operator.filter_event(event)) {
            bytes += counted_bytes(&event.data);
            history.events.push(event);
        }
        if history.events.len() > limit {
            history.events.truncate(limit);
            history.next = history.events.last().map(Event::cursor);
        }
        if history.next.is_none() || history.events.len() == limit || bytes >= RESPONSE_BYTES {
            break;
        }
    }

    Ok(history)
}

fn invalid(message: String) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::MemoryReplica;
    use saltern_store::command::{Command, EventCommand};
    use serde_json::json;

    #[test]
    fn pages_in_either_direction_have_each_matching_event_once() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        for number in 0..10 {
            let tag = format!("shop/{}/{number}", number % 2);
            consensus
                .apply(Command::Event(EventCommand::Send { tag, data: json!({}).into() }), None);
        }

        for (after, expected) in [(Some(Cursor::default()), "13579"), (None, "97531")] {
            let tag = Some("shop/1/*".to_owned());
            let mut query =
                EventHistoryQuery { tag, after, limit: Some(2), ..EventHistoryQuery::default() };
            let mut seen = String::new();
            loop {
                let admin = Operator::local_admin("ops");
                let page = read(consensus.replica().tables(), &admin, &query, LogicalTime::ZERO);
                let page = page.expect("readable");
                seen.extend(page.events.iter().filter_map(|event| event.tag.chars().last()));
                match (page.next, after) {
                    (None, _) => break,
                    (next, Some(_)) => query.after = next,
                    (next, None) => query.before = next,
                }
            }
            assert_eq!(seen, expected);
        }
    }

    #[test]
    fn a_response_is_limited_in_size_and_in_the_work_for_its_glob() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let send = |tag: &str, bytes: usize| {
            let data = json!({ "text": "x".repeat(bytes) });
            consensus.apply(
                Command::Event(EventCommand::Send { tag: tag.into(), data: data.into() }),
                None,
            );
        };
        let list = |glob: &str| {
            let query =
                EventHistoryQuery { tag: Some(glob.into()), ..EventHistoryQuery::default() };
            let admin = Operator::local_admin("ops");
            read(consensus.replica().tables(), &admin, &query, LogicalTime::ZERO)
        };

        for _ in 0..40 {
            send("large", 60_000);
        }
        let page = list("large").expect("readable");
        assert!(page.events.len() < 30 && page.next.is_some(), "{}", page.events.len());

        for _ in 0..ENTRIES_PER_READ {
            send(&"a".repeat(255), 0);
        }
        let refusal = list(&format!("*{}b*", "?".repeat(127))).expect_err("it is too slow");
        assert!(refusal.0.message.contains("the glob is too expensive"), "{refusal:?}");
    }

    #[test]
    fn a_response_is_limited_in_the_memory_of_its_events() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let send = |data: saltern_wire::Value| {
            let command = EventCommand::Send { tag: "dense".into(), data: data.into() };
            consensus.apply(Command::Event(command), None);
        };

        // Each event has 300 bytes, and takes 60 KB of memory.
        let nested = (0..30).fold(json!([]), |inner, _| json!([inner]));
        for _ in 0..3 * ENTRIES_PER_READ {
            send(json!({ "lists": vec![nested.clone(); 5] }));
        }
        let query =
            EventHistoryQuery { limit: Some(HISTORY_EVENTS_MAX), ..EventHistoryQuery::default() };
        let admin = Operator::local_admin("ops");
        let page = read(consensus.replica().tables(), &admin, &query, LogicalTime::ZERO);

        let page = page.expect("readable");
        assert!(page.events.len() <= ENTRIES_PER_READ, "{}", page.events.len());
        assert!(page.next.is_some());
    }

    #[test]
    fn a_search_by_age_or_time_lists_the_recent_events_oldest_first() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        for tag in ["old", "new/1", "new/2"] {
            let command = EventCommand::Send { tag: tag.into(), data: json!({}).into() };
            consensus.apply(Command::Event(command), None);
        }
        let replica = consensus.replica();
        let tables = replica.tables();
        let first = tables.events_before(None, 9, &|tag| tag == "new/1").expect("readable");

        let now = LogicalTime::from_unix_micros(first.events[0].time.unix_micros() + 5000);
        let by_age = EventHistoryQuery { since_ms: Some(5), ..EventHistoryQuery::default() };
        let since = Some(first.events[0].time);
        for query in [by_age, EventHistoryQuery { since, ..EventHistoryQuery::default() }] {
            let page = read(tables, &Operator::local_admin("ops"), &query, now).expect("readable");

            let tags: Vec<&str> = page.events.iter().map(|event| event.tag.as_str()).collect();
            assert_eq!((tags, page.next, page.gap), (vec!["new/1", "new/2"], None, false));
        }
    }

    #[test]
    fn a_contradictory_or_excessive_query_is_refused() {
        let start = Some(Cursor::default());
        for (query, expected) in [
            (
                EventHistoryQuery { before: start, after: start, ..EventHistoryQuery::default() },
                "specify only one of `before`, `after`, `since` and `since_ms`",
            ),
            (
                EventHistoryQuery { limit: Some(0), ..EventHistoryQuery::default() },
                "invalid limit of 0 events; specify 1 to 1000",
            ),
        ] {
            assert_eq!(check_query(&query).expect_err(expected).0.message, expected);
        }
    }
}
