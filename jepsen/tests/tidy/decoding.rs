//! Checks that the programs decode JSON, MessagePack and YAML only with `saltern_wire::Decoder`.
//!
//! Clippy's `disallowed-methods` cannot leave out tests, which call these libraries freely.

use super::source::{File, is_identifier_char, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The directory of the decoder.
const DECODER: &str = "pubsub/wire/src/decoder/";

/// The libraries that can decode, each with the other files that may decode with it.
const LIBRARIES: [(&str, &[&str]); 4] = [
    ("serde_json", &[]),
    ("rmp_serde", &[]),
    // This file has the decoder check its input first.
    ("rmpv", &["pubsub/salt-protocol/src/packed.rs"]),
    // These files read what the program's own operator has written.
    (
        "serde_saphyr",
        &[
            "cluster/config/src/keys.rs",
            "minion/src/config/keys.rs",
            "ops/cli/src/cli/automation/mod.rs",
            "ops/drill/src/scenario/mod.rs",
            "minion/salt-config/src/convert/mod.rs",
            "store/model/src/access/call.rs",
        ],
    ),
];

/// The directories of tools that are not shipped.
const TOOLS: [&str; 4] = ["cluster/bench/", "jepsen/", "ops/lab/", "ops/swarm/"];

/// Returns the code of `file` that is part of a shipped program, or `None` if there is none.
pub(super) fn shipped_code(file: &File) -> Option<String> {
    let is_test = |part: &str| {
        let name = part.trim_end_matches(".rs");
        name.ends_with("tests") || matches!(name, "benches" | "fuzz" | "testing")
    };
    let is_tool = TOOLS.iter().any(|dir| file.path.starts_with(dir));
    if !file.is_rust() || is_tool || file.path.split('/').any(is_test) {
        return None;
    }

    let code = strip_comments_and_literals(&file.text);
    code.split("\nmod tests {").next().map(str::to_owned)
}

/// Returns whether `rest`, which follows the name of a library, names a way to decode or hides one.
fn names_decoding(rest: &str) -> bool {
    let Some(path) = rest.strip_prefix("::") else { return rest.starts_with(" as ") };
    let end = if path.starts_with('{') {
        path.find(';')
    } else {
        path.find(|letter| !is_identifier_char(letter))
    };

    let decodes = |name: &str| {
        (name.starts_with("from_") && name != "from_value")
            || name.to_lowercase().contains("deserializer")
            || matches!(name, "de" | "decode")
    };
    let mut names = path[..end.unwrap_or(path.len())].split(|letter| !is_identifier_char(letter));
    path.starts_with('*') || names.any(decodes)
}

/// Returns a complaint for each place where a shipped program decodes without the decoder.
fn bypasses(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| !file.path.starts_with(DECODER)) {
        let Some(code) = shipped_code(file) else { continue };
        let mut complain = |at: usize, what: &str| {
            let line = code[..=at].lines().count();
            complaints.push(format!("{}:{line}: use `Decoder` instead of `{what}`", file.path));
        };

        for (library, allowed) in LIBRARIES {
            for (at, _) in code.match_indices(library) {
                if names_decoding(&code[at + library.len()..]) && !allowed.contains(&&*file.path) {
                    complain(at, library);
                }
            }
        }
        for shortcut in ["parse::<Value>", "parse::<serde_json::Value>", "Value::from_str"] {
            for (at, _) in code.match_indices(shortcut) {
                if !code[..at].ends_with(is_identifier_char) {
                    complain(at, shortcut);
                }
            }
        }
    }
    complaints
}

#[test]
fn programs_decode_only_with_the_decoder() {
    assert_clean(bypasses(&repository()));

    for code in [
        "serde_json::from_slice(body)",
        "use serde_json::{\n    json,\n    from_str,\n};",
        "use serde_json as json;",
        "rmp_serde::Deserializer::new(body)",
        "rmpv::decode::read_value(body)",
        "body.parse::<Value>()",
    ] {
        let file = File::fake("cluster/src/a.rs", &format!("//! x\n{code}\n"));
        assert_one_complaint(&bypasses(&[file]), &["cluster/src/a.rs:2", "Decoder"]);
    }

    let harmless = "serde_json::from_value(value)\nmod tests {\nserde_json::from_str(text)\n}\n";
    assert_clean(bypasses(&[File::fake("cluster/src/a.rs", harmless)]));
}
