//! Tests of the permissions to push and read, and of which branches a `git push` may move.

use super::*;
use crate::browse::Browser;
use crate::git_http::{self, Service};
use crate::upload;
use saltern_api_types::files::PushOffer;
use saltern_wire::files::ObjectId;

/// The commit that the branch `main` points to after [`with_branch`].
const TIP: ObjectId = ObjectId([1; 20]);

/// Starts a master whose `files/base` follows the pushed branch `main`.
async fn with_branch() -> Fixture {
    let fixture = Fixture::start().await;
    let mut change = fixture.change(SourceKind::Push, &[("motd", "hello")]);
    change.sources[0].commit = Some(TIP);
    fixture.sources.publish(change).await.unwrap();
    fixture
}

/// Sends the request with which git deletes `branch`, expecting it to be at `old`. Returns the
/// master's response.
async fn delete_branch(fixture: &Fixture, pusher: &Pusher, branch: &str, old: ObjectId) -> String {
    let command = format!("{old} {} refs/heads/{branch}", ObjectId([0; 20]));
    let body = format!("{:04x}{command}0000", command.len() + 4);

    let report =
        git_http::receive_pack(&fixture.sources, pusher, fixture.tree, body.as_bytes()).await;
    String::from_utf8(report.unwrap()).unwrap()
}

/// Offers a directory upload to `files/base` as `pusher`. Returns the error code if it is refused.
async fn offer_upload(fixture: &Fixture, pusher: &Pusher) -> Result<(), ApiErrorCode> {
    let offer = PushOffer { tree: fixture.tree, environment: Environment::base(), ids: Vec::new() };
    upload::missing_objects(&fixture.sources, pusher, offer)
        .await
        .map(drop)
        .map_err(|error| error.code)
}

#[tokio::test(start_paused = true)]
async fn a_token_uploads_only_to_its_own_tree_and_environments() {
    let fixture = Fixture::start().await;

    assert_eq!(offer_upload(&fixture, &operator("files/base")).await, Ok(()));
    for pattern in ["files/dev", "pillar/base"] {
        assert_eq!(offer_upload(&fixture, &operator(pattern)).await, Err(ApiErrorCode::Forbidden));
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_upload_above_other_sources_needs_the_permission_to_force() {
    let fixture = with_branch().await;

    assert_eq!(offer_upload(&fixture, &operator("files/base")).await, Err(ApiErrorCode::Forbidden));
    assert_eq!(offer_upload(&fixture, &operator("+files/base")).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_viewer_reads_files_but_neither_pillar_nor_reactions() {
    for (tree, expected) in [
        (TreeKind::Files, Ok(1)),
        (TreeKind::Pillar, Err(ApiErrorCode::Forbidden)),
        (TreeKind::Reactor, Err(ApiErrorCode::Forbidden)),
    ] {
        let fixture = Fixture::with_config(tree, SourcesConfig::default()).await;
        fixture.publish(SourceKind::Push, &[("motd", "hello")]).await.unwrap();
        let reader = pusher_with(Grant::viewer());
        let environment = Environment::base();
        let browser = Browser { sources: &fixture.sources, reader, tree, environment };

        let listed = browser.list(None, "", String::new()).await;

        assert_eq!(listed.map(|files| files.len()).map_err(|error| error.code), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn branches_are_advertised_only_to_those_who_may_push_to_the_tree() {
    let fixture = with_branch().await;
    let advertise = async |pattern: &str| {
        let pusher = operator(pattern);
        git_http::advertise(&fixture.sources, &pusher, fixture.tree, Service::ReceivePack).await
    };

    let allowed = String::from_utf8(advertise("files/dev").await.unwrap()).unwrap();
    let refused = advertise("pillar/base").await.unwrap_err();

    assert!(allowed.contains(&format!("{TIP} refs/heads/main")), "{allowed}");
    assert_eq!(refused.code, ApiErrorCode::Forbidden);
}

#[tokio::test(start_paused = true)]
async fn an_admin_can_delete_a_branch() {
    let fixture = with_branch().await;

    let report = delete_branch(&fixture, &pusher_with(Grant::admin()), "main", TIP).await;

    assert!(report.contains("ok refs/heads/main"), "{report}");
    assert_eq!(fixture.read("motd"), None);
}

#[tokio::test(start_paused = true)]
async fn deleting_a_branch_needs_the_permission_to_force() {
    let fixture = with_branch().await;

    let report = delete_branch(&fixture, &operator("files/base"), "main", TIP).await;

    assert!(report.contains("ng refs/heads/main") && report.contains("force-push"), "{report}");
    assert_eq!(fixture.read("motd").unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn a_push_that_expects_a_stale_commit_is_rejected() {
    let fixture = with_branch().await;
    let stale = ObjectId([2; 20]);

    let report = delete_branch(&fixture, &pusher_with(Grant::admin()), "main", stale).await;

    assert!(report.contains("files/base was changed at the same time"), "{report}");
    assert_eq!(fixture.read("motd").unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn an_environment_follows_one_branch() {
    let fixture = with_branch().await;

    let report = delete_branch(&fixture, &pusher_with(Grant::admin()), "master", TIP).await;

    assert!(report.contains("files/base is updated from branch main"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn the_reactor_tree_is_for_admins_and_has_one_environment() {
    let fixture = Fixture::with_config(TreeKind::Reactor, SourcesConfig::default()).await;
    let base = Environment::base();
    let pusher = operator("reactor/base");
    assert!(pusher.grant.check().is_err());
    assert!(pusher.grant.may_push("ada", TreeKind::Reactor, &base, false).is_err());
    assert!(Grant::admin().may_push("ada", TreeKind::Reactor, &base, false).is_ok());

    let Err(denied) = fixture.sources.acquire_read_slot(&pusher, TreeKind::Reactor).await else {
        panic!("an operator may read the reactor tree");
    };
    assert!(denied.message.contains("reaction files may hold passwords, so ask an admin"));

    let dev = Environment::new("dev").unwrap();
    let mut change = fixture.change(SourceKind::Push, &[("a.sls", "")]);
    change.environment = dev.clone();
    let refused = fixture.sources.publish(change).await.unwrap_err();
    assert!(refused.message.contains("has no environment dev, because no rule could use it"));

    let reactor_roots = [(dev, vec!["/srv/reactor".into()])].into();
    let refused = SourcesConfig { reactor_roots, ..SourcesConfig::default() }.check().unwrap_err();
    assert!(refused.to_string().contains("which no rule can use; list the directories under base"));
}
