//! Tests of the events that minions send: repetitions, forged tags and floods.

use super::*;
use saltern_consensus::admission::rejections::Reason;
use saltern_store::command::{Command, MinionCommand, MinionEvents, ProposedEvent};
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::minion_event::{CALL_EVENTS_MAX, MinionEvent, NumberedEvent};
use serde_json::json;

/// Returns a call with one event for each of `numbers`, whose data is that number.
fn events(tag: &str, numbers: impl IntoIterator<Item = u64>) -> Call {
    let event =
        |number| NumberedEvent { number, age_ms: 0, event: MinionEvent::new(tag, json!(number)) };
    Call::Events(numbers.into_iter().map(event).collect())
}

/// Returns the data that minions have sent under `tag`, in the order of the log.
fn published(master: &Master, tag: &str) -> Vec<saltern_wire::Value> {
    let tables = master.consensus.replica().tables().clone();
    let page = tables.events_after(Cursor::default(), 1000, &|found| found == tag).expect("read");
    let sent = page.events.iter().filter(|event| matches!(event.origin, Origin::Minion(_)));
    sent.filter_map(|event| event.data.get("data").cloned()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_event_that_is_sent_again_is_published_once() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;

    assert_eq!(minion.call(events("a", [])).await.1, Ok(CallResponse::EventNumber(0)));
    assert_eq!(minion.call(events("a", 1..=2)).await.1, Ok(CallResponse::EventNumber(2)));
    assert_eq!(minion.call(events("a", 1..=3)).await.1, Ok(CallResponse::EventNumber(3)));
    assert_eq!(minion.call(events("a", [1])).await.1, Ok(CallResponse::EventNumber(3)));

    assert_eq!(published(&cluster.masters[0], "a"), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_lagging_master_names_the_current_number_without_a_log_entry() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut minion, _) = cluster.join(1, "web-1").await;
    let lagging = &cluster.masters[1].consensus;
    let ordinal = lagging.replica().tables().ordinal_of(&id("web-1")).expect("accepted");
    let event = NumberedEvent { number: 2, age_ms: 0, event: MinionEvent::new("a", json!(2)) };
    let event = ProposedEvent::new(event, &id("web-1"));
    let calls =
        vec![MinionEvents { minion: ordinal, events: vec![event], throttled: false, copy: None }];
    lagging.start_lagging();
    cluster.masters[0].consensus.apply(Command::Minion(MinionCommand::Events { calls }), None);
    let proposed = lagging.proposed_commands().len();

    assert_eq!(minion.call(events("a", [])).await.1, Ok(CallResponse::EventNumber(2)));

    assert_eq!(lagging.proposed_commands().len(), proposed);
}

#[tokio::test(start_paused = true)]
async fn a_forged_tag_is_dropped_and_reported() {
    let settings =
        Settings { minion_event_tags: vec!["salt/custom/*".into()], ..Settings::default() };
    let cluster = SessionTestCluster::with_settings(1, settings).await;
    let master = &cluster.masters[0];
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let mut notices = master.rejections.subscribe();

    let forged = "salt/minion/web-2/start";
    assert_eq!(minion.call(events(forged, [1])).await.1, Ok(CallResponse::EventNumber(1)));
    minion.call(events("salt/custom/a", [2])).await.1.expect("committed");

    assert!(published(master, forged).is_empty());
    assert_eq!(published(master, "salt/custom/a"), [2]);
    let notice = notices.try_recv().expect("the minion is reported");
    assert_eq!(notice.tag, "saltern/notice/event_tag");
    assert_eq!(notice.data["who"], "web-1");

    let refusal = minion.call(Call::CheckEventTag(forged.into())).await.1.expect_err("forged");
    let expected = "this minion is not allowed to send events with the tag";
    assert!(refusal.to_string().contains(expected), "{refusal}");
    let allowed = minion.call(Call::CheckEventTag("salt/custom/a".into())).await.1;
    assert_eq!(allowed, Ok(CallResponse::Done));
}

#[tokio::test(start_paused = true)]
async fn a_flooding_minion_has_to_wait_and_others_do_not() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    let (mut loud, _) = cluster.join(0, "loud").await;
    let (mut calm, _) = cluster.join(0, "calm").await;
    let batch = CALL_EVENTS_MAX as u64;

    let refusal = loud.call(events("a", 0..=batch)).await.1.expect_err("too many");
    let expected = "bytes of events; this is a bug in the minion, please report it";
    assert!(refusal.to_string().contains(expected), "{refusal}");

    // The burst of 1,000 events and one further call are served.
    let mut sent = 0;
    for _ in 0..20 {
        match loud.call(events("a", sent + 1..=sent + batch)).await.1 {
            Ok(CallResponse::EventNumber(number)) => sent = number,
            Err(CallError::Busy { retry_after_ms }) => assert!(retry_after_ms <= 10_001),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(sent, 1_100);
    assert_eq!(master.rejections.refused(Reason::EventRate), 1);
    assert_eq!(calm.call(events("b", [1])).await.1, Ok(CallResponse::EventNumber(1)));

    let tables = master.consensus.replica().tables().clone();
    let is_throttled = |name| {
        let ordinal = tables.ordinal_of(&id(name)).expect("accepted");
        tables.events_throttled(ordinal).expect("read").is_some()
    };
    assert!(is_throttled("loud") && !is_throttled("calm"));

    // A new session does not get a new burst.
    let mut again = cluster.attach(0, "loud").await;
    again.wait_for_grant().await;
    let result = again.call(events("a", [sent + 1])).await.1;
    assert!(matches!(result, Err(CallError::Busy { .. })), "{result:?}");
}
