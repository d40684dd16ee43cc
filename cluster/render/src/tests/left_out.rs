//! Tests that a pillar never loses the data of a file that could not be published.

use super::*;
use saltern_repository::{Repository, View, layer};
use saltern_wire::files::{Modes, Root};

/// Publishes the files of `commit` again, with the record that `path` was left out.
async fn leave_out(fixture: &Fixture, commit: ObjectId, path: &str) {
    let cluster = &fixture.cluster;
    let repository: &Arc<dyn Repository> = cluster.files.repository(TreeKind::Pillar);
    let mut modes = Modes::default();
    modes.left_out.add(path, "it is unreadable");
    let blob = modes.to_object();
    layer::from_files(&**repository, &[("modes", &blob.content)]).unwrap();

    let files = View::open(Arc::clone(repository), commit).unwrap().root().files;
    let commit = layer::from_root(&**repository, Root { files, modes: blob.id().ok() }).unwrap();
    let advance = cluster.next_revision(TreeKind::Pillar, "base", commit);
    cluster.files.advance(None, advance, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_pillar_fails_exactly_if_it_may_need_what_was_left_out() {
    let config = PillarConfig { tells_causes: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    for (selected, path, fails) in [
        ("users.ada", "users/bob.sls", false),
        ("users.*", "hosts", false),
        ("users.*", "users/bob.sls", true),
        ("'*.ada'", "hosts", true),
        ("hosts.web, ignore_missing: true", "hosts", true),
        ("optional", "extra.yaml", true),
    ] {
        let top = format!("base: {{'*': [{selected}]}}");
        let optional = ("optional.sls", "{% include 'extra.yaml' ignore missing %}");
        let commit =
            fixture.push("base", &[("top.sls", &top), ("users/ada.sls", "a: 1"), optional]).await;
        let cached = fixture.pillar().await.unwrap();

        leave_out(&fixture, commit, path).await;

        let pillar = fixture.pillar().await;
        if fails {
            assert!(message(pillar).contains("is not published"), "{selected}");
        } else {
            assert_eq!(pillar.unwrap(), cached, "{selected}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_template_cannot_list_a_directory_whose_content_is_unknown() {
    let fixture = Fixture::start().await;
    for (call, fails) in [
        ("list_master(prefix='users/staff/admins')", true),
        ("list_master_dirs(prefix='users')", true),
        ("list_master(prefix='users/guests')", false),
        ("list_master()", false),
    ] {
        let app = format!("count: {{{{ salt.cp.{call} | length }}}}");
        let commit = fixture.push("base", &[TOP, ("app.sls", &app)]).await;

        leave_out(&fixture, commit, "users/staff").await;

        assert_eq!(fixture.pillar().await.is_err(), fails, "{call}");
    }
}
