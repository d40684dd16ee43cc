//! Tests of the cluster settings that decide how pillar is rendered.

use super::*;

/// Returns a master whose top file gives the minion one file in `base` and one in `dev`.
async fn with_two_environments() -> Fixture {
    let fixture = Fixture::start().await;
    let top = ("top.sls", "base: {'*': [app]}\ndev: {'*': [app]}");
    fixture.push("base", &[top, ("app.sls", "from: base")]).await;
    fixture.push("dev", &[("app.sls", "from: dev")]).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_the_options_of_its_time() {
    let fixture = Fixture::start().await;
    let other = [("other.sls", "base: {'*': [new]}"), ("new.sls", "port: 443")];
    fixture.push("base", &[TOP, ("app.sls", "port: 80"), other[0], other[1]]).await;
    let job = fixture.open_job(true, json!({})).await;
    let version = fixture.pillars.version();

    fixture.set(json!({"state_top": "salt://other.sls"})).await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"port": 80}));
    assert_eq!(fixture.pillar().await.unwrap(), json!({"port": 443}));
    assert_ne!(fixture.pillars.version(), version);
}

#[tokio::test(start_paused = true)]
async fn env_order_decides_which_environment_wins() {
    let fixture = with_two_environments().await;
    assert_eq!(fixture.pillar().await.unwrap()["from"], "dev");

    fixture.set(json!({"env_order": ["dev", "base"]})).await;

    assert_eq!(fixture.pillar().await.unwrap()["from"], "base");
}

#[tokio::test(start_paused = true)]
async fn the_setting_pillarenv_is_the_default_environment() {
    let fixture = with_two_environments().await;

    fixture.set(json!({"pillarenv": "base"})).await;

    assert_eq!(fixture.pillar().await.unwrap()["from"], "base");
    assert_eq!(fixture.request(None, Some("dev")).await.unwrap()["from"], "dev");
}

#[tokio::test(start_paused = true)]
async fn pillarenv_from_saltenv_selects_the_environment_of_the_run() {
    let fixture = with_two_environments().await;

    for (is_on, expected) in [(false, "dev"), (true, "base")] {
        fixture.set(json!({"pillarenv_from_saltenv": is_on})).await;
        let job = fixture.open_job(false, json!({"saltenv": "base"})).await;

        assert_eq!(fixture.request(Some(&job), None).await.unwrap()["from"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_activates_the_top_file_of_another_environment() {
    let fixture = Fixture::start().await;
    fixture.push_app("from: base").await;
    fixture.push("dev", &[("top.sls", "dev: {'*': [app]}"), ("app.sls", "from: dev")]).await;
    fixture.set(json!({"pillarenv_from_saltenv": true})).await;

    let job = fixture.open_job(false, json!({"saltenv": "dev"})).await;
    assert!(fixture.request(Some(&job), None).await.is_err());
    let job = fixture.open_job(true, json!({"saltenv": "dev"})).await;
    assert_eq!(fixture.request(Some(&job), None).await.unwrap()["from"], "dev");

    // A minion may name the environment that it would get anyway.
    fixture.set(json!({"pillarenv_from_saltenv": false})).await;
    assert!(fixture.request(None, Some("dev")).await.is_err());
    fixture.set(json!({"pillarenv": "dev"})).await;
    assert_eq!(fixture.request(None, Some("dev")).await.unwrap()["from"], "dev");
}

#[tokio::test(start_paused = true)]
async fn the_syntax_check_leaves_out_files_for_another_default_renderer() {
    let fixture = Fixture::start().await;
    fixture.set(json!({"renderer": "mako|yaml"})).await;

    let error = fixture.pillars.syntax_error("a.sls", b"% if x:\na: b: c", false).unwrap();

    assert_eq!(error, None);
}
