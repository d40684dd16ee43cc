//! Tests of pillar environments that have several repositories of `git_pillar`.

use super::*;
use saltern_model::environment::Advance;
use saltern_repository::{manifest, overlay};
use saltern_wire::files::{Source, SourceKind, TopFileRule};

/// A source: its name, the rule for its top file (`None` for `pillar_roots`), and its files.
type Layer<'a> = (&'a str, Option<TopFileRule>, &'a [(&'a str, &'a str)]);

const ALWAYS: Option<TopFileRule> = Some(TopFileRule::Always);

/// Makes `layers` the sources of `environment`.
async fn publish(fixture: &Fixture, environment: &str, layers: &[Layer<'_>]) {
    let cluster = &fixture.cluster;
    let mut sources = Vec::new();
    for (rank, (name, top_file, files)) in (0..).zip(layers) {
        sources.push(Source {
            kind: if top_file.is_some() { SourceKind::Remote } else { SourceKind::Roots },
            name: (*name).into(),
            rank,
            layer: cluster.store(TreeKind::Pillar, files),
            commit: None,
            master: None,
            top_file: *top_file,
        });
    }

    let repository = cluster.repository(TreeKind::Pillar);
    let ids: Vec<_> = sources.iter().map(|source| source.layer).collect();
    let commit =
        manifest::attach(repository, overlay(repository, &ids).unwrap(), &sources).unwrap();
    let advance =
        Advance { sources, ..cluster.next_revision(TreeKind::Pillar, environment, commit) };
    cluster.files.advance(None, advance, None).await.unwrap();
}

/// Publishes a directory and two repositories that all have the same paths. `second` is the content
/// of `app.sls` in the second repository.
async fn publish_three(fixture: &Fixture, second: &str) {
    let layers: [Layer<'_>; 3] = [
        ("roots", None, &[TOP, ("app.sls", "{who: roots, a: 1}")]),
        ("first", ALWAYS, &[TOP, ("app.sls", "{who: first, b: 2}")]),
        ("second", ALWAYS, &[TOP, ("app.sls", second)]),
    ];
    publish(fixture, "base", &layers).await;
}

#[tokio::test(start_paused = true)]
async fn every_top_file_counts_and_the_last_repository_wins() {
    let fixture = Fixture::start().await;
    publish_three(&fixture, "{who: second, c: 3}").await;

    let pillar = fixture.pillar().await.unwrap();
    let view = fixture.pillars.view(&fixture.minion, None, Some("who".into())).await.unwrap();

    assert_eq!(pillar, json!({"who": "second", "a": 1, "b": 2, "c": 3}));
    let sources: Vec<_> = view.origins.iter().map(|origin| origin.source.as_deref()).collect();
    assert_eq!(sources, [Some("roots"), Some("first"), Some("second")]);
}

#[tokio::test(start_paused = true)]
async fn ext_pillar_first_lets_pillar_roots_win_over_the_repositories() {
    let config = PillarConfig { external_first: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    publish_three(&fixture, "who: second").await;

    assert_eq!(fixture.pillar().await.unwrap()["who"], "roots");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_the_overlay_hides_reaches_the_minion() {
    let fixture = Fixture::start().await;
    publish_three(&fixture, "who: old").await;
    fixture.pillar().await.unwrap();

    publish_three(&fixture, "who: new").await;

    assert_eq!(fixture.pillar().await.unwrap()["who"], "new");
}

#[tokio::test(start_paused = true)]
async fn a_repository_uses_the_files_of_others_unless_git_pillar_includes_is_off() {
    for isolates_repositories in [false, true] {
        let config = PillarConfig { isolates_repositories, ..PillarConfig::default() };
        let fixture = Fixture::with_config(config).await;
        let layers: [Layer<'_>; 2] = [
            ("top", ALWAYS, &[TOP]),
            ("mounted", Some(TopFileRule::Never), &[("app.sls", "a: 1")]),
        ];
        publish(&fixture, "base", &layers).await;

        let pillar = fixture.pillar().await.ok();

        assert_eq!(pillar, (!isolates_repositories).then(|| json!({"a": 1})));
    }
}

#[tokio::test(start_paused = true)]
async fn a_repository_of_all_branches_gives_only_the_selected_one() {
    let fixture = Fixture::start().await;
    for name in ["base", "feature/x"] {
        let top = format!("{name}:\n  '*': [app]\n");
        let app = format!("{name}: true");
        let files = [("top.sls", top.as_str()), ("app.sls", app.as_str())];
        publish(&fixture, name, &[("all", Some(TopFileRule::WhenSelected), &files[..])]).await;
    }

    assert_eq!(fixture.pillar().await.unwrap(), json!({"base": true}));
    assert_eq!(fixture.request(None, Some("feature/x")).await.unwrap(), json!({"feature/x": true}));
}
