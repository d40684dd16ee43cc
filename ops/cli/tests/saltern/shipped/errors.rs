//! Checks that every error message in the programs is triggered by some test, or is listed in
//! `unprovoked.txt` with a reason.
//!
//! The check works on the source text. A message is a string literal that follows one of the
//! `MESSAGE_PREFIXES`. It counts as tested if a string in some test contains a part of it, or is
//! contained in a part of it, since that is how tests look for messages. Tests of library crates
//! often match on the error's type instead, so mentioning its `Enum::Variant` or struct name counts
//! too.

use super::root;
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The minimum length in bytes of a text fragment that is taken to identify a message.
const FRAGMENT_BYTES_MIN: usize = 8;

/// The directories that are searched for messages: all installed programs and their libraries.
const SOURCE_DIRS: &[&str] = &[
    "ops/cli/src",
    "ops/client/src",
    "ops/salt-cli/src",
    "ops/drill/src",
    "ops/lab/src",
    "ops/lab/bench/src",
    "ops/ssh/src",
    "ops/swarm/src",
    "cluster/src",
    "cluster/api/src",
    "cluster/automation/src",
    "cluster/config/src",
    "cluster/consensus/src",
    "cluster/delivery/src",
    "cluster/fileserver/src",
    "cluster/pillar/src",
    "cluster/sources/src",
    "cluster/members/src",
    "cluster/node/src",
    "minion/src",
    "minion/host/src",
    "minion/modules/src",
    "store/src",
    "store/repository/src",
    "minion/sls/src",
    "minion/bridge/src",
    "minion/states/src",
    "pubsub/src",
    "pubsub/config-loader/src",
    "pubsub/salt-config/src",
    "pubsub/tunnel/src",
    "pubsub/wire/src",
];

/// The directories that hold tests, in addition to the test modules in the source directories.
const TEST_DIRS: [&str; 10] = [
    "ops/cli/tests/saltern",
    "cluster/tests",
    "minion/tests",
    "minion/modules/tests",
    "store/tests",
    "store/repository/tests",
    "minion/sls/tests",
    "pubsub/tests",
    "pubsub/wire/tests",
    "jepsen/tests",
];

/// The pieces of code that directly precede an error message's string literal.
const MESSAGE_PREFIXES: &[&str] = &[
    ERROR_ATTRIBUTE,
    "CliError::Usage(",
    "let message =",
    "let cause =",
    "let reason =",
    "screen.error(",
    "HttpError::new(",
    "CallError::Invalid(",
    "ApiError::new(",
    "FunctionError::Failed(",
    "ArgumentError(",
    "MasterCliError::Core(",
    "MinionCliError::config(",
    "invalid(",
    "usage_error(",
    "command_error(",
    "snapshot_error(",
    "malformed(",
    "denied(",
    "refuse(",
    "contradiction(",
];

/// The attribute that precedes the message of a `thiserror` struct or variant.
const ERROR_ATTRIBUTE: &str = "#[error(";

/// The attribute that precedes a file's test module.
const TEST_ATTRIBUTE: &str = "#[cfg(test)]";

/// The messages that no test triggers. Each line holds a part of a message, a tab, and the reason.
const UNPROVOKED: &str = include_str!("unprovoked.txt");

/// Returns a pattern that matches exactly `text`. It searches a long text much faster than the
/// methods of `str`, which are not optimised in tests.
fn literal_pattern(text: &str) -> Regex {
    Regex::new(&regex::escape(text)).expect("a literal")
}

/// Appends the paths of all files in `dir` and its subdirectories to `paths`.
fn collect_files(dir: &Path, paths: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_files(&path, paths);
        } else {
            paths.push(path);
        }
    }
}

/// Appends the paths of all Rust files in `dir` and its subdirectories to `paths`.
fn collect_rust_files(dir: &Path, paths: &mut Vec<PathBuf>) {
    let mut all = Vec::new();
    collect_files(dir, &mut all);
    paths.extend(
        all.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs")),
    );
}

/// Reads a Rust file and returns its product code and its test code, in that order. Either may be
/// empty.
fn split_code_and_tests(path: &Path) -> (String, String) {
    let text = std::fs::read_to_string(path).expect("a source");
    let in_tests = path.components().any(|part| part.as_os_str() == "tests");
    if in_tests || path.file_name().is_some_and(|name| name.to_string_lossy().ends_with("tests.rs"))
    {
        return (String::new(), text);
    }

    let begins_test_module =
        |at: &usize| text[at + TEST_ATTRIBUTE.len()..].trim_start().starts_with("mod tests {");
    match text.match_indices(TEST_ATTRIBUTE).map(|(at, _)| at).find(begins_test_module) {
        Some(at) => (text[..at].to_owned(), text[at..].to_owned()),
        None => (text, String::new()),
    }
}

/// Parses the string literal at the start of `code`, or returns `None` if there is none.
///
/// The literal may be preceded by whitespace, `&`, `(`, an `ApiErrorCode` argument and `format!(`.
/// Line continuations and `\n` are resolved, and any other escape yields the character after the
/// backslash.
fn parse_literal(code: &str) -> Option<String> {
    let code = code.trim_start().trim_start_matches(['&', '(']).trim_start();
    let code = match code.strip_prefix("ApiErrorCode::") {
        Some(rest) => rest.split_once(',')?.1.trim_start().trim_start_matches('&'),
        None => code,
    };

    let code = code.strip_prefix("format!(").unwrap_or(code).trim_start();
    let mut chars = code.strip_prefix('"')?.chars();
    let mut text = String::new();
    loop {
        match chars.next()? {
            '"' => return Some(text),
            '\\' => match chars.next()? {
                '\n' => {
                    let rest = chars.as_str().trim_start();
                    chars = rest.chars();
                }
                'n' => text.push('\n'),
                other => text.push(other),
            },
            c => text.push(c),
        }
    }
}

/// Splits a message at its `{…}` placeholders. Returns the fixed fragments that are long enough to
/// identify the message, without surrounding whitespace and punctuation.
fn fixed_fragments(message: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut depth = 0;
    for c in message.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => {
                depth -= 1;
                parts.push(String::new());
            }
            c if depth == 0 => parts.last_mut().expect("one").push(c),
            _ => {}
        }
    }

    let is_separator = |c: char| c.is_whitespace() || ",;:.".contains(c);
    parts
        .iter()
        .map(|part| part.trim_matches(is_separator).to_owned())
        .filter(|part| part.len() >= FRAGMENT_BYTES_MIN)
        .collect()
}

/// Returns all string literals in `code` that are long enough to identify a message.
fn literals(code: &str) -> BTreeSet<String> {
    code.match_indices('"')
        .filter_map(|(at, _)| parse_literal(&code[at..]))
        .filter(|text| text.len() >= FRAGMENT_BYTES_MIN)
        .collect()
}

/// Returns the name of the error whose `#[error(…)]` attribute begins at byte `at` of `code`. The
/// name is `Enum::Variant` or a struct's name.
fn error_name(code: &str, at: usize) -> Option<String> {
    let first_word = |text: &str| {
        text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
    };
    let after_attribute = code[at..].split_once(")]\n")?.1;
    let line = after_attribute.lines().map(str::trim).find(|line| !line.starts_with(['/', '#']))?;
    let line = line
        .trim_start_matches("pub(crate) ")
        .trim_start_matches("pub(super) ")
        .trim_start_matches("pub ");
    match line.strip_prefix("struct ") {
        Some(name) => Some(first_word(name)),
        None => Some(format!(
            "{}::{}",
            first_word(code[..at].rsplit_once("enum ")?.1),
            first_word(line)
        )),
    }
}

/// Returns the error messages in `code` that have more than one word. A `thiserror` message comes
/// with the name of its struct or variant.
fn messages(code: &str) -> Vec<(String, Option<String>)> {
    let prefix_matches = MESSAGE_PREFIXES.iter().flat_map(|prefix| code.match_indices(prefix));
    prefix_matches
        .filter_map(|(at, prefix)| {
            let message = parse_literal(&code[at + prefix.len()..])?;
            let name = if prefix == ERROR_ATTRIBUTE { error_name(code, at) } else { None };
            (message.split_whitespace().count() > 1).then_some((message, name))
        })
        .collect()
}

/// The text of all tests, in which the check searches for error messages. It includes test scripts,
/// such as the state machine's, whose lines hold expected responses.
struct TestCorpus {
    /// The Rust source of all tests.
    code: String,
    /// The tests' string literals and the scripts' lines.
    texts: BTreeSet<String>,
    /// All of `texts` joined into one string, for fast substring searches.
    joined_texts: String,
}

impl TestCorpus {
    /// Builds the corpus from the tests' Rust source and the script files in the repository.
    fn new(code: String) -> Self {
        let mut texts = literals(&code);
        let mut scripts = Vec::new();
        collect_files(&root().join("store/tests/scripts"), &mut scripts);
        collect_files(&root().join("jepsen/tests/real/files/sources"), &mut scripts);

        for script in scripts {
            let text = std::fs::read_to_string(script).expect("a script");
            texts.extend(
                text.lines()
                    .map(str::trim)
                    .filter(|line| line.len() >= FRAGMENT_BYTES_MIN)
                    .map(str::to_owned),
            );
        }

        let all = texts.iter().map(String::as_str).collect::<Vec<_>>().join("\n\n");
        Self { code, texts, joined_texts: all }
    }

    /// Returns whether an error message counts as tested: some test mentions `name` (the error's
    /// type or variant), or matches one of `fragments` (the message's text between placeholders). A
    /// message without fragments cannot be identified and counts as tested.
    fn covers(&self, fragments: &[String], name: Option<&str>) -> bool {
        let is_named = |name: &str| {
            literal_pattern(name)
                .find_iter(&self.code)
                .any(|found| !self.code[found.end()..].starts_with(char::is_alphanumeric))
        };
        fragments.is_empty()
            || fragments
                .iter()
                .any(|fragment| literal_pattern(fragment).is_match(&self.joined_texts))
            || name.is_some_and(is_named)
            || fragments
                .iter()
                .any(|fragment| self.texts.iter().any(|text| fragment.contains(text.as_str())))
    }
}

/// Searches the sources for error messages, and checks that some test mentions each of them. A
/// message that no test can trigger must be listed in `unprovoked.txt`.
#[test]
fn every_error_message_is_tested_or_listed() {
    // Collect all messages, and the test modules that are in the same files.
    let mut files = Vec::new();
    let mut tests = String::new();
    let mut all_messages = BTreeMap::new();
    for dir in SOURCE_DIRS {
        collect_rust_files(&root().join(dir), &mut files);
    }
    for file in &files {
        let (code, test) = split_code_and_tests(file);
        tests += &test;
        all_messages.extend(messages(&code));
    }

    // Add the integration tests.
    let mut test_files = Vec::new();
    for dir in TEST_DIRS {
        collect_rust_files(&root().join(dir), &mut test_files);
    }

    // The `tidy` checks run none of the programs, so their strings do not count.
    test_files.retain(|file| !file.to_string_lossy().contains("jepsen/tests/tidy"));
    for file in test_files.iter().filter(|file| !file.ends_with("shipped/errors.rs")) {
        tests += &std::fs::read_to_string(file).expect("a source");
    }

    let corpus = TestCorpus::new(tests);

    // Each line of that file has a part of a message, a tab, and the reason.
    let listed: Vec<(&str, &str)> = UNPROVOKED
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('\t'))
        .collect();

    // A fragment that several messages share does not show which of them a test triggered. Use only
    // a message's unique fragments, if it has any.
    let is_unique = |part: &String| {
        let pattern = literal_pattern(part);
        all_messages.keys().filter(|message| pattern.is_match(message)).count() == 1
    };
    let identifying_fragments = |message: &str| {
        let parts = fixed_fragments(message);
        if parts.iter().any(is_unique) {
            parts.into_iter().filter(is_unique).collect()
        } else {
            parts
        }
    };

    let is_listed = |message: &str| listed.iter().any(|(part, _)| message.contains(part));
    let missing: Vec<&String> = all_messages
        .iter()
        .filter(|(message, name)| {
            !is_listed(message) && !corpus.covers(&identifying_fragments(message), name.as_deref())
        })
        .map(|(message, _)| message)
        .collect();
    assert!(all_messages.len() > 600, "only {} messages were found", all_messages.len());
    assert!(
        missing.is_empty(),
        "no test provokes these, and unprovoked.txt does not say why: {missing:#?}"
    );

    // Every entry of `unprovoked.txt` must still match a message and give a reason.
    for (part, reason) in listed {
        assert!(
            all_messages.keys().any(|message| message.contains(part)),
            "unprovoked.txt: no message has {part:?}"
        );
        assert!(reason.len() > 10, "unprovoked.txt: {part:?} has no reason");
    }
}

#[test]
fn messages_are_found_in_code() {
    let code =
        "#[error(\"a {0} is\n    wrong\")] CliError::Usage(format!(\"two \\\n      lines\"))";
    assert_eq!(parse_literal(&code["#[error(".len()..]).as_deref(), Some("a {0} is\n    wrong"));

    let at = code.find("Usage(").expect("there") + "Usage(".len();
    assert_eq!(parse_literal(&code[at..]).as_deref(), Some("two lines"));
    assert_eq!(fixed_fragments("the {name} of {} things are wrong"), ["things are wrong"]);

    let code = "pub enum Wrong {\n    /// Why.\n    #[error(\"it is wrong\")]\n    Here { at: \
                u8 },\n\
                }\n\
                #[error(\"so is this\")]\n\
                pub struct There;\n\
                HttpError::new(ApiErrorCode::Invalid, format!(\"and {that}\"))";
    let extracted: Vec<(String, Option<String>)> = messages(code);
    let expect =
        [("it is wrong", Some("Wrong::Here")), ("so is this", Some("There")), ("and {that}", None)];
    assert_eq!(
        extracted,
        expect.map(|(message, name)| (message.to_owned(), name.map(str::to_owned)))
    );
}
