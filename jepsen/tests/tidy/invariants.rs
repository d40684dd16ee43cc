//! Checks that every invariant in ARCHITECTURE.md ends with the names of the tests that hold it,
//! and that these tests exist. Only a reviewer can tell whether a test really holds its invariant.

use super::source::{File, is_identifier_char, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};
use std::collections::BTreeSet;

const DOCUMENT: &str = "ARCHITECTURE.md";

/// The heading of the section in which every list item is an invariant.
const SECTION: &str = "## Invariants";

/// The beginning of an invariant that stands in a box, in any section.
const BOX: &str = "> **Architecture Invariant:**";

/// The beginnings of the attributes that make a function a test.
const TEST_ATTRIBUTES: [&str; 2] = ["#[test]", "#[tokio::test"];

/// A list item or a box of the document.
struct Invariant {
    /// The number of its first line.
    line: usize,
    /// Its lines, joined by spaces.
    text: String,
}

/// Returns the invariants of `document`.
fn invariants(document: &File) -> Vec<Invariant> {
    let lines: Vec<&str> = document.text.lines().collect();
    let mut found = Vec::new();
    let mut is_in_section = false;
    for (index, line) in lines.iter().enumerate() {
        if line.starts_with("## ") {
            is_in_section = *line == SECTION;
        }

        // The further lines of a box are quoted, and those of a list item are indented.
        let continuation = if line.starts_with(BOX) {
            ">"
        } else if is_in_section && line.starts_with("- ") {
            "  "
        } else {
            continue;
        };

        let mut text = (*line).to_owned();
        for next in lines[index + 1..].iter().map_while(|next| next.strip_prefix(continuation)) {
            text.push(' ');
            text.push_str(next.trim());
        }
        found.push(Invariant { line: index + 1, text });
    }

    found
}

/// Returns the tests that the last sentence of `text` names, or `None` if that sentence is not a
/// label followed by a list of names in backquotes.
fn named_tests(text: &str) -> Option<Vec<&str>> {
    let (_, list) = text.rsplit_once(" Test: ").or_else(|| text.rsplit_once(" Tests: "))?;

    let mut names = Vec::new();
    for quoted in list.strip_suffix('.')?.split(", ") {
        let name = quoted.strip_prefix('`')?.strip_suffix('`')?;
        if !name.chars().all(is_identifier_char) {
            return None;
        }
        names.push(name);
    }
    Some(names)
}

/// Returns the words of `code` that consist of the characters of identifiers.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !is_identifier_char(letter)).filter(|word| !word.is_empty())
}

/// Returns the names of the test functions in `code`, which has no comments or literals.
///
/// A macro may take the names of its tests as arguments, as the one for the golden scripts does.
/// Every word that `code` passes to such a macro then counts as a test.
fn test_functions(code: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for attribute in TEST_ATTRIBUTES {
        for (at, _) in code.match_indices(attribute) {
            let Some((_, signature)) = code[at..].split_once("fn ") else { continue };
            if !signature.starts_with('$') {
                names.extend(words(signature).next());
                continue;
            }

            let Some((_, definition)) = code[..at].rsplit_once("macro_rules!") else { continue };
            let Some(macro_name) = words(definition).next() else { continue };
            let opening = format!("{macro_name}!(");
            for call in code.split(opening.as_str()).skip(1) {
                names.extend(words(call.split(");").next().unwrap_or_default()));
            }
        }
    }

    names
}

/// Returns a complaint for each invariant that names no test, and for each named test that does not
/// exist.
fn untested_invariants(files: &[File]) -> Vec<String> {
    let mut tests: BTreeSet<String> = BTreeSet::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let code = strip_comments_and_literals(&file.text);
        tests.extend(test_functions(&code).into_iter().map(str::to_owned));
    }

    let document = files.iter().find(|file| file.path == DOCUMENT);
    let invariants = document.map(invariants).unwrap_or_default();
    if invariants.is_empty() {
        return vec![format!("{DOCUMENT}: there is no invariant under \"{SECTION}\"")];
    }

    let mut complaints = Vec::new();
    for Invariant { line, text } in invariants {
        let Some(names) = named_tests(&text) else {
            complaints.push(format!(
                "{DOCUMENT}:{line}: the invariant names no test; end it with \"Test: `name`.\" or \
                 \"Tests: `a`, `b`.\", or move it to the comment of its module"
            ));
            continue;
        };

        for name in names.into_iter().filter(|name| !tests.contains(*name)) {
            complaints.push(format!("{DOCUMENT}:{line}: there is no test function `{name}`"));
        }
    }

    complaints
}

/// Runs the check on a made-up document with this `text`, next to a file with some tests.
fn check_document(text: &str) -> Vec<String> {
    let code = "#[test]\nfn plain() {}\n\
                #[tokio::test(start_paused = true)]\nasync fn paused() {}\n\
                fn helper() {}\n\
                // #[test] fn commented() {}\n\
                macro_rules! families { ($($name:ident),*) => { $(#[test] fn $name() {})* }; }\n\
                families!(keys, jobs);\n";

    untested_invariants(&[File::fake(DOCUMENT, text), File::fake("store/tests/a.rs", code)])
}

#[test]
fn every_invariant_names_a_test_that_exists() {
    assert_clean(untested_invariants(&repository()));
}

#[test]
fn an_invariant_may_name_any_kind_of_test() {
    assert_clean(check_document(
        "> **Architecture Invariant:** A.\n>\n> - B.\n>\n> Test: `plain`.\n\n\
         ## Invariants\n\n### Masters\n\n- C. Tests: `paused`,\n  `jobs`.\n\n\
         ## Glossary\n\n- D.\n",
    ));
}

#[test]
fn an_invariant_without_a_test_is_found() {
    for text in [
        "## Invariants\n- A.\n- B. Test: `plain`.\n",
        "## Invariants\n- A. Test: `plain`. B.\n",
        "## Invariants\n- A. Test: plain.\n",
        "## Crates\n> **Architecture Invariant:** A.\n\n> Test: `plain`.\n",
    ] {
        assert_one_complaint(&check_document(text), &["ARCHITECTURE.md:2", "names no test"]);
    }

    assert_one_complaint(&check_document("## Rules\n- A.\n"), &["no invariant"]);
}

#[test]
fn a_name_that_is_not_a_test_function_is_found() {
    for name in ["missing", "helper", "commented"] {
        let text = format!("## Invariants\n- A. Tests: `plain`, `{name}`.\n");

        assert_one_complaint(&check_document(&text), &["ARCHITECTURE.md:2", name]);
    }
}
