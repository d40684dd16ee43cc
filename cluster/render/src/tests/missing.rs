//! Tests of pillars whose source has never been published.

use super::*;
use saltern_wire::files::SourceKind;
use saltern_wire::stale::{MissingScope, MissingSource};
use std::collections::BTreeMap;

/// Records that the environment `name` is missing a remote, or with `None` that it is not.
async fn record(fixture: &Fixture, name: &str, scope: Option<MissingScope>) {
    let files = &fixture.cluster.files;
    let mut reasons = BTreeMap::new();
    let mut missing = BTreeMap::new();
    if let Some(scope) = scope {
        let master = files.consensus().id();
        reasons.insert("payroll.git".to_owned(), "no route".to_owned());
        missing.insert("payroll.git".to_owned(), MissingSource { master, scope });
    }

    let name = Environment::new(name).unwrap();
    files.set_stale(TreeKind::Pillar, name, SourceKind::Remote, reasons, missing).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_missing_source_fails_only_the_pillars_that_need_it() {
    let fixture = Fixture::start().await;
    fixture.push_app("a: 1").await;
    for (name, scope, pillarenv, fails) in [
        ("dev", MissingScope::Selected, None, false),
        ("dev", MissingScope::Selected, Some("dev"), true),
        ("dev", MissingScope::Merged, None, true),
        ("dev", MissingScope::Merged, Some("base"), false),
        ("base", MissingScope::Merged, Some("dev"), true),
    ] {
        record(&fixture, name, Some(scope)).await;
        let result = fixture.request(None, pillarenv).await;
        record(&fixture, name, None).await;

        if fails {
            let text = message(result);
            assert!(text.contains("never been published") && !text.contains("payroll"), "{text}");
        } else {
            assert_eq!(result.unwrap(), json!({"a": 1}));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_pinned_an_incomplete_pillar_fails_after_the_source_has_arrived() {
    let fixture = Fixture::start().await;
    record(&fixture, "base", Some(MissingScope::Merged)).await;
    let job = fixture.open_job(true, json!({})).await;

    fixture.push_app("a: 1").await;
    record(&fixture, "base", None).await;

    assert!(message(fixture.request(Some(&job), None).await).contains("had not been published"));
    assert_eq!(fixture.pillar().await.unwrap(), json!({"a": 1}));
}
