//! Checks that an edit of the documentation rebuilds only the programs and the web UI.

use super::source::{File, repository};
use crate::{assert_clean, assert_one_complaint, manifests};

/// The crate that embeds the reference pages.
const CRATE: &str = "saltern-reference";

/// The crates that may depend on [`CRATE`]. Only the master's program and tests are above them.
const DEPENDENTS: [&str; 2] = ["saltern-web", "saltern-jepsen"];

/// The files other than tests that may embed pages.
const EMBEDDERS: [&str; 2] = ["pubsub/reference/src/pages.rs", "minion/src/main.rs"];

/// Returns a complaint for each crate that depends on [`CRATE`] and is not one of [`DEPENDENTS`],
/// and for each file that embeds pages and is neither a test nor one of [`EMBEDDERS`].
fn uses_of_pages(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, manifest) in manifests(files) {
        if !DEPENDENTS.contains(&name.as_str()) && manifest.all().any(|used| used == CRATE) {
            let path = &manifest.path;
            complaints.push(format!("{path}: depends on {CRATE}; let the program pass the pages"));
        }
    }

    for file in files.iter().filter(|file| file.is_rust()) {
        let path = file.path.as_str();
        let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
        if !is_test && !EMBEDDERS.contains(&path) && embeds_pages(&file.text) {
            complaints.push(format!("{path}: embeds a page; let the program pass it"));
        }
    }

    complaints
}

/// Returns whether `source`, apart from its tests, includes a file of the site or of [`CRATE`].
fn embeds_pages(source: &str) -> bool {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let openings = ["include_str!(", "include_bytes!(", "include!(", "#[path"];

    let rests = openings.into_iter().flat_map(|opening| product.split(opening).skip(1));
    let mut arguments = rests.filter_map(|rest| rest.split([';', ']']).next());
    arguments.any(|argument| argument.contains("/docs/") || argument.contains("/reference/src/"))
}

#[test]
fn no_library_is_rebuilt_for_an_edit_of_a_page() {
    assert_clean(uses_of_pages(&repository()));

    let manifest = File::fake("minion/Cargo.toml", &format!("[dependencies]\n{CRATE} = {{}}\n"));
    assert_one_complaint(&uses_of_pages(&[manifest]), &["minion/Cargo.toml", CRATE]);

    for code in [
        "const PAGE: &str =\n    include_str!(\"../../ops/docs/reference/glossary.md\");",
        "#[path = \"../../pubsub/reference/src/pages.rs\"]\nmod pages;",
    ] {
        let library = File::fake("minion/src/lib.rs", code);
        assert_one_complaint(&uses_of_pages(&[library]), &["minion/src/lib.rs"]);
        assert_clean(uses_of_pages(&[File::fake("minion/tests/a.rs", code)]));
    }
}
