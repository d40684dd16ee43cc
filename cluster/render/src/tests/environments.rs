//! Tests of which top files apply and what `pillarenv` may select.

use super::*;
use saltern_wire::files::SourceKind;

/// The files of an environment `dev`, whose own top file gives the key `dev` to every minion.
const DEV: [(&str, &str); 2] = [("top.sls", "dev:\n  '*': [app]\n"), ("app.sls", "dev: 1")];

/// Starts a master with the pushed environments `base` and `dev`. The top file of `base` does not
/// mention `dev`.
async fn base_and_dev(config: PillarConfig) -> Fixture {
    let fixture = Fixture::with_config(config).await;
    fixture.push_app("base: 1").await;
    fixture.push("dev", &DEV).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn the_top_file_of_a_pushed_environment_is_not_merged() {
    let fixture = base_and_dev(PillarConfig::default()).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"base": 1}));
}

#[tokio::test(start_paused = true)]
async fn the_top_file_of_a_watched_directory_is_merged() {
    let fixture = Fixture::start().await;
    fixture.push_app("base: 1").await;

    let commit = fixture.cluster.store(TreeKind::Pillar, &DEV);
    let mut advance = fixture.cluster.next_revision(TreeKind::Pillar, "dev", commit);
    advance.sources[0].kind = SourceKind::Roots;
    fixture.cluster.files.advance(None, advance, None).await.unwrap();

    assert_eq!(fixture.pillar().await.unwrap(), json!({"base": 1, "dev": 1}));
}

#[tokio::test(start_paused = true)]
async fn pillar_merge_top_files_merges_pushed_top_files_too() {
    let config = PillarConfig { merges_tops: Some(true), ..PillarConfig::default() };
    let fixture = base_and_dev(config).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"base": 1, "dev": 1}));
}

#[tokio::test(start_paused = true)]
async fn pillarenv_narrows_the_pillar_to_what_base_assigns_in_that_environment() {
    let fixture = Fixture::start().await;
    let top = ("top.sls", "base:\n  '*': [app]\ndev:\n  '*': [assigned]\n");
    fixture.push("base", &[top, ("app.sls", "base: 1")]).await;
    fixture.push("dev", &[DEV[0], DEV[1], ("assigned.sls", "assigned: 1")]).await;

    let pillar = fixture.request(None, Some("dev")).await;

    assert_eq!(pillar.unwrap(), json!({"assigned": 1}));
}

#[tokio::test(start_paused = true)]
async fn the_pillarenv_of_an_operator_cannot_choose_a_top_file() {
    let fixture = base_and_dev(PillarConfig::default()).await;
    let job = fixture.open_job(false, json!({"pillarenv": "dev"})).await;

    let message = message(fixture.request(Some(&job), Some("dev")).await);

    assert!(
        message.contains("only a job of an admin can choose the pillar environment"),
        "{message}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_pillarenv_of_an_admin_chooses_the_top_file() {
    let fixture = base_and_dev(PillarConfig::default()).await;
    let job = fixture.open_job(true, json!({"pillarenv": "dev"})).await;

    let pillar = fixture.request(Some(&job), Some("dev")).await;

    assert_eq!(pillar.unwrap(), json!({"dev": 1}));
}

#[tokio::test(start_paused = true)]
async fn a_minion_cannot_use_the_job_of_an_admin_for_another_environment() {
    let fixture = base_and_dev(PillarConfig::default()).await;
    let job = fixture.open_job(true, json!({"pillarenv": "base"})).await;

    let message = message(fixture.request(Some(&job), Some("dev")).await);

    assert!(
        message.contains("only a job of an admin can choose the pillar environment"),
        "{message}"
    );
}
