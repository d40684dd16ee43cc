//! Tests of the mistakes that a pillar tolerates, and of who is told about them.

use super::*;

#[tokio::test(start_paused = true)]
async fn match_functions_get_the_id_that_the_chosen_salt_gives_them() {
    let fixture = Fixture::start().await;
    for call in [
        "salt['match.glob']('web-*')",
        "salt.match.compound('web-* and G@os:Debian')",
        "salt['match.list']('web-1,web-2')",
        "salt['match.pcre']('web.*')",
        "salt['match.filter_by']({'web-*': true})",
    ] {
        let app = format!("groups:\n{{% if not {call} %}}\n  - admins\n{{% endif %}}");
        fixture.push_app(&app).await;

        fixture.set(json!({"salt_compatibility": 3006})).await;
        let view = fixture.pillars.view(&fixture.minion, None, None).await.unwrap();
        assert_eq!((view.value, view.warnings), (json!({"groups": null}), vec![]), "{call}");

        fixture.set(json!({"salt_compatibility": 3008})).await;
        let view = fixture.pillars.view(&fixture.minion, None, None).await.unwrap();
        assert_eq!(view.value, json!({"groups": ["admins"]}), "{call}");
        assert!(view.warnings[0].starts_with("app.sls:2: match."), "{:?}", view.warnings);
    }
}

#[tokio::test(start_paused = true)]
async fn strict_refuses_only_a_match_that_depends_on_whose_id_it_gets() {
    let fixture = Fixture::start().await;
    fixture.set(json!({"strict": true})).await;
    for (call, is_accepted) in [
        ("match.glob('web-*')", false),
        ("config.get('id')", false),
        ("match.glob('db-*')", true),
        ("match.glob('web-*', opts.id)", true),
        ("match.glob('web-*', minion_id='db-1')", true),
        ("match.grain('os:Debian')", true),
    ] {
        fixture.push_app(&format!("a: {{{{ salt.{call} }}}}")).await;

        assert_eq!(fixture.pillar().await.is_ok(), is_accepted, "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cached_pillar_keeps_its_warnings_and_only_admins_read_them() {
    let fixture = Fixture::start().await;
    let files = [TOP, ("app.sls", "include: [db: {hunter2: 1}]"), ("db.sls", "port: 1")];
    let revision = fixture.push("base", &files).await;

    let part = fixture.pillars.serve(&fixture.minion, fixture.ordinal, PillarRequest::default());
    let pillar: Pillar = decode(&part.await.unwrap().bytes).unwrap();
    let for_admin = fixture.pillars.check(&Environment::base(), revision, true).await;
    let for_author = fixture.pillars.check(&Environment::base(), revision, false).await;

    assert_eq!(fixture.pillars.master.renderings.load(Ordering::Relaxed), 1);
    let expected = "pillar: app.sls:1: run `saltern pillar show MINION` to see the warning";
    assert_eq!(pillar.warnings, [expected]);
    assert_eq!(for_author, ["app.sls:1: run `saltern pillar show web-1` to see the warning"]);
    assert!(for_admin[0].starts_with("app.sls:1: 'hunter2' in the include"), "{for_admin:?}");
    assert_eq!(fixture.pillars.report().await.unwrap().warnings, for_admin);
}

#[tokio::test(start_paused = true)]
async fn a_grain_cannot_make_a_relative_include_leave_its_directory() {
    let fixture = Fixture::start().await;
    for (name, is_accepted) in [("Debian", true), ("{{ grains.os }}", false)] {
        let app = format!("include: [.{name}]");
        fixture.push("base", &[TOP, ("app/init.sls", &app), ("Debian.sls", "a: 1")]).await;

        assert_eq!(fixture.pillar().await.ok(), is_accepted.then(|| json!({"a": 1})), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_relative_wildcard_does_not_include_the_files_of_other_minions() {
    let fixture = Fixture::start().await;
    for (name, is_accepted) in [(".*", false), (".*keys", false), (".*own", true), ("app.*", true)]
    {
        let app = format!("include: ['{name}']");
        let other = ("hosts/db/keys.sls", "key: hunter2");
        fixture.push("base", &[TOP, ("app/init.sls", &app), ("app/own.sls", "a: 1"), other]).await;

        assert_eq!(fixture.pillar().await.ok(), is_accepted.then(|| json!({"a": 1})), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_native_minion_has_the_version_of_the_chosen_salt() {
    let fixture = Fixture::start().await;
    fixture.push_app("a: {{ grains.saltversion[:4] }}").await;
    fixture.report_grains(json!({"saltversion": "3008.5", "saltern_version": "1.0.0"})).await;
    for version in [3008, 3006] {
        fixture.set(json!({"salt_compatibility": version})).await;
        assert_eq!(fixture.pillar().await.unwrap()["a"], version);
    }

    fixture.report_grains(json!({"saltversion": "3008.1"})).await;
    assert_eq!(fixture.pillar().await.unwrap()["a"], 3008);
}

#[tokio::test(start_paused = true)]
async fn a_keyword_that_salt_ignores_is_a_warning() {
    let fixture = Fixture::start().await;
    fixture.push_app("a: {{ salt['grains.item']('os', colour='red').os }}").await;

    let view = fixture.pillars.view(&fixture.minion, None, None).await.unwrap();

    assert_eq!(view.value, json!({"a": "Debian"}));
    assert!(view.warnings[0].starts_with("app.sls:1: grains.item has no"), "{:?}", view.warnings);
}
