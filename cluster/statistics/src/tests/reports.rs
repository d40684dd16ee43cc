//! Tests of the rows that one master takes from its minions, and of those that it refuses.

use super::*;
use saltern_wire::limits::{SERIES_MAX, SERIES_NAME_BYTES_MAX};

#[tokio::test]
async fn rows_are_read_in_order_across_the_borders_of_hours_and_hosts() {
    let master = Master::in_memory(1, &TestClock::start());
    let times = times_until(START, 10 * MINUTE_MS, 20);

    master.send_rows(WEB, &times[10..]).await;
    master.send_rows(DB, &[START - 1]).await;
    master.send_rows(WEB, &times[..10]).await;

    let rows = master.store.rows(WEB, times[1], times[18], Resolution::Fine).unwrap();
    let expected: Vec<_> = times[1..=18].iter().map(|&time| vec![time as f64]).collect();
    assert_eq!(rows.into_iter().map(|row| row.values).collect::<Vec<_>>(), expected);
    assert_eq!(master.store.hosts(), [(WEB, START), (DB, START - 1)]);
}

#[tokio::test]
async fn older_rows_do_not_replace_the_newest_row_or_its_problems() {
    let master = Master::in_memory(1, &TestClock::start());
    let mut newest = report(START, &schema("new"), &[START]);
    newest.problems.push(problem());

    master.send(WEB, newest).await.unwrap();
    master.send_rows(WEB, &[START - HOUR_MS]).await;

    let newest = master.store.newest(WEB).unwrap().unwrap();
    assert_eq!((newest.row.time_ms, newest.problems), (START, vec![problem()]));
    assert_eq!(*newest.schema, schema("new"));
    assert_eq!(master.store.newest(DB).unwrap(), None);
}

#[tokio::test]
async fn rows_that_are_sent_again_with_another_shift_are_stored_once() {
    let master = Master::in_memory(1, &TestClock::start());
    let minion_now = START + 2 * HOUR_MS;
    let sampled = times_until(minion_now, MINUTE_MS, 10);

    master.send(WEB, report(minion_now, &schema("load"), &sampled)).await.unwrap();
    master.send(WEB, report(minion_now + 7_000, &schema("load"), &sampled)).await.unwrap();

    let shifted = times_until(START, MINUTE_MS, 10);
    assert_eq!(master.times(WEB, Resolution::Fine), shifted);
    assert_eq!(master.listed(FeedScope::Own), shifted);
    assert!(master.store.status().rows_refused.is_empty());
}

#[tokio::test]
async fn each_half_hour_keeps_its_earliest_row_in_any_order_of_arrival() {
    let master = Master::in_memory(1, &TestClock::start());
    let times = times_until(START, 10 * MINUTE_MS, 7);

    master.send_rows(WEB, &times).await;
    master.send_rows(DB, &times.iter().rev().copied().collect::<Vec<_>>()).await;

    for ordinal in [WEB, DB] {
        assert_eq!(master.times(ordinal, Resolution::Coarse), [times[0], times[3], times[6]]);
    }
}

#[tokio::test]
async fn a_schema_is_sent_only_once() {
    let master = Master::in_memory(1, &TestClock::start());
    let bare = StatisticsReport { schemas: Vec::new(), ..report(START, &schema("load"), &[START]) };

    let verdict = master.send(WEB, bare.clone()).await.unwrap();
    assert_eq!(verdict, StatisticsVerdict::UnknownSchema);
    assert!(master.store.hosts().is_empty());

    master.send_rows(WEB, &[START - MINUTE_MS]).await;
    assert_eq!(master.send(WEB, bare).await.unwrap(), StatisticsVerdict::Done);
    assert_eq!(master.times(WEB, Resolution::Fine), [START - MINUTE_MS, START]);
}

#[tokio::test]
async fn too_many_series_long_names_and_short_rows_are_refused_and_counted() {
    let master = Master::in_memory(1, &TestClock::start());
    let many = (0..=SERIES_MAX).flat_map(|number| schema(&format!("m{number}")).series);
    let long = schema(&"a".repeat(SERIES_NAME_BYTES_MAX + 1));
    let mut short = report(START, &schema("load"), &[START - MINUTE_MS, START]);
    short.rows[1].values.clear();

    for (report, expected) in [
        (report(START, &Schema { series: many.collect() }, &[START]), "at most 500 are allowed"),
        (report(START, &long, &[START]), "not a valid metric name"),
        (short, "has 0 values for 1 series; send one value for each"),
    ] {
        let message = master.send(WEB, report).await.unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }

    assert!(master.store.hosts().is_empty());
    assert_eq!(master.refused(Refusal::Invalid), 4);
}

#[tokio::test]
async fn a_list_of_series_that_keeps_changing_is_refused_until_it_has_rested() {
    let clock = TestClock::start();
    let master = Master::in_memory(1, &clock);
    let send = async |name: String| {
        let now_ms = master.store.now_ms();
        master.send(WEB, report(now_ms, &schema(&name), &[now_ms])).await.unwrap();
    };

    for number in 0..20 {
        send(format!("m{number}")).await;
        clock.advance(10_000);
    }
    assert_eq!(master.times(WEB, Resolution::Fine).len(), 6);
    assert_eq!(master.refused(Refusal::TooManySchemas), 14);
    assert_eq!(master.store.schema(schema("m19").id()).unwrap(), None);

    clock.advance(10 * MINUTE_MS);
    send("m19".into()).await;
    assert_eq!(*master.store.newest(WEB).unwrap().unwrap().schema, schema("m19"));
}

#[tokio::test]
async fn rows_from_the_future_and_floods_of_rows_are_refused() {
    let master = Master::in_memory(1, &TestClock::start());

    master.send_rows(WEB, &[START + 2 * HOUR_MS, START - 3 * DAY_MS]).await;
    master.send_rows(WEB, &times_until(START, 1, 50)).await;

    assert_eq!(master.times(WEB, Resolution::Fine), [START - 49]);
    let refusals = [Refusal::Future, Refusal::TooOld, Refusal::TooFrequent];
    assert_eq!(refusals.map(|refusal| master.refused(refusal)), [1, 1, 49]);

    let rows = [(START + DAY_MS, vec![1.0])];
    let inserted = master.store.insert(WEB, &minion(WEB), &schema("a"), Duration::ZERO, &rows, &[]);
    assert!(matches!(inserted, Err(StatisticsError::Refused { reason: "future", .. })));
}

#[tokio::test(start_paused = true)]
async fn a_report_that_has_to_wait_too_long_is_shed() {
    let master = Master::in_memory(1, &TestClock::start());
    let _busy = master.store.report_permits().acquire(DB).await.unwrap();

    let result = master.send(WEB, report(START, &schema("load"), &[START])).await;

    assert!(matches!(result, Err(StatisticsError::Shed)), "{result:?}");
    assert_eq!(master.store.status().reports_shed, 1);
}

#[tokio::test]
async fn a_reader_of_the_feed_is_woken_and_continues_after_its_cursor() {
    let master = Master::in_memory(1, &TestClock::start());
    let head = master.store.subscribe();
    let times = times_until(START, MINUTE_MS, 3);

    master.send_rows(WEB, &times).await;
    assert!(head.has_changed().unwrap());

    let first = master.store.feed(FeedPosition::default(), 2, FeedScope::Own).unwrap();
    assert!(first.more && !first.gap && first.entries.len() == 2);
    master.store.save_cursor("reader", first.next).unwrap();

    let cursor = master.store.cursor("reader").unwrap().unwrap();
    let second = master.store.feed(cursor, 2, FeedScope::Own).unwrap();
    assert_eq!(second.entries.iter().map(|entry| entry.row.time_ms).collect::<Vec<_>>(), [START]);
    assert_eq!((second.more, second.next), (false, master.store.feed_head()));
}

#[tokio::test]
async fn the_rows_of_a_deleted_minion_are_hidden_at_once_and_then_deleted() {
    let master = Master::in_memory(1, &TestClock::start());
    master.insert(WEB, &times_until(START, DAY_MS, 30));
    master.insert(DB, &[START]);

    master.cluster.conditions.lock().minions.insert(WEB, None);
    assert_eq!(master.store.hosts(), [(DB, START)]);
    assert_eq!(master.store.newest_row(WEB).unwrap(), None);
    assert!(master.times(WEB, Resolution::Coarse).is_empty());
    assert_eq!(master.listed(FeedScope::All), [START]);

    // The old rows do not come back with a new row.
    master.store.keep_up().unwrap();
    master.cluster.conditions.lock().minions.clear();
    master.send_rows(WEB, &[START - MINUTE_MS]).await;
    for resolution in [Resolution::Fine, Resolution::Coarse] {
        assert_eq!(master.times(WEB, resolution), [START - MINUTE_MS]);
    }
}

#[tokio::test]
async fn a_minion_does_not_inherit_the_rows_of_a_reused_ordinal() {
    let master = Master::in_memory(1, &TestClock::start());
    master.insert(WEB, &times_until(START - MINUTE_MS, HOUR_MS, 100));
    let successor = MinionId::new("successor").unwrap();

    master.cluster.conditions.lock().minions.insert(WEB, Some(successor.clone()));
    assert!(master.times(WEB, Resolution::Fine).is_empty());

    master.store.receive(WEB, successor, report(START, &schema("load"), &[START])).await.unwrap();
    for resolution in [Resolution::Fine, Resolution::Coarse] {
        assert_eq!(master.times(WEB, resolution), [START]);
    }
}
