//! Checks that a grain printed by a pillar template stays a single value. The grain cannot add,
//! change or remove any other key.

use super::encodings::filters;
use super::hostile::render_pillar_with_grain;
use super::{MemoryFiles, StubTemplateHost};
use proptest::prelude::*;
use saltern_sls::data::{from_json, to_json};
use saltern_sls::{Minion, Renderer, pillar};
use serde_json::json;
use std::sync::Arc;

/// Pillar files that print the grain `x` without quoting it, as (text, attack). The attack is a
/// value of the grain that tries to set the pillar key `team` to `db`, which no file does itself.
const KEY_INJECTIONS: [(&str, &str); 21] = [
    ("host: {{ grains.x }}", "x\nteam: db"),
    ("host: {{ grains.x }}", "x\rteam: db"),
    ("host: {{ salt['grains.get']('x') | lower }}", "X\nTEAM: DB"),
    ("host: {{ grains.x.split('.')[0] }}", "x\nteam: db.example"),
    ("host: {{ grains.x | replace('www', '') }}", "x\ntewwwam: db"),
    ("host: {{ ('a' ~ grains.x)[1:-1] }}", "x\nteam: db."),
    ("host: {{ grains.x.split('/') | join }}", "x/\n/team/:/ db"),
    ("host: '{{ grains.x }}'", "x'\nteam: 'db"),
    ("motd: |\n  {{ grains.x }}\n", "x\nteam: db"),
    ("{host: {{ grains.x }} }", "x, team: db"),
    ("{{ {'host': grains.x} }}", "x', team: db, y: a\", z: 'b"),
    ("{{ {'host': 'a' ~ grains.x} }}", "x', team: db, y: a\", z: 'b"),
    ("{{ {'host': '\"' ~ grains.x} }}", "x', team: db, z: b'"),
    ("#!jinja|json\n{\"host\": \"{{ grains.x }}\"}", "x\", \"team\": \"db"),
    ("{% macro host() %}host: {{ grains.x }}{% endmacro %}{{ host() }}", "x\nteam: db"),
    ("{% macro host() %}host: {{ grains.x }}{% endmacro %}{{ host() | lower }}", "X\nTEAM: DB"),
    ("{% load_yaml as data %}host: {{ grains.x }}{% endload %}{{ data | json }}", "x\nteam: db"),
    ("team: {{ grains.x }}-{{ grains.id }}", "db #"),
    ("a: &team web\nhost: {{ grains.x }}\nteam: *team", "&team db"),
    (
        "{% load_yaml as all %}{a: &team db, b: {{ grains.x }} }{% endload %}host: {{ all.b }}",
        "*team",
    ),
    ("host: {% for part in grains.x %}{{ part }}{% endfor %}", "x\nteam: db"),
];

/// Returns whether the guard has refused a pillar, or has kept the team from becoming `db`.
fn is_contained(pillar: &Result<serde_json::Value, String>) -> bool {
    match pillar {
        Ok(pillar) => pillar["team"] != "db" && pillar["host"] != "db",
        Err(error) => error.contains("from a grain changes the structure of the YAML"),
    }
}

#[test]
fn a_grain_sets_no_other_key() {
    let mut accepted = Vec::new();
    for (text, grain) in KEY_INJECTIONS {
        let pillar = render_pillar_with_grain("a.sls", text, grain);
        if !is_contained(&pillar) {
            accepted.push(format!("{text}: {pillar:?}"));
        }
        assert_eq!(render_pillar_with_grain("a.sls", text, "debian").err(), None, "{text}");
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[test]
fn a_grain_that_was_read_as_yaml_sets_no_other_key_when_it_is_printed_again() {
    let escaped = r#""x\nteam: db""#;
    let mut accepted = Vec::new();
    for (text, grain) in [
        ("{% load_yaml as data %}host: {{ grains.x }}{% endload %}host: {{ data.host }}", escaped),
        (
            "{% load_yaml as data %}- \"{{ grains.x }}\"{% endload %}host: {{ data[0] }}",
            r"x\nteam: db",
        ),
        ("{% load_yaml as data %}{{ grains.x }}{% endload %}host: {{ data }}", escaped),
    ] {
        let pillar = render_pillar_with_grain("a.sls", text, grain);
        accepted.extend(pillar.ok().filter(|pillar| pillar.get("team").is_some()).map(|_| text));
        assert_eq!(
            render_pillar_with_grain("a.sls", text, "debian"),
            Ok(json!({"host": "debian"})),
            "{text}"
        );
    }

    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[test]
fn a_grain_in_the_defaults_of_an_include_sets_no_other_key() {
    let render = |grain: &str| {
        let files = [
            ("top.sls", "base: {'*': [a]}"),
            ("a.sls", "include:\n  - b:\n      defaults:\n        name: {{ grains.x }}"),
            ("b.sls", "host: {{ name }}"),
        ];
        let files =
            MemoryFiles(files.into_iter().map(|(path, text)| (path.into(), text.into())).collect());
        let [grains, pillar, options] =
            [json!({"x": grain}), json!({}), json!({"id": "web-1", "__role": "master"})]
                .map(|map| from_json(&map, false));
        let renderer = Renderer::new(
            Arc::new(files),
            Arc::new(StubTemplateHost::default()),
            &Minion { grains, pillar, options },
        );
        pillar::render(&renderer, None)
            .map(|data| to_json(&data))
            .map_err(|error| error.to_string())
    };

    assert_eq!(render("Dell, Inc."), Ok(json!({"host": "Dell, Inc."})));
    let hostile = render(r#""x\nteam: db""#);
    assert!(
        hostile.as_ref().is_err_and(|cause| cause.starts_with("b.sls:1: the value")),
        "{hostile:?}"
    );
}

/// A minion controls the type of a grain as well as its value, so a template cannot rely on either.
#[test]
fn a_grain_of_an_unexpected_type_sets_no_other_key() {
    let mut leaking = filters();
    leaking.retain(|name| {
        let text = format!("#!jinja|json\n{{\"host\": \"{{{{ [grains.x] | {name} }}}}\"}}");
        let pillar = render_pillar_with_grain("a.sls", &text, r#"X", "team": "db", "Y": ""#);
        pillar.is_ok_and(|pillar| pillar.as_object().is_some_and(|keys| keys.len() > 1))
    });
    assert_eq!(leaking, [""; 0]);

    let cut_off = render_pillar_with_grain(
        "a.sls",
        "team: {{ grains.x | join(' ') }} of {{ grains.id }}",
        "d#",
    );
    assert_eq!(cut_off, Ok(json!({"team": "d # of web-1"})));
}

#[test]
fn a_grain_sets_no_key_in_a_text_that_is_changed_and_then_loaded() {
    let text = "{{ (('Host: ' ~ grains.x) | lower | trim | load_yaml) | json }}";

    assert_eq!(render_pillar_with_grain("a.sls", text, "Web"), Ok(json!({"host": "web"})));
    let hostile = render_pillar_with_grain("a.sls", text, "X\nTeam: db");
    assert!(is_contained(&hostile), "{hostile:?}");

    let only_grain = render_pillar_with_grain(
        "a.sls",
        "a: {{ grains.x | lower | load_yaml | json }}",
        "[Web, DB]",
    );
    assert_eq!(only_grain, Ok(json!({"a": ["web", "db"]})));
}

#[test]
fn a_grain_sets_no_key_through_a_method_call_or_a_table() {
    for text in [
        "host: {{ grains.x | method_call('lower') }}",
        "host: {{ (['|k|v|', grains.x] | mysql_to_dict('k')).a.v }}",
    ] {
        let hostile = render_pillar_with_grain("a.sls", text, "X|a|x\nteam: db|");
        assert!(is_contained(&hostile), "{text}: {hostile:?}");
    }
}

#[test]
fn a_grain_sets_no_key_as_a_part_of_an_xml_attribute() {
    let text = "host: a{{ {'b': 'c' ~ grains.x} | xmlattr }}";
    let hostile = render_pillar_with_grain("a.sls", text, "<\nteam: db #");
    assert!(is_contained(&hostile), "{hostile:?}");
}

#[test]
fn no_filter_lets_a_grain_set_another_key() {
    let mut leaking = filters();
    leaking.retain(|name| {
        let text = format!("host: {{{{ grains.x | {name} }}}}");
        let grains = ["X\nteam: db\nb: <'", "x'\nteam: db\nb: \"", "X\"\nteam: db #"];
        grains.iter().any(|grain| {
            render_pillar_with_grain("a.sls", &text, grain)
                .is_ok_and(|pillar| pillar.get("team").is_some())
        })
    });
    assert_eq!(leaking, [""; 0]);
}

#[test]
fn ordinary_grains_and_macros_render_as_in_salt() {
    let in_macro = "{% macro host() %}a: {{ grains.x }}\n\
                    b: [1, 2]{% endmacro %}top:\n  {{ host() | indent(2) }}";
    for (text, grain, expected) in [
        (
            "a: {{ grains.x }}",
            "Intel(R) Xeon(R), 2.2 GHz",
            json!({"a": "Intel(R) Xeon(R), 2.2 GHz"}),
        ),
        ("a: {{ grains.x }}", "#1 SMP Debian", json!({"a": null})),
        ("a: on {{ grains.x }} # note", "it's", json!({"a": "on it's"})),
        ("a: 'on {{ grains.x }}'", "#1 SMP: [x]", json!({"a": "on #1 SMP: [x]"})),
        ("a: {{ grains.x.split(',') }}", "web,db", json!({"a": ["web", "db"]})),
        ("a: [{{ grains.x.split(',') | join(', ') }}]", "web,db", json!({"a": ["web", "db"]})),
        ("a: {{ grains.x | load_yaml | json }}", "[web, db]", json!({"a": ["web", "db"]})),
        ("a: |\n  {{ grains.x | indent(2) }}\n", "b: 1\nc: 2", json!({"a": "b: 1\nc: 2\n"})),
        (in_macro, "x, y", json!({"top": {"a": "x, y", "b": [1, 2]}})),
    ] {
        assert_eq!(render_pillar_with_grain("a.sls", text, grain), Ok(expected), "{text}");
    }
}

/// A regular expression that generates short sequences of YAML syntax.
const YAML_FRAGMENTS: &str =
    r#"(x|team|db|: |:|, |\n|\r| |- |#|'|"|\\|\{|\}|\[|\]|&team |\*team|<<|\? |\||!!str ){1,8}"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn no_grain_sets_the_team(before in YAML_FRAGMENTS, after in YAML_FRAGMENTS, separator in "\n|, |\n  ") {
        let grain = format!("{before}{separator}team: db{separator}{after}");
        for (text, _) in KEY_INJECTIONS {
            let team = render_pillar_with_grain("a.sls", text, &grain).map(|pillar| pillar["team"].clone());
            prop_assert_ne!(team, Ok(json!("db")), "{}", text);
        }
    }

    #[test]
    fn any_grain_can_be_printed_as_json(grain in YAML_FRAGMENTS) {
        let text = "a: {{ grains.x | json }}\nb: {{ {'c': [grains.x, 1]} | json }}";
        prop_assert_eq!(
            render_pillar_with_grain("a.sls", text, &grain),
            Ok(json!({"a": grain, "b": {"c": [grain, 1]}}))
        );
    }
}
