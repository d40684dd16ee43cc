//! Checks that the fixtures of released versions are unchanged and in use, and that every encoded
//! type has fixtures.

use super::source::{File, contains_word, repository};
use crate::{assert_clean, assert_one_complaint};
use std::process::Command;

/// The encoded types that need no fixtures. A master's workers run its own executable, even after
/// an upgrade. `Stamped` only reads a part of another row, and `StrangerMessage` some of the
/// messages of `ToMaster`.
const EXEMPT: [&str; 4] = ["ToWorker", "FromWorker", "Stamped", "StrangerMessage"];

/// The checksums of the fixtures of released versions.
const SUMS: &str = "jepsen/formats/fixtures/SHA256SUMS";

/// Returns the arguments of the macro `fixtures!` in `file`, or an empty string if it is not used.
fn listed(file: &File) -> &str {
    let call = file.text.split_once("\nsaltern_formats::fixtures!(");
    call.and_then(|(_, rest)| rest.split(");").next()).unwrap_or_default()
}

/// Returns a complaint for each encoded type without fixtures, and each fixture without a type.
fn unmatched(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.contains("/src/")) {
        for (number, line) in file.lines().filter(|(_, line)| line.starts_with("impl")) {
            let Some((_, rest)) = line.split_once("Encoded for ") else { continue };
            let name = rest.split([' ', '<']).next().unwrap_or(rest);
            if !EXEMPT.contains(&name) && !contains_word(listed(file), name) {
                complaints.push(format!("{}:{number}: list {name} in `fixtures!`", file.path));
            }
        }
    }

    let all_listed: String = files.iter().filter(|file| file.is_rust()).map(listed).collect();
    for file in files.iter().filter(|file| file.path.starts_with("jepsen/formats/fixtures/")) {
        let name = file.path.rsplit('/').next().and_then(|name| name.strip_suffix(".txt"));
        if name.is_some_and(|name| !all_listed.contains(&format!("\"{name}\""))) {
            complaints.push(format!("{}: no `fixtures!` reads this file", file.path));
        }
    }
    complaints
}

#[test]
fn every_encoded_type_has_fixtures_and_every_fixture_is_read() {
    assert_clean(unmatched(&repository()));

    let unlisted = File::fake("store/src/a.rs", "impl Encoded for NewRow {\n");
    assert_one_complaint(&unmatched(&[unlisted]), &["store/src/a.rs:1", "NewRow"]);
    let unread = File::fake("jepsen/formats/fixtures/0.1.0/old-row.txt", "");
    assert_one_complaint(&unmatched(&[unread]), &["old-row.txt"]);
}

#[test]
fn the_fixtures_of_released_versions_are_unchanged() {
    let checked = Command::new("sha256sum")
        .args(["--check", "--quiet", "--strict", SUMS])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .expect("sha256sum runs");
    assert!(checked.status.success(), "restore these fixtures from git: {checked:?}");

    let files = repository();
    let sums = files.iter().find(|file| file.path == SUMS).expect("the checksums exist");
    let is_released = |path: &str| {
        let below = path.strip_prefix("jepsen/formats/fixtures/");
        below.is_some_and(|below| below.starts_with(|first: char| first.is_ascii_digit()))
    };
    for file in files.iter().filter(|file| is_released(&file.path)) {
        assert!(sums.text.contains(&file.path), "{} was added after its release", file.path);
    }
}
