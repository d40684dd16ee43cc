//! Checks that a minion cannot use a crafted grain to get the pillar files or the decrypted secrets
//! of other minions, even if a pillar template prints that grain.

use super::{MemoryFiles, StubTemplateHost};
use saltern_sls::data::{from_json, to_json};
use saltern_sls::{Minion, Renderer, check_sops_keys, pillar};
use serde_json::{Value, json};
use std::sync::Arc;

/// Pillar files that print the grain `x` without quoting it, as (path, text, attack). The attack is
/// a value of the grain that tries to pull `db.sls` into the minion's pillar.
pub const INCLUDE_INJECTIONS: [(&str, &str, &str); 11] = [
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

/// A pillar file that prints the grain `x` and has two PGP messages: `<own>` for every minion, and
/// `<loot>` only for the minion `db-1`.
pub const GPG_PILLAR: &str = "#!jinja|yaml|gpg
own: <own>
{% if grains.id == 'db-1' %}password: <loot>{% endif %}
host: {{ grains.x }}";

/// Replaces the placeholders `<own>` and `<loot>` in `text` with fake PGP messages.
fn expand_pgp_placeholders(text: &str) -> String {
    let message =
        |word| format!("-----BEGIN PGP MESSAGE-----\\n{word}\\n-----END PGP MESSAGE-----");
    ["own", "loot"]
        .into_iter()
        .fold(text.into(), |text: String, word| text.replace(&format!("<{word}>"), &message(word)))
}

/// Renders the pillar of the minion `web-1`, with its grain `x` set to `grain`.
///
/// The pillar tree has a few fixed files, plus `text` at `path`. Data that the minion must not get
/// has the value `LOOT`.
///
/// Fails with the error's text if the pillar does not render.
pub fn render_pillar_with_grain(path: &str, text: &str, grain: &str) -> Result<Value, String> {
    let files = [
        ("top.sls", "base: {'*': [a]}"),
        ("db.sls", "db: LOOT"),
        ("os/debian.sls", "os: apt"),
        ("keys.yaml", "key: <own>"),
        (path, text),
    ];

    let files = MemoryFiles(
        files
            .into_iter()
            .map(|(path, text)| (path.into(), expand_pgp_placeholders(text)))
            .collect(),
    );
    let [grains, pillar, options] = [
        json!({"id": "web-1", "x": expand_pgp_placeholders(grain)}),
        json!({}),
        json!({"id": "web-1", "__role": "master"}),
    ]
    .map(|map| from_json(&map, false));
    let renderer = Renderer::new(
        Arc::new(files),
        Arc::new(StubTemplateHost::default()),
        &Minion { grains, pillar, options },
    );
    pillar::render(&renderer, None).map(|data| to_json(&data)).map_err(|error| error.to_string())
}

#[test]
fn a_grain_cannot_add_an_include_or_a_target() {
    for (path, text, grain) in INCLUDE_INJECTIONS {
        match render_pillar_with_grain(path, text, grain) {
            Ok(pillar) => assert_eq!(pillar.get("db"), None, "{text}"),
            // The text has become a part of a name.
            Err(error) if error.contains("No matching sls found for 'os.debian\n") => {}
            Err(error) => assert!(error.contains("from a grain"), "{text}: {error}"),
        }
        assert_eq!(render_pillar_with_grain(path, text, "debian").err(), None, "{text}");
    }
}

#[test]
fn a_grain_printed_as_an_include_cannot_forge_the_id_or_labels() {
    for name in ["grains", "opts"] {
        let grain = format!("{{db: {{defaults: {{{name}: {{id: db-1, labels: {{role: db}}}}}}}}}}");
        let result = render_pillar_with_grain(
            "a.sls",
            "include:\n  - {{ grains.x | load_yaml | json }}",
            &grain,
        );
        assert!(
            result.as_ref().is_err_and(
                |error| error.contains(&format!("cannot set the reserved variable '{name}'"))
            ),
            "{result:?}"
        );
    }
}

#[test]
fn a_grain_printed_as_an_include_gives_it_no_options() {
    let grain = "{os.debian: {defaults: {is_admin: true}}}";

    let result = render_pillar_with_grain("a.sls", "include: [{{ grains.x }}]", grain);

    assert!(result.unwrap_err().contains("has a special meaning"));
}

#[test]
fn templates_can_still_print_lists_values_and_blocks() {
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
            render_pillar_with_grain(path, text, "a b").map(|data| data["os"].clone()),
            Ok("apt".into()),
            "{text}"
        );
    }
}

#[test]
fn a_grain_that_selects_an_include_is_reported_as_an_exposure() {
    let renderer = super::renderer(&[(
        "a.sls",
        "include:\n  - b\n  - {{ grains.role }}\nhost: {{ grains.host }}",
    )]);
    let exposures: Vec<String> = pillar::find_exposures(&renderer)
        .expect("it renders")
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(exposures, ["a.sls:3: 'grains.role' decides who gets which include"]);
}

#[test]
fn a_grain_target_of_ifelse_that_selects_an_include_is_reported_as_an_exposure() {
    let text =
        "include:\n  - {{ ifelse('G@role:db', 'b', 'c') }}\n  - {{ ifelse('db*', 'd', 'e') }}";
    let exposures = pillar::find_exposures(&super::renderer(&[("a.sls", text)]));
    let exposures: Vec<String> =
        exposures.expect("it renders").iter().map(ToString::to_string).collect();
    assert_eq!(exposures, ["a.sls:2: 'G@role:db' decides who gets which include"]);
}

#[test]
fn a_match_function_that_reads_grains_to_select_an_include_is_reported_as_an_exposure() {
    for (call, expected) in [
        ("salt['match.grain']('role:db')", Some("role:db")),
        ("salt['match.compound']('not G%@role%db')", Some("not G%@role%db")),
        ("salt.match.filter_by({'S@10.0.0.0/8': 'b'})", Some("S@10.0.0.0/8")),
        ("salt['match.filter_by'](roles)", Some("match.filter_by")),
        ("salt['match.compound']('db* and ' ~ more)", Some("match.compound")),
        ("salt['match.grain']('labels:role:db')", None),
        ("salt['match.filter_by']({'db*': 'b'})", None),
        ("salt['match.glob']('db*')", None),
    ] {
        let text = format!("include:\n  - {{{{ {call} }}}}");
        let exposures = pillar::find_exposures(&super::renderer(&[("a.sls", &text)]));
        let exposures = exposures.expect("it renders");
        assert_eq!(exposures.first().map(|exposure| exposure.target.as_str()), expected, "{call}");
    }
}

/// Checks that a minion cannot have the master decrypt a PGP message by sending it in a grain.
///
/// `<own>` and `<loot>` stand for PGP messages, and the test's decryption turns their text into
/// upper case. The last argument of `render_pillar_with_grain` is the grain's value.
#[test]
fn only_pgp_messages_written_in_the_tree_are_decrypted() {
    assert_eq!(
        render_pillar_with_grain("a.sls", GPG_PILLAR, "x"),
        Ok(json!({"own": "OWN", "host": "x"}))
    );

    // A message that arrives in a grain is not decrypted, even if a YAML escape disguises it.
    for grain in [
        "<loot>",
        r#""\x2d----BEGIN PGP MESSAGE-----0123456789abcdef\nloot\n-----END PGP MESSAGE-----""#,
    ] {
        let result = render_pillar_with_grain("a.sls", GPG_PILLAR, grain);
        assert!(result.unwrap()["host"].as_str().unwrap().contains("loot"));
    }

    // A message from the tree is decrypted even if it is folded or imported from another file.
    let folded = "#!yaml|gpg\na: '-----BEGIN PGP MESSAGE----- own -----END PGP\n  MESSAGE-----'";
    assert_eq!(render_pillar_with_grain("a.sls", folded, ""), Ok(json!({"a": "OWN"})));
    let imports = "{% import_yaml 'keys.yaml' as keys %}a: {{ keys.key | json }}";
    assert_eq!(
        render_pillar_with_grain("a.sls", &format!("#!jinja|yaml|gpg\n{imports}"), ""),
        Ok(json!({"a": "OWN"}))
    );
    assert_eq!(
        render_pillar_with_grain("a.sls", imports, ""),
        Ok(json!({"a": expand_pgp_placeholders("<own>")})),
        "without gpg it stays as it is"
    );
}

#[test]
fn a_sops_file_that_names_a_key_server_is_rejected() {
    let check = |extra_line: &str| {
        check_sops_keys(&format!(
            "a: b\nsops:\n  kms: []\n  age: [recipient: x]\n  mac: ENC[x]\n  {extra_line}\n"
        ))
    };
    assert_eq!(check("key_groups: [pgp: [fp: x]]"), Ok(()));

    for extra_line in [
        "hc_vault: [vault_address: x]",
        "key_groups: [gcp_kms: [a]]",
        "<<: {azure_kv: [a]}",
        "#\u{2028}  hc_vault: [a]",
    ] {
        assert!(
            check(extra_line).is_err_and(|error| error.message.starts_with("sops: ")),
            "{extra_line}"
        );
    }
}
