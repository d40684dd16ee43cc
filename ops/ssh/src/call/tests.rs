//! Tests of what the caller serves, without `ssh`. Tests with real hosts and real pillar are in
//! `jepsen/tests/real/ssh`.

use super::files::ServedFiles;
use super::*;
use saltern_repository::RepositoryError;
use saltern_repository::dir::{Directory, KnownIds};
use saltern_tunnel::call::{ANSWER_BYTES_MAX, Answer, PillarQuestion, Question};
use saltern_tunnel::{End, START_BYTES_MAX};
use saltern_wire::fetch::{ObjectName, ObjectReadRequest};
use saltern_wire::files::Environment;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tempfile::TempDir;

/// Creates a directory with `files`, and settings that serve its `salt` and `pillar`.
fn tree(files: &[(&str, &str)]) -> (TempDir, TreeSettings) {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    let settings = TreeSettings {
        file_roots: [("base".into(), vec![dir.path().join("salt")])].into(),
        pillar_roots: [("base".into(), vec![dir.path().join("pillar")])].into(),
        cache_dir: Some(dir.path().join("cache")),
        ..TreeSettings::default()
    };
    (dir, settings)
}

/// Creates the trees of `settings`, with a minion that cannot render.
fn trees(settings: TreeSettings) -> Trees {
    Trees::with_minion(settings, "/bin/false".into())
}

fn host() -> Host {
    Host::new(MinionId::new("web1").unwrap(), "web1")
}

fn map(value: &Value) -> Map {
    value.as_object().cloned().unwrap()
}

/// Reads `length` bytes of `paths` from `offset`, and returns the size and the text of each part.
fn read(
    files: &ServedFiles,
    paths: &[&str],
    offset: u64,
    length: usize,
) -> Result<Vec<(u64, String)>, RepositoryError> {
    let revision = *files.revisions.files.values().next().unwrap();
    let objects = paths.iter().map(|path| ObjectName::Path((*path).into())).collect();
    let parts = files.read(&ObjectReadRequest { revision, objects, offset, length })?;
    Ok(parts.into_iter().map(|part| (part.size, String::from_utf8(part.body).unwrap())).collect())
}

#[tokio::test]
async fn the_first_root_wins_and_a_missing_root_is_empty() {
    let (dir, mut settings) =
        tree(&[("a/motd", "first"), ("b/motd", "second"), ("b/issue", "abcd")]);
    let roots = ["missing", "a", "b"].map(|name| dir.path().join(name));
    settings.file_roots = [("base".into(), roots.into()), ("dev".into(), Vec::new())].into();

    let files = trees(settings).files().await.unwrap();

    assert_eq!(files.revisions.files.len(), 2);
    let parts = read(&files, &["motd", "issue", "motd"], 1, 6).unwrap();
    assert_eq!(parts, [(5, "irst".into()), (4, "ab".into())]);
    let sizes = read(&files, &["motd", "issue"], 0, 0).unwrap();
    assert_eq!(sizes, [(5, String::new()), (4, String::new())]);
}

#[tokio::test]
async fn the_pillar_and_private_files_inside_a_root_are_left_out() {
    let (dir, mut settings) =
        tree(&[("salt/motd", "hi"), ("salt/pillar/db.sls", "x"), ("salt/roster[1]", "x")]);
    settings.pillar_roots = [("base".into(), vec![dir.path().join("salt/pillar")])].into();
    settings.private = vec![dir.path().join("salt/roster[1]"), dir.path().into()];

    let files = trees(settings).files().await.unwrap();

    assert!(read(&files, &["motd"], 0, 9).is_ok());
    for path in ["pillar", "pillar/db.sls", "roster[1]", "../salt/motd"] {
        assert!(read(&files, &[path], 0, 9).is_err(), "{path}");
    }
}

#[tokio::test]
async fn a_root_that_is_also_the_pillar_is_refused() {
    let (_dir, mut settings) = tree(&[("salt/top.sls", "")]);
    settings.pillar_roots = settings.file_roots.clone();

    let error = trees(settings).files().await.err().unwrap().to_string();

    assert!(error.contains("is in both file_roots and pillar_roots"), "{error}");
}

#[tokio::test]
async fn a_link_out_of_the_roots_is_refused() {
    let (dir, settings) = tree(&[("salt/top.sls", ""), ("key", "secret")]);
    std::os::unix::fs::symlink(Path::new("../key"), dir.path().join("salt/link")).unwrap();

    let error = trees(settings).files().await.err().unwrap().to_string();

    assert!(error.contains("file_link_targets"), "{error}");
}

#[tokio::test]
async fn a_file_that_changes_during_a_command_is_served_only_by_the_next_one() {
    let (dir, settings) = tree(&[("salt/motd", "old")]);
    let before = trees(settings.clone()).files().await.unwrap();

    std::fs::write(dir.path().join("salt/motd"), "newer").unwrap();

    let error = read(&before, &["motd"], 0, 9).unwrap_err().to_string();
    assert!(error.contains("changed while it was being read"), "{error}");
    let after = trees(settings).files().await.unwrap();
    assert_eq!(read(&after, &["motd"], 0, 9).unwrap(), [(5, "newer".into())]);
}

#[test]
fn the_roster_wins_over_the_grains_that_a_host_claims() {
    let host = Host { grains: map(&json!({"role": "web"})), ..host() };
    let grains = map(&json!({"id": "db1", "role": "db", "labels": {"a": "b"}, "os": "Debian"}));
    let question = PillarQuestion { grains, ..PillarQuestion::default() };

    let task = trees(TreeSettings::default()).pillar.task(&host, &Invocation::default(), question);

    assert_eq!(task.unwrap().grains, map(&json!({"id": "web1", "role": "web", "os": "Debian"})));
}

#[test]
fn a_host_gets_only_a_pillar_environment_that_the_operator_has_chosen() {
    let host = Host { minion_opts: map(&json!({"pillarenv": "dev"})), ..host() };
    let call = Invocation { keywords: map(&json!({"pillarenv": "qa"})), ..Invocation::default() };
    let environment_for = |name: Option<&str>| {
        let environment = name.map(|name| Environment::new(name).unwrap());
        let question = PillarQuestion { environment, ..PillarQuestion::default() };
        let task = trees(TreeSettings::default()).pillar.task(&host, &call, question);
        task.map(|task| task.options["pillarenv"].clone())
    };

    assert_eq!(environment_for(None), Ok(json!("dev")));
    assert_eq!(environment_for(Some("qa")), Ok(json!("qa")));
    let error = environment_for(Some("prod")).unwrap_err();
    assert!(error.starts_with("the host may not choose the pillar environment 'prod'"), "{error}");
}

#[test]
fn a_host_that_names_no_pillar_environment_gets_the_chosen_one_and_not_all() {
    let follows = json!({"pillarenv_from_saltenv": true});
    for (options, keywords, expected) in [
        (json!({}), json!({"pillarenv": "dev"}), Some("dev")),
        (json!({"pillarenv": 2024}), json!({}), Some("2024")),
        (json!({"pillarenv_from_saltenv": true, "saltenv": "dev"}), json!({}), Some("dev")),
        (follows.clone(), json!({"saltenv": "dev"}), Some("dev")),
        (follows, json!({"pillarenv": null}), None),
        (json!({"saltenv": "dev"}), json!({"saltenv": "dev"}), None),
    ] {
        let host = Host { minion_opts: map(&options), ..host() };
        let call = Invocation { keywords: map(&keywords), ..Invocation::default() };

        let trees = trees(TreeSettings::default());
        let task = trees.pillar.task(&host, &call, PillarQuestion::default()).unwrap();

        let environment = task.options.get("pillarenv").and_then(Value::as_str);
        assert_eq!(environment, expected, "{options} {keywords}");
    }
}

/// Runs a call on a host that asks for its pillar `count` times, and reports the last refusal.
/// Returns what the host was told, and what the operator is told.
async fn refusals_of_pillar(settings: TreeSettings, count: usize) -> (String, String) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let [caller, hostile] = [(near, End::Caller), (far, End::Host)].map(|(socket, end)| {
        let (reader, writer) = tokio::io::split(socket);
        Tunnel::new(reader, writer, end)
    });

    let play_host = async {
        let mut first = hostile.accept().await.unwrap();
        first.receive::<Start>(START_BYTES_MAX).await.unwrap();
        let mut told = String::new();
        for _ in 0..count {
            let mut stream = hostile.open().await.unwrap();
            stream.send(&Question::Pillar(PillarQuestion::default())).await.unwrap();
            if let Answer::Refused(reason) = stream.receive(ANSWER_BYTES_MAX).await.unwrap() {
                told = reason;
            }
        }

        let kind = saltern_wire::job::OutcomeKind::Finished;
        let value = json!([told]);
        let outcome = Outcome { kind, success: false, retcode: 1, value, duration_ms: 0 };
        first.send(&CallReport::Returned(outcome)).await.unwrap();
        told
    };

    let host = host();
    let trees = trees(settings);
    let call = Invocation::default();
    let task = Task::new(&call);
    let run = run_through(&caller, &host, &trees, &task, &|_| {});
    let (told, result) = tokio::join!(play_host, run);
    let Ok(HostResult::Returned(outcome)) = result else { panic!("{result:?}") };
    (told, outcome.value[0].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn only_the_operator_learns_why_a_pillar_does_not_render() {
    let (_dir, settings) = tree(&[("pillar/top.sls", "")]);

    let (to_host, to_operator) = refusals_of_pillar(settings, 1).await;

    assert_eq!(to_host, "(error 1 of salt-ssh)");
    assert!(to_operator.starts_with("/bin/false did not render the pillar"), "{to_operator}");
}

#[tokio::test]
async fn a_refusal_about_one_tree_leaves_the_other_alone() {
    let (_dir, settings) = tree(&[("salt/motd", "hello")]);
    let no_files = TreeSettings { files_refusal: Some("no files".into()), ..settings.clone() };
    let no_pillar = TreeSettings { pillar_refusal: Some("no pillar".into()), ..settings };

    let error = trees(no_files.clone()).files().await.err().unwrap();
    assert_eq!(error.to_string(), "no files");
    assert_eq!(refusals_of_pillar(no_files, 1).await.1, "");

    assert!(trees(no_pillar.clone()).files().await.is_ok());
    assert_eq!(refusals_of_pillar(no_pillar, 1).await.1, "no pillar");
}

#[tokio::test]
async fn a_host_cannot_ask_for_its_pillar_without_end() {
    let (to_host, _) = refusals_of_pillar(TreeSettings::default(), 101).await;

    assert!(to_host.starts_with("the host has asked for its pillar more than 100"), "{to_host}");
}

#[test]
fn only_the_ids_of_files_that_have_settled_are_remembered() {
    let (dir, _) = tree(&[("salt/motd", "hello")]);
    let directory = Directory { path: dir.path().join("salt"), ..Directory::default() };
    let hashed = directory.hash(&directory.scan().unwrap(), None).unwrap();
    let changed = std::fs::metadata(dir.path().join("salt/motd")).unwrap().ctime();

    let settled = hashed.ids_settled_before(changed + 1);

    assert_eq!(hashed.ids_settled_before(changed), KnownIds::default());
    assert_ne!(settled, KnownIds::default());
    assert_eq!(saltern_wire::decode(&saltern_wire::encode(&settled)), Ok(settled));
}
