//! Tests of when a pillar is rendered again and when it comes from the cache.

use super::*;
use saltern_store::command::SettingsCommand;

#[tokio::test(start_paused = true)]
async fn a_push_of_unused_files_keeps_the_cached_pillar() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    fixture.pillar().await.unwrap();

    fixture.push("base", &[TOP, ("app.sls", "port: 80"), ("unused.sls", "port: 1")]).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"port": 80}));
    assert_eq!(fixture.pillars.renderings(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_change_to_an_imported_file_takes_effect() {
    let fixture = Fixture::start().await;
    let app = ("app.sls", "{% from 'map.jinja' import port %}\nport: {{ port }}");
    fixture.push("base", &[TOP, app, ("map.jinja", "{% set port = 80 %}")]).await;
    fixture.pillar().await.unwrap();

    fixture.push("base", &[TOP, app, ("map.jinja", "{% set port = 443 %}")]).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"port": 443}));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_missing_takes_effect_when_it_appears() {
    let fixture = Fixture::start().await;
    let top = ("top.sls", "base:\n  '*':\n    - ignore_missing: true\n    - app\n");
    fixture.push("base", &[top]).await;
    fixture.pillar().await.unwrap();

    fixture.push("base", &[top, ("app.sls", "port: 80")]).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"port": 80}));
}

#[tokio::test(start_paused = true)]
async fn a_new_file_that_matches_a_glob_takes_effect() {
    let fixture = Fixture::start().await;
    let top = ("top.sls", "base:\n  '*': ['app.*']\n");
    fixture.push("base", &[top, ("app/a.sls", "a: 1")]).await;
    fixture.pillar().await.unwrap();

    fixture.push("base", &[top, ("app/a.sls", "a: 1"), ("app/b.sls", "b: 2")]).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"a": 1, "b": 2}));
}

#[tokio::test(start_paused = true)]
async fn new_grains_take_effect() {
    let fixture = Fixture::start().await;
    fixture.push_app("os: {{ grains.os }}").await;
    fixture.pillar().await.unwrap();

    fixture.report_grains(json!({"os": "Fedora"})).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"os": "Fedora"}));
}

#[tokio::test(start_paused = true)]
async fn a_pillar_that_reads_the_mine_is_rendered_for_each_request() {
    let fixture = Fixture::start().await;
    fixture.push_app("peers: {{ salt['mine.get']('*', 'network.ip_addrs') | length }}").await;

    fixture.pillar().await.unwrap();
    fixture.pillar().await.unwrap();

    assert_eq!(fixture.pillars.renderings(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_one_request_come_from_one_rendering() {
    let fixture = Fixture::start().await;
    fixture.push_app("peers: {{ salt['mine.get']('*', 'network.ip_addrs') | length }}").await;
    let part_at = |offset| {
        let request = PillarRequest { offset, ..PillarRequest::default() };
        fixture.pillars.serve(&fixture.minion, fixture.ordinal, request)
    };

    let first = part_at(0).await.unwrap();
    let later = part_at(5).await.unwrap();

    assert_eq!(later.bytes, first.bytes[5..]);
    assert_eq!(fixture.pillars.renderings(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_node_group_changes_the_pillar_and_its_version() {
    let fixture = Fixture::start().await;
    fixture.push("base", &[("top.sls", "base: {'N@web': [app]}"), ("app.sls", "port: 80")]).await;

    let mut versions = Vec::new();
    for (member, pillar) in [("web-1", json!({"port": 80})), ("web-2", json!({}))] {
        let value = json!({"web": [member]});
        let set = SettingsCommand::Set { name: "nodegroups".into(), value };
        fixture.apply(Command::Settings(set)).await;

        assert_eq!(fixture.pillar().await.unwrap(), pillar);
        versions.push(fixture.pillars.version());
    }
    assert_ne!(versions[0], versions[1]);
}

#[tokio::test(start_paused = true)]
async fn the_regular_pillar_stays_cached_when_a_later_job_has_other_arguments() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    fixture.pillar().await.unwrap();

    tokio::time::advance(Duration::from_secs(1800)).await;
    let job = fixture.open_job(true, json!({"pillar": {"debug": true}})).await;
    fixture.request(Some(&job), None).await.unwrap();
    fixture.pillar().await.unwrap();

    assert_eq!(fixture.pillars.renderings(), 2);
}
