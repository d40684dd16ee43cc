//! Tests of how the sources of an environment are overlaid to form one revision.

use super::*;
use saltern_api_types::files::RemoveSources;
use saltern_config::sources::Backend;
use saltern_repository::Repository;
use saltern_wire::RequestId;

/// Removes the source of `kind` from the environment `base`, as an admin. Every call has the same
/// request id.
async fn remove(fixture: &Fixture, kind: SourceKind) -> Result<PushResult, ApiError> {
    let environment = Environment::base();
    let request = RemoveSources { tree: fixture.tree, environment, source: Some(kind) };
    let request_id = RequestId::from_bytes([1; 16]);
    fixture.sources.remove(&pusher_with(Grant::admin()), request, request_id).await
}

#[tokio::test(start_paused = true)]
async fn a_push_wins_over_a_watched_directory_which_is_warned_of_its_hidden_file() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Push, &[("motd", "pushed")]).await.unwrap();

    let watched = [("motd", "watched"), ("issue", "watched")];
    let pushed = fixture.publish(SourceKind::Roots, &watched).await.unwrap();

    assert_eq!(fixture.read("motd").unwrap(), "pushed");
    assert_eq!(fixture.read("issue").unwrap(), "watched");
    assert_eq!(pushed.warnings.len(), 1);
    assert!(
        pushed.warnings[0].starts_with("motd is not served, because a source with higher priority"),
        "{pushed:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn fileserver_backend_orders_watched_directories_and_remotes() {
    let orders = [
        ([Backend::Roots, Backend::Gitfs], "watched"),
        ([Backend::Gitfs, Backend::Roots], "remote"),
    ];

    for (order, winner) in orders {
        let config = SourcesConfig { fileserver_backend: order.into(), ..SourcesConfig::default() };
        let fixture = Fixture::with_config(TreeKind::Files, config).await;

        fixture.publish(SourceKind::Roots, &[("motd", "watched")]).await.unwrap();
        fixture.publish(SourceKind::Remote, &[("motd", "remote")]).await.unwrap();

        assert_eq!(fixture.read("motd").unwrap(), winner);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_based_on_an_outdated_source_is_a_conflict() {
    let fixture = Fixture::start().await;
    let late = fixture.change(SourceKind::Push, &[("motd", "late")]);
    fixture.publish(SourceKind::Push, &[("motd", "first")]).await.unwrap();

    let error = fixture.sources.publish(late).await.unwrap_err();

    assert_eq!(error.code, ApiErrorCode::Conflict);
    assert_eq!(fixture.read("motd").unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn a_push_to_a_frozen_environment_is_a_conflict() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Push, &[("motd", "first")]).await.unwrap();
    let actor = pusher_with(Grant::admin()).actor;
    let request = RequestId::from_bytes([1; 16]);
    let files = &fixture.cluster.files;
    let base = Environment::base();
    files.freeze(actor.clone(), fixture.tree, base, "audit".into(), request).await.unwrap();

    let change = fixture.change(SourceKind::Push, &[("motd", "late")]);
    let pushed = fixture.sources.publish(SourceChange { actor: Some(actor), ..change }).await;

    let error = pushed.unwrap_err();
    assert!(error.code == ApiErrorCode::Conflict && error.message.contains("frozen"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_of_different_kinds_both_take_effect() {
    let fixture = Fixture::start().await;

    let (pushed, watched) = tokio::join!(
        fixture.publish(SourceKind::Push, &[("motd", "pushed")]),
        fixture.publish(SourceKind::Roots, &[("issue", "watched")]),
    );

    assert!(pushed.unwrap().changed && watched.unwrap().changed);
    assert_eq!(fixture.read("motd").unwrap(), "pushed");
    assert_eq!(fixture.read("issue").unwrap(), "watched");
}

#[tokio::test(start_paused = true)]
async fn repeating_a_change_writes_nothing() {
    let fixture = Fixture::start().await;
    let repeated = fixture.change(SourceKind::Push, &[("motd", "hello")]);
    fixture.publish(SourceKind::Push, &[("motd", "hello")]).await.unwrap();
    let before = fixture.sources.consensus().revision();

    let pushed = fixture.sources.publish(repeated).await.unwrap();

    assert!(!pushed.changed);
    assert_eq!(fixture.sources.consensus().revision(), before);
}

#[tokio::test(start_paused = true)]
async fn removing_a_source_uncovers_the_files_below_it() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Roots, &[("motd", "watched")]).await.unwrap();
    fixture.publish(SourceKind::Directory, &[("motd", "uploaded")]).await.unwrap();

    remove(&fixture, SourceKind::Directory).await.unwrap();

    assert_eq!(fixture.read("motd").unwrap(), "watched");
}

#[tokio::test(start_paused = true)]
async fn an_environment_is_removed_with_its_last_source() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Push, &[("motd", "hello")]).await.unwrap();

    let pushed = remove(&fixture, SourceKind::Push).await.unwrap();

    assert!(pushed.changed);
    assert_eq!(fixture.cluster.current(TreeKind::Files, "base"), None);
}

#[tokio::test(start_paused = true)]
async fn a_retried_removal_gets_its_first_answer_and_spares_a_new_source() {
    let histories: [(&[SourceKind], bool); 4] = [
        (&[SourceKind::Roots, SourceKind::Directory], true),
        (&[SourceKind::Directory], true),
        (&[SourceKind::Roots], false),
        (&[], false),
    ];

    for (kinds, is_found) in histories {
        let fixture = Fixture::start().await;
        for kind in kinds {
            fixture.publish(*kind, &[(kind.as_str(), "old")]).await.unwrap();
        }
        let first = remove(&fixture, SourceKind::Directory).await;
        fixture.publish(SourceKind::Directory, &[("motd", "new")]).await.unwrap();

        let retried = remove(&fixture, SourceKind::Directory).await;

        assert_eq!(retried, first, "{kinds:?}");
        let code = first.err().map(|error| error.code);
        assert_eq!(code, (!is_found).then_some(ApiErrorCode::NotFound), "{kinds:?}");
        assert_eq!(fixture.read("motd").unwrap(), "new");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_revision_is_not_rebuilt_without_one_of_its_sources() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Roots, &[("issue", "watched")]).await.unwrap();
    fixture.cluster.repository(TreeKind::Files).reset().unwrap();

    // The survey makes the master check its disk and notice that the revision is gone.
    fixture.cluster.files.survey().await;

    let error = fixture.publish(SourceKind::Push, &[("motd", "pushed")]).await.unwrap_err();

    assert!(
        error
            .message
            .starts_with("no master has the files of this environment's `roots` source any more"),
        "{error}"
    );
}
