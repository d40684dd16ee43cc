//! Checks that values which templates derive from a secret are masked, and that the text around
//! them is not.

use super::{MemoryFiles, StubTemplateHost};
use proptest::prelude::*;
use saltern_sls::data::{Value, from_json, load, pack, to_json, unpack, unpack_to_json};
use saltern_sls::secrets::{MASK, Secrets};
use saltern_sls::{BASE, Minion, Renderer, pillar};
use saltern_wire::MinionId;
use saltern_wire::target::{Budget, Target, TargetKind};
use serde_json::json;
use std::sync::Arc;

/// Renders `{{ expression }}` with `secret` in the variable `s`, and returns the masked output.
fn render_masked(secret: &str, expression: &str) -> String {
    let host = Arc::new(StubTemplateHost::default());
    host.0.set_named([("s".into(), secret.into())].into());
    let [grains, pillar, options] =
        [(); 3].map(|()| from_json(&json!({"user": "postgres"}), false));
    let renderer = Renderer::new(
        Arc::new(MemoryFiles([].into())),
        host.clone(),
        &Minion { grains, pillar, options },
    );
    let text = renderer.render_text(
        BASE,
        &format!("{{% set s = secret('s') %}}{{{{ {expression} }}}}"),
        &Value::UNDEFINED,
    );
    host.0.mask(&text.unwrap_or_else(|error| panic!("{expression}: {error}")))
}

#[test]
fn values_derived_from_a_secret_are_masked() {
    let expressions = "s s|upper s|lower s|title s|capitalize s|reverse s|md5 s|sha256 s|uuid \
                s|base64_encode s|urlencode s|e s|quote s|json s|tojson s|yaml s|yaml_squote \
                s|yaml_dquote s|yaml_encode s|pprint s|regex_escape s|replace('Z','Y') \
                s|truncate(12,true) s|regex_replace('7','') s|wordwrap(5) s|striptags \
                s|to_snake_case s[2:] s[::-1] (s|md5)[:9] s.upper() s.split('<')[0] \
                s.encode()|base64_encode '%.9s'%s '{:.9}'.format(s) 'text'|hmac_compute(s) \
                ('a'~s)|base64_encode|reverse [s] [s]|map('upper')|join {'a':s}|urlencode \
                {'a':s}|json|sha1 salt.hashutil.sha256_digest(s)";

    for expression in expressions.split(' ') {
        let masked = render_masked("Zebra7Quartz<b>\"'\\ ünd Marmot9", expression);
        assert!(
            masked.contains(MASK) && !masked.replace(MASK, "").contains(char::is_alphanumeric),
            "{expression}: {masked}"
        );
    }

    assert_eq!(
        render_masked("Zebra7Quartz #9", "'Zebra7Quartz'"),
        MASK,
        "YAML cuts the secret at `#`"
    );
    assert_eq!(render_masked(r#"{"key": "Zebra7Quartz"}"#, "(s | load_json).key"), MASK);
}

#[test]
fn text_next_to_a_secret_stays_readable() {
    for (expression, expected) in [
        (
            "{'user': 'postgres', 'password': s} | json",
            r#"{"password": "(secret)", "user": "postgres"}"#,
        ),
        ("('postgres:' ~ s).split(':')[0]", "postgres"),
        ("salt['pillar.get']('user', s)", "postgres"),
        ("('listen here\n' ~ s) | indent(1)", "listen here\n (secret)"),
        ("'Zebra7Quart'", "Zebra7Quart"),
        ("[1, 2, 3][1:][:-1] + ['abc'[[0][0] + 1:].upper()]", "[2, 'BC']"),
    ] {
        assert_eq!(render_masked("Zebra7Quartz", expression), expected);
    }
}

#[test]
fn keys_numbers_and_folded_lines_are_masked_and_no_entry_is_lost() {
    let secrets = Secrets::default();
    secrets.hide(["12345678", "correct horse battery"].map(String::from));
    let mut value =
        json!({"12345678": 12_345_678, "correct horse battery": "+a: correct horse\n+  battery\n"});
    secrets.mask_json(&mut value);
    assert_eq!(value, json!({"(secret)": "(secret)", "(secret 2)": "+a: (secret)\n"}));
}

/// Matches targets against a pillar in which the secret value "production" is masked. A result of
/// `None` means that the answer depends on the masked value.
#[test]
fn a_target_is_undecided_where_a_mask_hides_the_answer() {
    let secrets = Secrets::default();
    secrets.set_named([("s".into(), r#"{"env": "production"}"#.into())].into());
    let mut pillar = json!({
        "env": "production",
        "tags": ["production", "eu"],
        "by": {"production": 1},
        "role": "db",
    });
    secrets.mask_json(&mut pillar);

    for (expression, expected) in [
        ("not I@env:production", None),
        ("J@env:.secret", None),
        ("I@tags:us", None),
        ("I@by:production:1", None),
        ("I@env:* and I@tags:eu and not I@by:test:1", Some(true)),
        ("I@env:production and I@role:web", Some(false)),
    ] {
        let matcher = Target::new(TargetKind::Compound, expression)
            .job_matcher(&Default::default(), &mut Budget::full())
            .expect(expression);
        let id = MinionId::new("db-1").expect("an id");
        assert_eq!(
            matcher.matches_with_pillar(
                &id,
                &Default::default(),
                pillar.as_object(),
                &mut Budget::full()
            ),
            Ok(expected),
            "{expression}"
        );
    }
}

proptest! {
    #[test]
    fn a_secret_is_masked_in_any_surrounding_text(
        secret in "[aä'\\\\-]{8,12}",
        before in "[aä' \n-]{0,9}",
        after in "[aä' \n-]{0,9}",
    ) {
        let secrets = Secrets::default();
        secrets.hide([secret.clone()]);
        let text = [&before, &secret, &after, &secret].map(String::as_str).concat();
        prop_assert!(!secrets.mask(&text).contains(&secret));
    }
}

#[test]
fn a_packed_pillar_keeps_bytes_and_the_types_of_keys() {
    let data = load(
        "{80: a, '80': b, '\"': c, true: [1.5, null], bytes: aGk=, raw: !!binary /w==}",
        false,
    )
    .expect("YAML");
    assert_eq!(unpack(&pack(&data)), data);
    assert_eq!(unpack_to_json(pack(&data)), to_json(&data));
}

#[test]
fn grains_in_the_top_file_are_reported_as_exposures_except_the_id_and_labels() {
    let top = "base:\n  'G@labels:a:b or G@id:x': [a]\n  'os:x': [match: grain, \
               b]\n  'web* and S@10.0.0.0/8': [c]\n\
               # {{ grains.get('id') }}\n\
               # {{ salt['grains.get']('role') }}";
    let exposures =
        pillar::find_exposures(&super::renderer(&[("top.sls", top)])).expect("it renders");
    assert_eq!(
        exposures.iter().map(|exposure| exposure.location.line).collect::<Vec<_>>(),
        [3, 4, 6]
    );
}
