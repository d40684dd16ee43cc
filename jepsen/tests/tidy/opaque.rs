//! Checks that the state machine decodes no free-form value (ADR 109).

use super::source::{File, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The state machine, and the rows through which it reads and writes.
const STATE_MACHINE: [&str; 2] = ["store/src/machine/", "store/src/table/"];

/// The text by which code decodes a value that a minion, a webhook or a caller chose.
const DECODING: [&str; 7] = [
    "decode_opaque",
    "summarize_returns",
    "summarize_parts",
    "Unexpanded",
    "from_body",
    "serde_json::from_",
    "Decoder::",
];

/// Returns a complaint for each line of the state machine that decodes a free-form value.
fn decodings(files: &[File]) -> Vec<String> {
    let is_checked = |file: &&File| STATE_MACHINE.iter().any(|dir| file.path.starts_with(dir));
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()).filter(is_checked) {
        // Only the rows may use the codec, which would also decode the bytes of a return.
        let codec = file.path.starts_with(STATE_MACHINE[0]).then_some("saltern_wire::decode");
        let code = strip_comments_and_literals(&file.text);
        for (number, line) in (1..).zip(code.lines()) {
            if let Some(text) = DECODING.into_iter().chain(codec).find(|text| line.contains(text)) {
                complaints.push(format!(
                    "{}:{number}: `{text}` decodes a free-form value; let the proposing master put \
                     what is needed into the command",
                    file.path
                ));
            }
        }
    }
    complaints
}

#[test]
fn the_state_machine_decodes_no_free_form_value() {
    assert_clean(decodings(&repository()));

    let code = "//! x\nlet value = data.decode_opaque_or_note();\n";
    let machine = File::fake("store/src/machine/event.rs", code);
    assert_one_complaint(&decodings(&[machine]), &["machine/event.rs:2", "decode_opaque"]);
    assert_clean(decodings(&[File::fake("store/src/view/events.rs", code)]));
}
