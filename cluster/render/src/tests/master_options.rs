//! Tests of the options of Salt's master that pillar templates read.

use super::*;
use saltern_repository::overlay;
use saltern_wire::files::{Source, SourceKind};

/// A top file that includes each file of secrets that exists.
const SEARCHING_TOP: (&str, &str) = (
    "top.sls",
    "base:
  '*':
    - app
{% for root in opts.get('pillar_roots', {}).get('base', []) %}
{% for name in ['db', 'mail'] if salt['file.file_exists'](root ~ '/secrets/' ~ name ~ '.sls') %}
    - secrets.{{ name }}
{% endfor %}
{% endfor %}",
);

#[tokio::test(start_paused = true)]
async fn a_top_file_finds_the_files_of_a_pushed_pillar_through_pillar_roots() {
    let fixture = Fixture::start().await;
    let files = [
        SEARCHING_TOP,
        ("app.sls", ""),
        ("secrets/db.sls", "db: 1"),
        ("secrets/mail.sls", "mail: 1"),
    ];

    fixture.push("base", &files[..3]).await;
    assert_eq!(fixture.pillar().await.unwrap(), json!({"db": 1}));

    fixture.push("base", &files).await;
    assert_eq!(fixture.pillar().await.unwrap(), json!({"db": 1, "mail": 1}));
}

#[tokio::test(start_paused = true)]
async fn a_master_without_the_directories_knows_what_each_root_has() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let app = "roots: {{ salt['config.get']('pillar_roots', {}) | json }}
first: {{ salt['file.directory_exists']('/absent/first/secrets') }}
second: {{ salt['file.directory_exists']('/absent/second/secrets/') }}
text: '{{ salt['file.read']('/absent/second/secrets/db.sls') }}'";
    let layers = [
        cluster.store(TreeKind::Pillar, &[SEARCHING_TOP, ("app.sls", app)]),
        cluster.store(TreeKind::Pillar, &[("secrets/db.sls", "db: 1")]),
    ];
    let roots = ["/absent/first", "/absent/second"];
    let commit = overlay(cluster.repository(TreeKind::Pillar), &layers).unwrap();
    let mut advance = cluster.next_revision(TreeKind::Pillar, "base", commit);
    let pushed = advance.sources.remove(0);
    for (root, layer) in roots.into_iter().zip(layers) {
        let source = Source { kind: SourceKind::Roots, name: root.into(), layer, ..pushed.clone() };
        advance.sources.push(source);
    }
    cluster.files.advance(None, advance, None).await.unwrap();

    assert_eq!(
        fixture.pillar().await.unwrap(),
        json!({"roots": {"base": roots}, "first": false, "second": true, "text": "db: 1", "db": 1})
    );
}

#[tokio::test(start_paused = true)]
async fn an_option_has_its_value_or_is_an_error() {
    let mut config = PillarConfig { tells_causes: true, ..PillarConfig::default() };
    config.bridge.options.insert("shop".into(), "hunter2".into());
    let fixture = Fixture::with_config(config).await;

    for (name, expected) in [
        ("minion_id", Ok("web-1")),
        ("file_client", Ok("local")),
        ("master", Ok("default")),
        ("nothing", Ok("default")),
        ("worker_threads", Err("has no value here")),
        ("pki_dir", Err("has no value here")),
        ("shop", Err("not allowed to read 'shop'")),
    ] {
        for function in ["opts.get", "salt['config.get']"] {
            fixture.push_app(&format!("a: {{{{ {function}('{name}', 'default') }}}}")).await;

            let pillar = fixture.pillar().await;

            match expected {
                Ok(value) => assert_eq!(pillar.unwrap()["a"], value, "{name}"),
                Err(part) => assert!(message(pillar).contains(part), "{name}"),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_path_cannot_leave_the_pillar_through_its_root() {
    let fixture = Fixture::start().await;
    fixture
        .push_app("a: {{ salt['file.file_exists'](opts.pillar_roots.base[0] ~ '/../a') }}")
        .await;

    assert!(fixture.pillar().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_grain_cannot_choose_the_file_that_is_read() {
    let fixture = Fixture::start().await;
    for (name, is_read) in [("'Debian'", true), ("grains.os", false)] {
        let app = format!("a: {{{{ salt['file.read']('/saltern/pillar/base/' ~ {name}) }}}}");
        fixture.push("base", &[TOP, ("app.sls", &app), ("Debian", "text")]).await;

        assert_eq!(fixture.pillar().await.is_ok(), is_read, "{name}");
    }
}
