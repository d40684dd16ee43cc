//! Tests that a broken source affects only itself, and of the record of stale sources.

use super::*;
use crate::isolate::{LayerUpdate, SourceFailure};
use crate::publish::invalid;

const KIND: SourceKind = SourceKind::Remote;

/// Publishes one file for each remote in `remotes`, given as (name, path, content), and returns the
/// names of the remotes that failed.
async fn publish(fixture: &Fixture, remotes: &[(&str, &str, &str)]) -> Vec<String> {
    let change = SourceChange { sources: Vec::new(), ..fixture.change(KIND, &[]) };
    let mut updates = Vec::new();
    for (rank, (name, path, content)) in (0..).zip(remotes) {
        let name = (*name).to_owned();
        let source = fixture.change(KIND, &[(*path, *content)]).sources.remove(0);
        let previous = change.expected.iter().find(|source| source.name == name).cloned();
        let new = Ok(Source { name: name.clone(), rank, ..source });
        updates.push(LayerUpdate { name, previous, new });
    }

    let outcome = fixture.sources.publish_sound(change, updates, false).await.unwrap();
    outcome.failures.into_iter().map(|failure| failure.name).collect()
}

/// Records that the remote `a` is stale for `reason`, or with `None` that no remote is.
async fn record(fixture: &Fixture, reason: Option<&str>) {
    let failure = reason.map(|reason| SourceFailure { name: "a".into(), error: invalid(reason) });
    let base = Environment::base();
    fixture.sources.record_stale(fixture.tree, &base, KIND, failure.as_slice()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_broken_remote_keeps_its_files_while_a_sound_one_is_published() {
    let fixture = Fixture::strict().await;
    publish(&fixture, &[("a", "a.sls", "a: 1"), ("b", "b.sls", "b: 1")]).await;

    let failed = publish(&fixture, &[("a", "a.sls", "{% if %}"), ("b", "b.sls", "b: 2")]).await;

    assert_eq!(failed, ["a"]);
    assert_eq!(fixture.read("a.sls").unwrap(), "a: 1");
    assert_eq!(fixture.read("b.sls").unwrap(), "b: 2");
}

#[tokio::test(start_paused = true)]
async fn a_new_environment_is_not_published_without_one_of_its_remotes() {
    let fixture = Fixture::strict().await;

    let failed = publish(&fixture, &[("a", "a.sls", "{% if %}"), ("b", "b.sls", "b: 1")]).await;

    assert_eq!(failed, ["a"]);
    assert_eq!(fixture.cluster.current(fixture.tree, "base"), None);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_one_remote_hides_from_another_is_recorded() {
    let fixture = Fixture::start().await;

    publish(&fixture, &[("a", "web.sls", "a: 1"), ("b", "web.sls", "b: 1")]).await;

    let records = fixture.sources.consensus().tables().environments();
    assert_eq!(records[0].hidden[0].to_string(), "web.sls of b is hidden by a");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_the_cluster_cannot_store_makes_the_environment_stale() {
    let fixture = Fixture::start().await;
    let sources = &fixture.sources;
    let base = Environment::base();
    publish(&fixture, &[("a", "motd", "hello")]).await;

    for (code, is_stale) in [(ApiErrorCode::Conflict, false), (ApiErrorCode::Busy, true)] {
        let error = ApiError::new(code, "the disk is full");
        sources.record_unpublished(fixture.tree, &base, KIND, "gitfs_remotes", &error).await;

        assert_eq!(!sources.consensus().tables().revisions().stale.is_empty(), is_stale);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_failure_writes_nothing_and_a_new_reason_keeps_the_time() {
    let fixture = Fixture::start().await;
    let consensus = fixture.sources.consensus();
    publish(&fixture, &[("a", "motd", "hello")]).await;
    record(&fixture, Some("no route after 3 ms")).await;
    let first = consensus.tables().revisions().stale.remove(0);
    let index = consensus.revision();

    record(&fixture, Some("no route after 45 ms")).await;
    assert_eq!(consensus.revision(), index);

    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    record(&fixture, Some("access denied")).await;
    let second = consensus.tables().revisions().stale.remove(0);
    assert_eq!((second.since, second.reason.as_str()), (first.since, "access denied"));

    record(&fixture, None).await;
    assert!(consensus.tables().revisions().stale.is_empty());
}
