//! Tests of which minions get a secret and where it is masked.

use super::*;
use crate::PillarSearch;
use saltern_api_types::ApiError;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_model::access::ReadScope;
use saltern_wire::pillar::MASK;
use saltern_wire::target::{Budget, PillarKeys, Target, TargetKind};

const PASSWORD: &str = "correct-horse-battery";

/// Starts a master whose pillar holds a secret that is given to `web-1`.
async fn with_password() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.set_secret(PASSWORD, "web-*").await;
    fixture.push_app("role: web\npassword: {{ secret('db') }}").await;
    fixture
}

/// Returns how many minions the compound target `expression` matches.
async fn count_matches(fixture: &Fixture, expression: &str) -> Result<u64, ApiError> {
    count_matches_in(fixture, expression, None).await
}

/// Counts like [`count_matches`], for a target that sees only `keys` if they are given.
async fn count_matches_in(
    fixture: &Fixture,
    expression: &str,
    keys: Option<&PillarKeys>,
) -> Result<u64, ApiError> {
    let target = Target::new(TargetKind::Compound, expression);
    let mut budget = Budget::default();
    let matcher = target.job_matcher(&Default::default(), &mut budget).unwrap();

    let search = PillarSearch {
        scope: &ReadScope::default(),
        candidates: None,
        keys,
        workers: &FairWorkers::new(None),
        caller: "ada",
        steps: &Arc::default(),
    };
    let matched = fixture.pillars.resolve(matcher, budget, &search).await?;
    Ok(matched.len())
}

#[tokio::test(start_paused = true)]
async fn a_minion_loses_a_secret_as_soon_as_it_is_no_longer_a_reader() {
    let fixture = with_password().await;
    assert_eq!(fixture.pillar().await.unwrap()["password"], PASSWORD);

    fixture.set_secret(PASSWORD, "db-*").await;

    let message = message(fixture.pillar().await);
    assert!(
        message.contains("secret 'db' does not exist or is not given to this minion"),
        "{message}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_admin_sees_a_secret_masked_in_the_value_and_in_its_origins() {
    let fixture = with_password().await;

    let view = fixture.pillars.view(&fixture.minion, None, Some("password".into())).await.unwrap();

    assert_eq!(view.value, MASK);
    assert_eq!(view.origins[0].location, "app.sls:2");
    assert_eq!(view.origins[0].value, MASK);
}

#[tokio::test(start_paused = true)]
async fn a_target_matches_plain_values_of_the_pillar() {
    let fixture = with_password().await;

    assert_eq!(count_matches(&fixture, "I@role:web").await.unwrap(), 1);
    assert_eq!(count_matches(&fixture, "I@role:db").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_target_cannot_guess_a_secret() {
    let fixture = with_password().await;

    let error = count_matches(&fixture, "I@password:correct-*").await.unwrap_err();

    assert!(error.message.contains("the pillar value contains a secret"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_error_is_masked_before_it_is_shortened() {
    let fixture = Fixture::start().await;
    fixture.set_secret(PASSWORD, "web-*").await;
    fixture.push_app("{{ raise((secret('db') ~ ' ') * 200) }}").await;

    let error = fixture.pillars.view(&fixture.minion, None, None).await.unwrap_err();

    // Shortening before masking would leave the start of one copy of the password and the end of
    // another.
    let leaks = |word: &str| PASSWORD.starts_with(word) || PASSWORD.ends_with(word);
    assert!(error.message.contains('…'), "{error}");
    assert!(!error.message.split_whitespace().any(leaks), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_secret_under_a_listed_key_cannot_be_matched_and_other_keys_are_not_seen() {
    let fixture = with_password().await;
    let keys = PillarKeys::from(vec!["password".to_owned()]);

    let guess = format!("I@password:{PASSWORD}");
    let error = count_matches_in(&fixture, &guess, Some(&keys)).await.unwrap_err();

    assert!(error.message.contains("the pillar value contains a secret"), "{error}");
    assert_eq!(count_matches_in(&fixture, "I@role:web", Some(&keys)).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_target_by_a_listed_key_follows_a_push_a_grain_and_the_list() {
    let fixture = Fixture::start().await;
    let role = PillarKeys::from(vec!["role".to_owned()]);
    let tier = PillarKeys::from(vec!["tier".to_owned()]);

    fixture.push_app("role: web").await;
    assert_eq!(count_matches_in(&fixture, "I@role:web", Some(&role)).await.unwrap(), 1);

    fixture.push_app("role: {{ grains.os }}\ntier: front").await;
    assert_eq!(count_matches_in(&fixture, "I@role:Debian", Some(&role)).await.unwrap(), 1);

    fixture.report_grains(json!({"os": "Arch"})).await;
    assert_eq!(count_matches_in(&fixture, "I@role:Arch", Some(&role)).await.unwrap(), 1);
    assert_eq!(count_matches_in(&fixture, "I@tier:front", Some(&tier)).await.unwrap(), 1);
}
