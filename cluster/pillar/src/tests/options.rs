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
