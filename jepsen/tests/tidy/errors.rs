//! Checks that the product's public functions return error types, so that a caller in another crate
//! can tell the causes apart without reading a message.
//!
//! Only the outermost `Result` of a return type counts. A `Result` inside it is data, such as the
//! outcome of each of several expressions.

use super::source::{File, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The directories of the product's crates.
const PRODUCT_DIRS: [&str; 9] = [
    "cluster/",
    "minion/",
    "ops/cli/",
    "ops/client/",
    "ops/drill/",
    "ops/import/",
    "ops/ssh/",
    "pubsub/",
    "store/",
];

/// The error types that are only a message, without spaces.
const TEXT_ERRORS: [&str; 3] = ["String", "&str", "&'staticstr"];

/// Returns a complaint for each `pub fn` and each method of a public trait whose error is text.
fn text_errors(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && !file.path.contains("tests")) {
        if !PRODUCT_DIRS.iter().any(|dir| file.path.starts_with(dir)) {
            continue;
        }

        let code = strip_comments_and_literals(&file.text);
        let mut trait_end = None;
        let mut offset = 0;
        for (index, line) in code.split_inclusive('\n').enumerate() {
            let rest = &code[offset..];
            offset += line.len();

            // rustfmt puts the closing brace of a trait below its first word.
            let item = line.trim();
            if item.starts_with("pub trait ") && !item.ends_with('}') {
                let indent = &line[..line.len() - line.trim_start().len()];
                trait_end = Some(format!("{indent}}}"));
            } else if trait_end.as_deref() == Some(line.trim_end()) {
                trait_end = None;
            }

            let is_public = item.starts_with("pub ") || trait_end.is_some();
            let mut words = item.split(' ');
            let keyword = words.find(|word| !["pub", "const", "async", "unsafe"].contains(word));
            if is_public
                && keyword == Some("fn")
                && error_type(rest).is_some_and(|error| TEXT_ERRORS.contains(&error.as_str()))
            {
                complaints.push(format!(
                    "{}:{}: return an error type instead of text, or make the function pub(crate)",
                    file.path,
                    index + 1
                ));
            }
        }
    }
    complaints
}

/// Returns the error type of the function with which `code` begins, without spaces. Returns `None`
/// if the function returns no `Result` that names its error.
fn error_type(code: &str) -> Option<String> {
    let signature = &code[..find_outside_brackets(code, &["{", ";", "where\n"])?];
    let returned = &signature[find_outside_brackets(signature, &["->"])?..];
    let (_, arguments) = returned.split_once("Result<")?;
    let arguments = &arguments[..find_outside_brackets(arguments, &[">"])?];
    let error = &arguments[find_outside_brackets(arguments, &[","])?..];
    Some(error.replace([' ', '\n', ','], ""))
}

/// Returns the position of the first of `tokens` in `code` that is not inside brackets.
fn find_outside_brackets(code: &str, tokens: &[&str]) -> Option<usize> {
    let mut depth = 0;
    for (at, character) in code.char_indices() {
        if character == '>' && code[..at].ends_with('-') {
            continue;
        }
        if depth == 0 && tokens.iter().any(|token| code[at..].starts_with(token)) {
            return Some(at);
        }

        match character {
            '(' | '[' | '<' => depth += 1,
            ')' | ']' | '>' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn public_functions_return_error_types() {
    assert_clean(text_errors(&repository()));

    let check = |code| text_errors(&[File::fake("store/src/a.rs", code)]);
    for code in [
        "pub fn a() -> Result<(), String> {}",
        "pub async fn a(\n    key: [u8; 32],\n) -> Result<(u8, Vec<u8>), &'static str> {}",
        "pub trait A {\n    fn a(&self) -> impl Future<Output = Result<u8, String>>;\n}",
    ] {
        assert_one_complaint(&check(code), &["a.rs", "error type"]);
    }

    for code in [
        "pub(crate) fn a() -> Result<(), String> {}",
        "pub fn a(b: impl Fn() -> Result<(), String>) -> Result<Result<u8, String>, Busy> {}",
        "pub trait A {\n}\nfn a() -> Result<(), String> {}",
    ] {
        assert_clean(check(code));
    }
}
