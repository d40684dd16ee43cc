//! Tests of how far a minion and its job can influence the pillar.

use super::*;

/// A pillar file that shows whether templates can see the job's `pillar=` argument.
const SHOWS_ROLE: &str = "seen: {{ pillar.get('role', 'nothing') }}";

#[tokio::test(start_paused = true)]
async fn a_job_gets_the_revision_at_which_it_was_opened() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    let job = fixture.open_job(false, json!({})).await;

    fixture.push_app("port: 443").await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"port": 80}));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_revision_is_not_rendered_with_grains_that_were_claimed_later() {
    let fixture = Fixture::start().await;
    fixture.push_app("os: {{ grains.os }}").await;
    let job = fixture.open_job(false, json!({})).await;

    fixture.push_app("corrected: true").await;
    fixture.report_grains(json!({"os": "Invented"})).await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"os": "Debian"}));
}

#[tokio::test(start_paused = true)]
async fn a_late_step_of_an_orchestration_is_rendered_with_the_grains_of_its_start() {
    let fixture = Fixture::start().await;
    fixture.push_app("os: {{ grains.os }}").await;
    let master = &fixture.cluster.master;
    let mut revisions = master.consensus.tables().revisions();
    revisions.chosen = Some(master.consensus.now());
    tokio::time::sleep(Duration::from_secs(1)).await;

    fixture.push_app("corrected: true").await;
    fixture.report_grains(json!({"os": "Invented"})).await;
    let job = Job { revisions: Some(revisions), ..master.job_for(fixture.ordinal) };
    master.open(&job).await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"os": "Debian"}));
}

#[tokio::test(start_paused = true)]
async fn a_minion_cannot_name_the_job_of_another_minion() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    let master = &fixture.cluster.master;
    let job = master.job_for(master.accept(&MinionId::new("db-1").unwrap()).await);
    master.open(&job).await;

    let message = message(fixture.request(Some(&job), None).await);

    assert!(message.contains("is no longer open for this minion"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn templates_see_the_job_pillar_of_an_admin_but_not_that_of_an_operator() {
    let fixture = Fixture::start().await;
    fixture.push_app(SHOWS_ROLE).await;

    for (by_admin, seen) in [(true, "db"), (false, "nothing")] {
        let job = fixture.open_job(by_admin, json!({"pillar": {"role": "db"}})).await;

        assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"seen": seen}));
    }
}

#[tokio::test(start_paused = true)]
async fn pillar_trust_job_pillar_shows_templates_the_job_pillar_of_an_operator() {
    let config = PillarConfig { trusts_job_pillar: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    fixture.push_app(SHOWS_ROLE).await;

    let job = fixture.open_job(false, json!({"pillar": {"role": "db"}})).await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"seen": "db"}));
}

#[tokio::test(start_paused = true)]
async fn templates_never_see_the_job_pillar_that_a_minion_has_reported_itself() {
    let config = PillarConfig { trusts_job_pillar: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    fixture.push_app(SHOWS_ROLE).await;
    let master = &fixture.cluster.master;
    let run = saltern_wire::job::ScheduledRun {
        name: "a".into(),
        due_ms: 1,
        metadata: Default::default(),
    };
    let keywords = json!({"pillar": {"role": "db"}}).as_object().unwrap().clone();

    let job = Job { keywords, scheduled: Some(run), ..master.job_for(fixture.ordinal) };
    master.open(&job).await;

    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"seen": "nothing"}));
}

#[tokio::test(start_paused = true)]
async fn a_minion_cannot_claim_an_id_or_labels() {
    let fixture = Fixture::start().await;
    fixture.push_app("id: {{ grains.id }}\nlabels: {{ grains.get('labels', {}) | length }}").await;

    fixture.report_grains(json!({"os": "Debian", "id": "db-1", "labels": {"role": "db"}})).await;

    assert_eq!(fixture.pillar().await.unwrap(), json!({"id": "web-1", "labels": 0}));
}

#[tokio::test(start_paused = true)]
async fn a_session_gets_no_pillar_for_an_id_that_belongs_to_another_key() {
    let fixture = Fixture::start().await;
    fixture.push_app("port: 80").await;
    let other = Ordinal(fixture.ordinal.0 + 1);

    let part = fixture.pillars.serve(&fixture.minion, other, PillarRequest::default()).await;

    assert!(matches!(part, Err(CallError::NotAccepted)), "{part:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rollback_needs_only_the_changes_of_grains_since_its_pillar_was_replaced() {
    let fixture = Fixture::start().await;
    let change_grains = async |count: u32| {
        for number in 0..count {
            fixture.report_grains(json!({"os": "Debian", "boots": number})).await;
        }
    };
    fixture.push_app("os: {{ grains.os }}").await;
    change_grains(40).await;

    let master = &fixture.cluster.master;
    let mut revisions = master.consensus.tables().revisions();
    revisions.chosen = Some(master.consensus.now());
    fixture.push_app("broken: true").await;
    master.consensus.tables().mark_as_rollback(&mut revisions);
    let job = Job { revisions: Some(revisions), ..master.job_for(fixture.ordinal) };
    master.open(&job).await;

    change_grains(30).await;
    assert_eq!(fixture.request(Some(&job), None).await.unwrap(), json!({"os": "Debian"}));

    change_grains(30).await;
    let message = message(fixture.request(Some(&job), None).await);
    assert!(message.contains("saltern files rollback --pillar"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn only_a_changed_or_removed_ciphertext_counts_as_retired() {
    let fixture = Fixture::start().await;
    let file = |version: u8, gpg: &str, sops: &str| {
        format!(
            "version: {version}\na: -----BEGIN PGP MESSAGE-----{gpg}-----END PGP MESSAGE-----\n\
             b: ENC[{sops}]\nsops:\n  mac: ENC[{version}]\n"
        )
    };
    let earlier = fixture.push_app(&file(1, "x", "y")).await;

    for (current, is_retired) in [
        (file(2, "x", "y"), false),
        (file(3, "new", "y"), true),
        (file(4, "x", "new"), true),
        ("version: 5".to_owned(), true),
    ] {
        fixture.push_app(&current).await;

        let reactions = fixture.pillars.reactions();
        let found = reactions.has_retired_ciphertext([(Environment::base(), earlier)].into()).await;
        assert_eq!(found, is_retired, "{current}");
    }
}
