//! Compares a generated page with the committed file, and rewrites the file on request.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the directory of the documentation site, `ops/docs`.
pub fn docs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/docs")
}

/// Asserts that the page at `path`, relative to `ops/docs`, contains exactly `expected`.
///
/// If `UPDATE_GOLDENFILES` is set, the page is written first.
pub fn assert_up_to_date(path: &str, expected: &str) {
    let file = docs_dir().join(path);

    // Programs embed some pages, so writing an unchanged page would compile them again.
    if fs::read_to_string(&file).is_ok_and(|actual| actual == expected) {
        return;
    }

    assert!(
        std::env::var_os("UPDATE_GOLDENFILES").is_some(),
        "ops/docs/{path} is stale: run this test with UPDATE_GOLDENFILES=1"
    );
    fs::create_dir_all(file.parent().expect("a directory")).expect("the directory is created");
    fs::write(&file, expected).expect("the page is written");
}
