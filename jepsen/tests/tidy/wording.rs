//! Checks that the state machine composes no sentence, which it could then store or hash (ADR 111).

use super::source::{File, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

const STATE_MACHINE: &str = "store/src/machine/";

/// The file with the names that the state machine stores. They are a format.
const NAMES: &str = "store/src/machine/names.rs";

/// The code whose text is never stored: errors, panics and logs, and the contexts of hashes.
const LOCAL_TEXT: [&str; 8] = [
    "StoreError::",
    "corrupt(",
    "bad_row(",
    "assert_ne!(",
    "require_known(",
    "tracing::",
    "derive_key(",
    "#[expect(",
];

/// The code that turns an error into text.
const RENDERINGS: [&str; 5] = [
    "error.to_string()",
    "denied.to_string()",
    "refused.to_string()",
    "reason.to_string()",
    "message.to_string()",
];

/// Returns the byte offset and the content of each string literal in `source`.
fn literals(source: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(next) = source[at..].chars().next() {
        let rest = &source[at..];
        if rest.starts_with("//") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if next == '"' {
            let mut quotes = rest.match_indices('"').map(|(offset, _)| offset).skip(1);
            let end = quotes.find(|end| !rest[..*end].ends_with('\\')).expect("a closing quote");
            found.push((at, &rest[1..end]));
            at += end + 1;
        } else {
            at += next.len_utf8();
        }
    }
    found
}

/// Returns whether `literal` has a word and a space outside of its placeholders.
fn is_phrase(literal: &str) -> bool {
    let after_placeholder = |part: &str| part.rsplit('}').next().unwrap_or_default().to_owned();
    let fixed: String = literal.split('{').map(after_placeholder).collect();
    fixed.contains(' ') && fixed.contains(char::is_alphabetic)
}

/// Returns a complaint for each phrase in the state machine, and each error that it makes text of.
fn sentences(files: &[File]) -> Vec<String> {
    let is_checked = |file: &&File| file.path.starts_with(STATE_MACHINE) && file.path != NAMES;
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()).filter(is_checked) {
        let source = file.text.split("#[cfg(test)]").next().unwrap_or_default();
        let phrases = literals(source).into_iter().filter(|(_, literal)| is_phrase(literal));
        let renderings = RENDERINGS.iter().flat_map(|code| source.match_indices(code));

        for (offset, text) in phrases.chain(renderings) {
            let before = strip_comments_and_literals(&source[..offset]);
            let statement = before.rsplit([';', '}']).next().unwrap_or_default();
            if !LOCAL_TEXT.iter().any(|code| statement.contains(code)) {
                complaints.push(format!(
                    "{}:{}: `{text}` is wording, which replicas must not store; add a variant to \
                     `CommandError`, `Reason` or `AuditTarget`",
                    file.path,
                    before.lines().count()
                ));
            }
        }
    }
    complaints
}

#[test]
fn the_state_machine_composes_no_sentence() {
    assert_clean(sentences(&repository()));

    let check = |code: &str| sentences(&[File::fake("store/src/machine/job.rs", code)]);
    let composed = "//! \"a comment\"\nlet reason = format!(\"job {jid} failed\");\n";
    assert_one_complaint(&check(composed), &["machine/job.rs:2", "job {jid} failed"]);
    assert_one_complaint(&check("Reason::Text(error.to_string())"), &["error.to_string()"]);
    assert_clean(check("let tag = format!(\"salt/job/{jid}\"); format!(\"{name} ({id})\");"));
    assert_clean(check("StoreError::corrupt(format!(\"job {jid}\"), \"it is missing\");"));
}
