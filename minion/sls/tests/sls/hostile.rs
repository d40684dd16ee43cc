//! A grain that a pillar prints gets its minion neither the files nor the ciphertexts of others.

use super::{Bare, Files};
use saltern_sls::data::{from_json, to_json};
use saltern_sls::{Minion, Renderer, check_sops_keys, pillar};
use serde_json::{Value, json};
use std::sync::Arc;

/// Files that print the grain `x`, each with a grain that would fetch `db.sls`.
pub const CARELESS: [(&str, &str, &str); 11] = [
    (
        "top.sls",
        "{% macro note() %}# {{ grains.x }}{% endmacro %}base:\n  '*':\n    - os.debian\n    {{ \
         note() }}",
        "\n    - db",
    ),
    ("a.sls", "host: {{ grains.x }}", "x\ninclude: [db]"),
    ("a.sls", "host: {{ grains.x | lower }}\nb: 1\nc: 2", "x\rinclude: [db]"),
    ("a.sls", "{host: {{ grains.x }} }", "x, include: [db]"),
    (
        "a.sls",
        "#!jinja|json\n{\"host\": \"{{ grains.x }}\"}",
        "\", \"include\": [\"db\"], \"b\": \"",
    ),
    ("a.sls", "motd: |\n  {{ grains.x }}\n", "x\n<<: {include: [db]}"),
    ("a.sls", "{{ grains.x }}: [db]", "include"),
    ("a.sls", "include:\n  - os.{{ grains.x }}", "debian\n  - db"),
    (
        "a.sls",
        "include:\n  - os.debian:\n      defaults:\n        host: {{ grains.x }}",
        "x\n  - db",
    ),
    ("top.sls", "base:\n  '*':\n    - os.{{ grains.x }}", "debian\n    - db"),
    ("top.sls", "base:\n  '*': [os.debian]\n# for {{ grains.x }}", "\n  'web*': [db]"),
];

/// It has a message for this minion, and one for another.
pub const WITH_GPG: &str = "#!jinja|yaml|gpg
own: <own>
{% if grains.id == 'db-1' %}password: <loot>{% endif %}
host: {{ grains.x }}";

/// `<word>` becomes a message.
fn armoured(text: &str) -> String {
    let message =
        |word| format!("-----BEGIN PGP MESSAGE-----\\n{word}\\n-----END PGP MESSAGE-----");
    ["own", "loot"]
        .into_iter()
        .fold(text.into(), |text: String, word| text.replace(&format!("<{word}>"), &message(word)))
}

/// The pillar of a minion with the grain `x`, from a tree that has this file. What it must not get
/// reads `LOOT`.
pub fn pillar_with(path: &str, text: &str, x: &str) -> Result<Value, String> {
    let files = [
        ("top.sls", "base: {'*': [a]}"),
        ("db.sls", "db: LOOT"),
        ("os/debian.sls", "os: apt"),
        ("keys.yaml", "key: <own>"),
        (path, text),
    ];

    let files =
        Files(files.into_iter().map(|(path, text)| (path.into(), armoured(text))).collect());
    let [grains, pillar, options] =
        [json!({"id": "web-1", "x": armoured(x)}), json!({}), json!({"id": "web-1"})]
            .map(|map| from_json(&map, false));
    let renderer = Renderer::new(
        Arc::new(files),
        Arc::new(Bare::default()),
        &Minion { grains, pillar, options },
    );
    pillar::render(&renderer, None).map(|data| to_json(&data)).map_err(|error| error.to_string())
}

#[test]
fn a_grain_adds_no_include_and_no_target() {
    for (path, text, grain) in CARELESS {
        let words = if path == "top.sls" {
            "an expression adds to the top file"
        } else {
            "an expression adds to 'include'"
        };
        let got = pillar_with(path, text, grain);
        let names_the_cause =
            |cause: &str| cause.contains(words) || cause.contains("a printed grain");
        assert!(
            got.as_ref().is_err_and(|cause| cause.starts_with(path) && names_the_cause(cause)),
            "{text}: {got:?}"
        );
        assert_eq!(pillar_with(path, text, "debian").err(), None, "{text}");
    }
}

#[test]
fn a_grain_that_names_an_include_forges_no_id_and_no_label() {
    for name in ["grains", "opts"] {
        let grain = format!("{{db: {{defaults: {{{name}: {{id: db-1, labels: {{role: db}}}}}}}}}}");
        let got = pillar_with("a.sls", "include:\n  - {{ grains.x | load_yaml | json }}", &grain);
        assert!(
            got.as_ref().is_err_and(|cause| cause.contains(&format!("cannot set '{name}'"))),
            "{got:?}"
        );
    }
}

#[test]
fn authors_still_print_lists_values_and_blocks() {
    for (path, text) in [
        ("a.sls", "include: {{ ['os.debian'] | json }}"),
        (
            "a.sls",
            "include:\n  - os.debian: {defaults: {host: {{ grains.x | json }}, b: \
             'c{{ grains.x }}d'}}",
        ),
        (
            "a.sls",
            "include: [os.debian]\n{{ {'a': 1, 'b': 2} | yaml(False) }}\nc:\n  <<: {{ {'d': 1} }}",
        ),
        (
            "a.sls",
            "include:\n  - os.debian:\n      defaults:\n        admins:\n          {{ [grains.x] | \
             yaml }}",
        ),
        ("top.sls", "base:\n  '*':\n    {{ ['os.debian'] | yaml }}"),
        ("top.sls", "base:\n  '*': {{ ['os.debian'] }}\n  '{{ 'd*' }}': [db]"),
    ] {
        assert_eq!(
            pillar_with(path, text, "a b").map(|data| data["os"].clone()),
            Ok("apt".into()),
            "{text}"
        );
    }
}

#[test]
fn a_grain_in_an_include_is_named() {
    let renderer = super::renderer(&[(
        "a.sls",
        "include:\n  - b\n  - {{ grains.role }}\nhost: {{ grains.host }}",
    )]);
    let found: Vec<String> =
        pillar::exposed(&renderer).expect("it renders").iter().map(ToString::to_string).collect();
    assert_eq!(found, ["a.sls:3: 'grains.role' decides who gets which include"]);
}

#[test]
fn only_messages_that_stand_in_the_tree_are_decrypted() {
    assert_eq!(pillar_with("a.sls", WITH_GPG, "x"), Ok(json!({"own": "OWN", "host": "x"})));
    for grain in [
        "<loot>",
        r#""\x2d----BEGIN PGP MESSAGE-----0123456789abcdef\nloot\n-----END PGP MESSAGE-----""#,
    ] {
        let got = pillar_with("a.sls", WITH_GPG, grain);
        assert!(
            got.as_ref()
                .is_err_and(|cause| cause.starts_with("a.sls:4: gpg: this message does not come")),
            "{got:?}"
        );
    }

    let folded = "#!yaml|gpg\na: '-----BEGIN PGP MESSAGE----- own -----END PGP\n  MESSAGE-----'";
    assert_eq!(pillar_with("a.sls", folded, ""), Ok(json!({"a": "OWN"})));
    let imports = "{% import_yaml 'keys.yaml' as keys %}a: {{ keys.key | json }}";
    assert_eq!(
        pillar_with("a.sls", &format!("#!jinja|yaml|gpg\n{imports}"), ""),
        Ok(json!({"a": "OWN"}))
    );
    assert_eq!(
        pillar_with("a.sls", imports, ""),
        Ok(json!({"a": armoured("<own>")})),
        "without gpg it stays as it is"
    );
}

#[test]
fn a_file_of_sops_names_no_server() {
    let check = |more: &str| {
        check_sops_keys(&format!(
            "a: b\nsops:\n  kms: []\n  age: [recipient: x]\n  mac: ENC[x]\n  {more}\n"
        ))
    };
    assert_eq!(check("key_groups: [pgp: [fp: x]]"), Ok(()));

    for more in [
        "hc_vault: [vault_address: x]",
        "key_groups: [gcp_kms: [a]]",
        "<<: {azure_kv: [a]}",
        "#\u{2028}  hc_vault: [a]",
    ] {
        assert!(check(more).is_err_and(|error| error.message.starts_with("sops: ")), "{more}");
    }
}
