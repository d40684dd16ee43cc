//! Tests of the call with which a minion reports its last good revisions.

use super::*;
use saltern_wire::last_good::{LastGood, LastGoodReport};
use saltern_wire::limits::LAST_GOOD_BYTES_MAX;

fn record(sls: &str) -> LastGood {
    let revision = serde_json::json!({"commit": "1".repeat(40), "age": [1, 1]});
    let run =
        serde_json::json!({"sls": {"base": [sls]}, "files": {"base": revision}, "pillar": {}});
    serde_json::from_value(serde_json::json!({"runs": [run]})).expect("a record")
}

fn report(sls: &str, replaces: Option<u64>) -> Call {
    Call::LastGood(Box::new(LastGoodReport { record: record(sls), replaces }))
}

#[tokio::test(start_paused = true)]
async fn only_a_valid_report_that_names_the_stored_version_replaces_the_record() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let consensus = &cluster.masters[0].consensus;
    let proposed = consensus.proposed_commands().len();

    for (sls, replaces, is_stored) in [
        ("app", None, false),
        ("app", Some(0), true),
        ("late", Some(0), false),
        ("app", None, true),
    ] {
        let response = minion.call(report(sls, replaces)).await.1;
        let Ok(CallResponse::LastGood(verdict)) = &response else { panic!("{response:?}") };
        assert_eq!(verdict.is_stored, is_stored, "{sls} {replaces:?}");
    }
    let refusal = minion.call(report(&"x".repeat(LAST_GOOD_BYTES_MAX), Some(0))).await.1;

    assert!(matches!(refusal, Err(CallError::Invalid(_))), "{refusal:?}");
    assert_eq!(consensus.proposed_commands().len(), proposed + 2);
}
