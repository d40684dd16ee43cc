//! Tests of what makes a pillar fail, and how much of the error each kind of reader sees.

use super::*;
use saltern_wire::files::ObjectKind;

/// A pillar file whose error quotes a value.
const QUOTES_A_VALUE: &str = "{{ raise('meant-for-db-1') }}";

#[tokio::test(start_paused = true)]
async fn a_minion_sees_the_location_of_an_error_but_not_its_text() {
    let fixture = Fixture::start().await;
    fixture.push_app(QUOTES_A_VALUE).await;

    let message = message(fixture.pillar().await);

    assert_eq!(message, "app.sls:1: run `saltern pillar show web-1` to see the error");
}

#[tokio::test(start_paused = true)]
async fn a_minion_is_told_the_cause_if_pillar_safe_render_error_is_off() {
    let config = PillarConfig { tells_causes: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    fixture.push_app(QUOTES_A_VALUE).await;

    let message = message(fixture.pillar().await);

    assert!(message.contains("meant-for-db-1"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn one_missing_file_fails_the_pillar_and_the_minion_is_told_its_name() {
    let fixture = Fixture::start().await;
    let top = ("top.sls", "base:\n  '*': [app, absent]\n");
    fixture.push("base", &[top, ("app.sls", "port: 80")]).await;

    let message = message(fixture.pillar().await);

    assert!(message.contains("No matching sls found for 'absent'"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn the_check_of_a_push_quotes_causes_only_to_admins() {
    let fixture = Fixture::start().await;
    let revision = fixture.cluster.store(TreeKind::Pillar, &[TOP, ("app.sls", QUOTES_A_VALUE)]);

    for is_admin in [true, false] {
        let warnings = fixture.pillars.check(&Environment::base(), revision, is_admin).await;

        assert!(warnings[0].starts_with("cannot render the pillar of web-1"), "{warnings:?}");
        assert_eq!(warnings[0].contains("meant-for-db-1"), is_admin, "{warnings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_repository_makes_the_minion_try_again() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    let file = ObjectId::of(ObjectKind::Blob, b"port: 80").unwrap();
    fixture.cluster.repository(TreeKind::Pillar).damage(file);

    let pillar = fixture.pillar().await;

    assert!(matches!(pillar, Err(CallError::Busy { .. })), "{pillar:?}");
}

#[tokio::test(start_paused = true)]
async fn templates_reach_the_host_of_the_master_only_with_pillar_host_access() {
    for host_access in [true, false] {
        let config = PillarConfig { host_access, tells_causes: true, ..PillarConfig::default() };
        let fixture = Fixture::with_config(config).await;
        fixture.push_app("exists: {{ salt['file.directory_exists']('/') }}").await;

        let pillar = fixture.pillar().await;

        if host_access {
            assert_eq!(pillar.unwrap(), json!({"exists": true}));
        } else {
            assert!(message(pillar).contains("not allowed to access the master's host"));
        }
    }
}
