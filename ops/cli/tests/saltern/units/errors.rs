//! Every error message of the programs has a test that provokes it, or a line that says why not.
//!
//! A message counts as provoked when a text of some test holds a part of it, or is a part of it:
//! that is how tests look for messages. Below the command line they often look for the error
//! itself: `Enum::Variant`, or the name of a struct. Messages are what stands behind one of
//! [`OPENINGS`].

use super::root;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Shortest part of a message that says which one it is, in bytes.
const PART_MIN: usize = 8;

/// Where messages are: everything that is installed, and what it stands on.
const CODE: &[&str] = &[
    "ops/cli/src",
    "ops/client/src",
    "ops/drill/src",
    "ops/lab/src",
    "ops/lab/bench/src",
    "ops/swarm/src",
    "cluster/src",
    "cluster/api/src",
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
    "pubsub/wire/src",
];

/// Where tests are, beside those within the code.
const TESTS: [&str; 10] = [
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

/// What stands before a message.
const OPENINGS: [&str; 21] = [
    ERROR,
    "CliError::Usage(",
    "let message =",
    "let cause =",
    "screen.error(",
    "HttpError::new(",
    "CallError::Invalid(",
    "ApiError::new(",
    "FunctionError::Failed(",
    "CommandError::Invalid(",
    "CommandError::Conflict(",
    "CommandError::Limit(",
    "CommandError::NotFound(",
    "CommandError::Denied(",
    "ArgumentError(",
    "MasterCliError::Core(",
    "MinionCliError::config(",
    "invalid(",
    "denied(",
    "refuse(",
    "contradiction(",
];

/// What stands before the message of an error that has a name.
const ERROR: &str = "#[error(";

/// What stands before the tests of a file.
const TEST: &str = "#[cfg(test)]";

const UNPROVOKED: &str = include_str!("unprovoked.txt");

/// Every file in a directory and below it.
fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            files(&path, found);
        } else {
            found.push(path);
        }
    }
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    let mut all = Vec::new();
    files(dir, &mut all);
    found.extend(all.into_iter().filter(|path| path.extension().is_some_and(|end| end == "rs")));
}

/// The code of a file, and its tests.
fn halves(path: &Path) -> (String, String) {
    let text = std::fs::read_to_string(path).expect("a source");
    let in_tests = path.components().any(|part| part.as_os_str() == "tests");
    if in_tests || path.file_name().is_some_and(|name| name.to_string_lossy().ends_with("tests.rs"))
    {
        return (String::new(), text);
    }

    let begins = |at: &usize| text[at + TEST.len()..].trim_start().starts_with("mod tests {");
    match text.match_indices(TEST).map(|(at, _)| at).find(begins) {
        Some(at) => (text[..at].to_owned(), text[at..].to_owned()),
        None => (text, String::new()),
    }
}

/// The text literal at the beginning of `code`, behind at most the code of a failure, `format!(`
/// and blanks; escapes are left but for quotes and ends of lines.
fn literal(code: &str) -> Option<String> {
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

/// Parts of a message between what is filled in.
fn parts(message: &str) -> Vec<String> {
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

    let between = |c: char| c.is_whitespace() || ",;:.".contains(c);
    parts
        .iter()
        .map(|part| part.trim_matches(between).to_owned())
        .filter(|part| part.len() >= PART_MIN)
        .collect()
}

/// Every text literal of some code.
fn literals(code: &str) -> BTreeSet<String> {
    code.match_indices('"')
        .filter_map(|(at, _)| literal(&code[at..]))
        .filter(|text| text.len() >= PART_MIN)
        .collect()
}

/// The name of the error whose message begins at `at`: `Enum::Variant`, or that of a struct.
fn name(code: &str, at: usize) -> Option<String> {
    let word = |text: &str| {
        text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
    };
    let behind = code[at..].split_once(")]\n")?.1;
    let line = behind.lines().map(str::trim).find(|line| !line.starts_with(['/', '#']))?;
    let line = line
        .trim_start_matches("pub(crate) ")
        .trim_start_matches("pub(super) ")
        .trim_start_matches("pub ");
    match line.strip_prefix("struct ") {
        Some(name) => Some(word(name)),
        None => Some(format!("{}::{}", word(code[..at].rsplit_once("enum ")?.1), word(line))),
    }
}

/// The messages of some code, with the names of those that have one.
fn messages(code: &str) -> Vec<(String, Option<String>)> {
    let found = OPENINGS.iter().flat_map(|opening| code.match_indices(opening));
    found
        .filter_map(|(at, opening)| {
            let message = literal(&code[at + opening.len()..])?;
            let name = if opening == ERROR { name(code, at) } else { None };
            (message.split_whitespace().count() > 1).then_some((message, name))
        })
        .collect()
}

/// Everything that tests say: their texts, and the scripts of state machines, whose lines are
/// answers.
struct Said {
    code: String,
    texts: BTreeSet<String>,
    all: String,
}

impl Said {
    fn of(code: String) -> Self {
        let mut texts = literals(&code);
        let mut scripts = Vec::new();
        files(&root().join("store/tests/scripts"), &mut scripts);
        files(&root().join("jepsen/tests/real/files/sources"), &mut scripts);

        for script in scripts {
            let text = std::fs::read_to_string(script).expect("a script");
            texts.extend(
                text.lines()
                    .map(str::trim)
                    .filter(|line| line.len() >= PART_MIN)
                    .map(str::to_owned),
            );
        }

        let all = texts.iter().map(String::as_str).collect::<Vec<_>>().join("\n\n");
        Self { code, texts, all }
    }

    /// Whether a test looks for the error of this name, or for one of these parts of its message.
    fn provokes(&self, parts: &[String], name: Option<&str>) -> bool {
        let is_named = |name: &str| {
            self.code
                .match_indices(name)
                .any(|(at, _)| !self.code[at + name.len()..].starts_with(char::is_alphanumeric))
        };
        parts.is_empty()
            || parts.iter().any(|part| self.all.contains(part.as_str()))
            || name.is_some_and(is_named)
            || parts.iter().any(|part| self.texts.iter().any(|text| part.contains(text.as_str())))
    }
}

#[test]
fn every_message_is_provoked_or_listed() {
    let mut files = Vec::new();
    let mut tests = String::new();
    let mut found = BTreeMap::new();
    CODE.iter().for_each(|dir| sources(&root().join(dir), &mut files));
    for file in &files {
        let (code, test) = halves(file);
        tests += &test;
        found.extend(messages(&code));
    }

    let mut others = Vec::new();
    TESTS.iter().for_each(|dir| sources(&root().join(dir), &mut others));

    // The checks of the repository run none of our programs, so their texts provoke nothing.
    others.retain(|file| !file.to_string_lossy().contains("jepsen/tests/tidy"));
    for file in others.iter().filter(|file| !file.ends_with("units/errors.rs")) {
        tests += &std::fs::read_to_string(file).expect("a source");
    }

    let said = Said::of(tests);
    let listed: Vec<(&str, &str)> = UNPROVOKED
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('\t'))
        .collect();

    // A part that several messages share does not show which of them a test has met.
    let is_own =
        |part: &String| found.keys().filter(|message| message.contains(part.as_str())).count() == 1;
    let own = |message: &str| {
        let parts = parts(message);
        if parts.iter().any(is_own) { parts.into_iter().filter(is_own).collect() } else { parts }
    };

    let is_listed = |message: &str| listed.iter().any(|(part, _)| message.contains(part));
    let missing: Vec<&String> = found
        .iter()
        .filter(|(message, name)| {
            !is_listed(message) && !said.provokes(&own(message), name.as_deref())
        })
        .map(|(message, _)| message)
        .collect();
    assert!(found.len() > 600, "only {} messages were found", found.len());
    assert!(
        missing.is_empty(),
        "no test provokes these, and unprovoked.txt does not say why: {missing:#?}"
    );

    for (part, reason) in listed {
        assert!(
            found.keys().any(|message| message.contains(part)),
            "unprovoked.txt: no message has {part:?}"
        );
        assert!(reason.len() > 10, "unprovoked.txt: {part:?} has no reason");
    }
}

#[test]
fn messages_are_found_in_code() {
    let code =
        "#[error(\"a {0} is\n    wrong\")] CliError::Usage(format!(\"two \\\n      lines\"))";
    assert_eq!(literal(&code["#[error(".len()..]).as_deref(), Some("a {0} is\n    wrong"));

    let at = code.find("Usage(").expect("there") + "Usage(".len();
    assert_eq!(literal(&code[at..]).as_deref(), Some("two lines"));
    assert_eq!(parts("the {name} of {} things are wrong"), ["things are wrong"]);

    let code = "pub enum Wrong {\n    /// Why.\n    #[error(\"it is wrong\")]\n    Here { at: \
                u8 },\n\
                }\n\
                #[error(\"so is this\")]\n\
                pub struct There;\n\
                HttpError::new(ApiErrorCode::Invalid, format!(\"and {that}\"))";
    let found: Vec<(String, Option<String>)> = messages(code);
    let expect =
        [("it is wrong", Some("Wrong::Here")), ("so is this", Some("There")), ("and {that}", None)];
    assert_eq!(found, expect.map(|(message, name)| (message.to_owned(), name.map(str::to_owned))));
}
