//! Checks that a secret is masked in every encoding that a filter or serializer can write.

use super::{MemoryFiles, StubTemplateHost};
use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use saltern_sls::data::{SERIALIZERS, Value, from_json, map_of, serialize};
use saltern_sls::secrets::{MASK, Secrets};
use saltern_sls::{BASE, Minion, Renderer};
use serde_json::json;
use std::sync::Arc;

/// Generates secrets made of recognisable words. The words are separated by characters that some
/// encoding escapes or uses to break lines.
fn secret() -> impl Strategy<Value = String> {
    let special = r#"[ '"\\%&<>#:;+=/nux0\t\n\x00\x07\x1b\x7f\u{85}\u{a0}éÃ©\u{2028}\u{feff}€😀-]{1,3}|\PC| "#;
    prop::collection::vec(("[A-Z][a-z0-9]{8,12}", special), 2..12).prop_map(|parts| {
        parts.into_iter().flat_map(<[String; 2]>::from).collect::<String>() + "Final9Word"
    })
}

/// Returns a piece of `written` that leaked through masking: the first 8 consecutive letters and
/// digits that still occur in `masked`. Pieces that also occur in the non-secret text `public` do
/// not count.
fn surviving_run(written: &str, masked: &str, public: &str) -> Option<String> {
    let characters: Vec<char> = written.chars().collect();
    let runs = characters.windows(8).filter(|run| run.iter().all(char::is_ascii_alphanumeric));
    runs.map(String::from_iter).find(|run| masked.contains(run) && !public.contains(run))
}

/// Renders each Jinja expression with `secret` in the variable `s`.
///
/// Returns, for each expression, the rendered text and its masked form, or `None` if rendering
/// fails.
fn render(secret: &str, expressions: &[String]) -> Vec<Option<(String, String)>> {
    let empty = || from_json(&json!({}), /* ordered */ false);
    let minion = Minion { grains: empty(), pillar: empty(), options: empty() };
    let compiled = Arc::new(saltern_sls::TemplateCache::new(Arc::new(MemoryFiles([].into()))));

    let render_one = |expression: &String| {
        // Each expression gets its own host. A shared host would remember the values that earlier
        // expressions derived from the secret, and mask those too.
        let host = Arc::new(StubTemplateHost::default());
        host.0.set_named([("s".into(), secret.into())].into());
        let renderer = Renderer::with_cache(
            compiled.clone(),
            Arc::new(MemoryFiles([].into())),
            host.clone(),
            &minion,
        );

        let text = renderer
            .render_text(
                BASE,
                &format!("{{{{ {expression} }}}}"),
                &map_of([("s", Value::from(secret))]),
            )
            .ok()?;
        let masked = host.0.mask(&text);
        Some((text, masked))
    };

    expressions.iter().map(render_one).collect()
}

/// Returns the names of all Jinja filters, parsed from the output of the engine's `__debug()`.
pub fn filters() -> Vec<String> {
    let debug_output = super::renderer(&[])
        .render_text(BASE, "{{ __debug() }}", &Value::UNDEFINED)
        .expect("it renders");
    let (_, rest) = debug_output.rsplit_once("filters: [").expect("a list of filters");
    let (list, _) = rest.split_once(']').expect("its end");
    list.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns `text` in every encoding that needs no template: as each serializer writes it with each
/// set of options, and as Python and Rust print it.
fn serializations(text: &str) -> Vec<String> {
    let data = from_json(&json!({"key": text}), false);
    let options = [
        json!({}),
        json!({"allow_unicode": true}),
        json!({"default_flow_style": false, "width": 20}),
        json!({"ensure_ascii": true}),
    ];

    let mut written = vec![saltern_sls::data::python_str(&data), format!("{text:?}")];
    for serializer in SERIALIZERS {
        let options = options.iter().filter_map(|options| options.as_object());
        written.extend(options.filter_map(|options| serialize(serializer, &data, options).ok()));
    }
    written
}

/// Returns a `Secrets` that masks `secret`.
fn masker_for(secret: &str) -> Secrets {
    let secrets = Secrets::default();
    secrets.hide([secret.to_owned()]);
    secrets
}

/// Prefixes each line of `text` with `+`, as a diff shows added lines.
fn as_added_lines(text: &str) -> String {
    text.split_inclusive('\n').map(|line| format!("+{line}")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 8,
        max_shrink_iters: 8,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_filter_shows_a_secret(secret in secret()) {
        let filters = filters();
        prop_assert!(
            filters.iter().any(|name| name == "yaml_squote") && filters.len() > 100,
            "{filters:?}"
        );
        let subjects = ["s", "[s]", "{'key': s}", "('a' ~ s)"];
        let expressions: Vec<String> = filters
            .iter()
            .flat_map(|name| subjects.map(|subject| format!("{subject} | {name}")))
            .collect();

        // Text that a filter also writes for a different secret is not a leak of this secret.
        let baselines = render("another one", &expressions);
        let outputs = render(&secret, &expressions);
        let mut leaks = Vec::new();
        for ((expression, output), baseline) in expressions.iter().zip(outputs).zip(baselines) {
            let Some((written, masked)) = output else { continue };
            let public = baseline.unwrap_or_default().0;
            if surviving_run(&written, &masked, &public).is_some() {
                leaks.push(format!("{expression}: {masked}"));
            }
        }
        prop_assert!(leaks.is_empty(), "{leaks:#?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_serializer_shows_a_secret_even_within_another_or_in_a_diff(secret in secret()) {
        let secrets = masker_for(&secret);
        for once in serializations(&secret) {
            for written in serializations(&once).into_iter().chain([as_added_lines(&once), once]) {
                let masked = secrets.mask(&written);
                prop_assert_eq!(surviving_run(&secret, &masked, ""), None, "{}", masked);
            }
        }
    }

    #[test]
    fn base64_and_hex_are_masked_at_any_alignment(
        secret in secret(),
        before in "[a-z:]{0,3}",
        after in "[a-z@]{0,3}",
    ) {
        let secrets = masker_for(&secret);
        let plain = format!("{before}{secret}{after}");
        let base64 = BASE64_STANDARD.encode(&plain);
        let lines: Vec<_> = base64.as_bytes().chunks(20).map(String::from_utf8_lossy).collect();
        let wrapped = lines.join("\n");
        let in_json = json!(wrapped).to_string();

        for written in [
            base64.clone(),
            as_added_lines(&wrapped),
            wrapped,
            in_json,
            hex::encode(&plain),
            hex::encode_upper(&plain),
        ] {
            let masked = secrets.mask(&format!("key = {written};"));
            // The unmasked remainder only encodes the text around the secret.
            prop_assert!(
                masked.starts_with("key = ") && masked.replace(MASK, "").len() <= 24,
                "{masked}"
            );
        }
    }
}

#[test]
fn only_the_secret_is_masked_in_each_kind_of_escape() {
    let secrets = masker_for("Tr0ub4dor&3 é-c1f0");
    for written in [
        r"Tr0ub4dor&3 \xE9-c1f0",
        r"Tr0ub4dor\u00263 \u00e9-c1f0",
        r"Tr0ub4dor&3 \xc3\xa9-c1f0",
        r"Tr0ub4dor&3\040é-c1f0",
        r"Tr0ub4dor\&3\ é\-c1f0",
        "Tr0ub4dor%263+%C3%A9-c1f0",
        "Tr0ub4dor&amp;3 &#233;-c1f0",
        "Tr0ub4dor&3\\\n+  \\ \\xE9-c1f0",
    ] {
        assert_eq!(
            secrets.mask(&format!(r"\xE9 a=<{written}> %41")),
            r"\xE9 a=<(secret)> %41",
            "{written}"
        );
    }
}

/// Memory use matters because masters mask the secrets in entire pillars, and a pillar's author can
/// put megabytes of escape sequences into one.
#[test]
fn masking_a_text_of_escapes_takes_little_more_memory_than_the_text() {
    let secrets = masker_for("Walrus3Nickel");
    let text = r"\".repeat(1 << 18);

    let allocated =
        allocation_counter::measure(|| assert_eq!(secrets.mask(&text).len(), text.len()));

    assert!(allocated.bytes_max < 6 * text.len() as u64, "{allocated:?}");
}

#[test]
fn a_secret_is_masked_after_an_encoding_has_dropped_or_replaced_characters() {
    let secrets = masker_for("Walrus3é€Nickel");

    for written in ["Walrus3Nickel", "Walrus3??Nickel", "Walrus3éNickel", "Walrus3é?Nickel"] {
        assert_eq!(secrets.mask(&format!("password: {written}")), "password: (secret)");
    }
}

#[test]
fn a_secret_without_long_words_is_masked_when_its_quotes_are_escaped() {
    let secrets = masker_for("a-b-c-d-e'f");
    assert_eq!(secrets.mask(r#"'a-b-c-d-e''f' 'a-b-c-d-e'"'"'f'"#), "'(secret)' '(secret)'");
}

#[test]
fn one_line_of_a_folded_secret_is_masked() {
    let secret = "Walrus3Nickel Falcon8Garnet ".repeat(3) + "Heron5Basalt Otter2Cobalt";
    let host = Arc::new(StubTemplateHost::default());
    host.0.hide([secret.clone()]);
    let [grains, pillar, options] = [(); 3].map(|()| from_json(&json!({"key": secret}), false));
    let renderer = Renderer::new(
        Arc::new(MemoryFiles([].into())),
        host.clone(),
        &Minion { grains, pillar, options },
    );

    let folded = renderer
        .render_text(BASE, "{{ pillar | yaml(False) }}", &Value::UNDEFINED)
        .expect("it renders");

    // A diff may show the last line without the line before it, so that line must be masked on its
    // own.
    let (_, last_line) = folded.rsplit_once('\n').expect("it is folded");
    assert_eq!(host.0.mask(last_line).trim(), MASK);
}
