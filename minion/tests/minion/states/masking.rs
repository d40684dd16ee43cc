//! Tests that a secret is masked in the result of every state that writes text into a file.

use super::command::StateSandbox;
use proptest::prelude::*;
use saltern_minion::modules::all_states;
use saltern_sls::data::SERIALIZERS;
use saltern_sls::secrets::Secrets;
use saltern_wire::Value;
use serde_json::json;

/// The names of the parameters through which states receive text to write into a file.
const TEXT_PARAMETERS: [&str; 7] =
    ["contents", "content", "text", "repl", "dataset", "key_values", "sections"];

/// Returns argument sets that make the state `function` write `secret` into an existing file, one
/// set for each way of writing.
fn arguments_that_write(function: &str, secret: &str) -> Vec<Value> {
    match function {
        "file.managed" => {
            vec![json!({"contents": secret}), json!({"contents": secret, "encoding": "utf-8"})]
        }
        "file.append" | "file.prepend" => vec![json!({"text": secret, "template": null})],
        "file.blockreplace" => vec![json!({"content": secret, "append_if_not_found": true})],
        "file.line" => vec![json!({"content": secret, "mode": "insert", "location": "end"})],
        "file.replace" => {
            vec![json!({"pattern": "old", "repl": secret, "backslash_literal": true})]
        }
        "file.keyvalue" => vec![json!({"key_values": {"key": secret}})],
        "ini.options_present" => vec![json!({"sections": {"main": {"key": secret}}})],
        "file.serialize" => {
            let dataset = json!({"password": secret});
            let plain = SERIALIZERS.map(|name| json!({"dataset": dataset, "serializer": name}));
            let encoded = SERIALIZERS
                .map(|name| json!({"dataset": dataset, "serializer": name, "encoding": "utf-8"}));
            [plain, encoded].concat()
        }
        // These write no value into a file.
        "file.accumulated"
        | "test.show_notification"
        | "ini.options_absent"
        | "ini.sections_absent"
        | "ini.sections_present" => Vec::new(),
        other => panic!("{other} takes text: add the arguments with which it writes a secret"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 6,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_state_shows_a_secret(
        parts in prop::collection::vec(
            ("[A-Z][a-z0-9]{8,12}", r#"[ '"\\%&<#:=\t\x1b\u{a0}é€😀-]{1,3}"#),
            2..12,
        ),
    ) {
        // The secret alternates words with characters that serializers escape.
        let secret =
            parts.iter().map(|(word, special)| format!("{word}{special}")).collect::<String>()
                + "Final9Word";

        // Build an SLS in which every state that takes text writes the secret to its own file.
        let sandbox = StateSandbox::new(&[]);
        let mut states = serde_json::Map::new();
        let takes_text = |state: &&saltern_minion::modules::StateFunction| {
            state.parameters.iter().any(|parameter| TEXT_PARAMETERS.contains(&parameter.name))
        };
        for state in all_states().filter(takes_text) {
            for arguments in arguments_that_write(state.name, &secret) {
                let file = format!("out/{}", states.len());
                sandbox.write(&file, "[main]\nkey=old\n");
                let arguments: Value = arguments
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, value)| json!({name: value}))
                    .collect();
                states.insert(format!("TMP/{file}"), json!({state.name: arguments}));
            }
        }
        sandbox.write("salt/a.sls", &format!("#!json\n{}", Value::from(states)));

        // After masking, no word of the secret may remain, in a dry run or in a real run.
        let secrets = Secrets::default();
        secrets.hide([secret.clone()]);
        for line in ["state.apply a test=True", "state.apply a"] {
            let mut run = sandbox.call(line);
            prop_assert!(
                run.to_string().contains("Final9Word"),
                "the run shows nothing to mask: {run}"
            );

            secrets.mask_json(&mut run);
            let results = run.as_object().into_iter().flat_map(|run| run.values());
            for result in results.map(Value::to_string) {
                prop_assert!(parts.iter().all(|(word, _)| !result.contains(word)), "{result}");
            }
        }
    }
}
