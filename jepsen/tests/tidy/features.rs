//! Checks that the tests of each crate share their compiled dependencies with the workspace, by
//! means of the crate in `jepsen/features`.

use super::manifest::{Manifest, workspace_dependencies};
use super::source::{File, repository};
use crate::{assert_clean, assert_one_complaint, manifests};

/// The name of the crate that unifies the features. It has no code, and is on no floor.
pub const CRATE: &str = "saltern-features";

const MANIFEST: &str = "jepsen/features/Cargo.toml";

/// Returns a complaint for each third-party crate that [`CRATE`] lacks, and for each crate with
/// tests that does not have [`CRATE`] as a dev-dependency.
fn unshared_dependencies(files: &[File]) -> Vec<String> {
    let file = |path: &str| files.iter().find(|file| file.path == path).expect(path);
    let mut complaints = Vec::new();

    let listed = Manifest::read(file(MANIFEST)).dependencies;
    for name in workspace_dependencies(&file("Cargo.toml").text) {
        if !name.starts_with("saltern-") && !listed.contains(&name) {
            complaints.push(format!("{MANIFEST}: add `{name}.workspace = true`"));
        }
    }

    for manifest in manifests(files).into_values() {
        let path = &manifest.path;
        let has_tests = !file(path).text.contains("[lib]\ntest = false");
        if manifest.dependencies.iter().any(|name| name == CRATE) {
            complaints.push(format!("{path}: {CRATE} would enlarge a release"));
        } else if has_tests && !manifest.all().any(|name| name == CRATE) {
            complaints.push(format!("{path}: add {CRATE} to the dev-dependencies"));
        }
    }

    complaints
}

#[test]
fn testing_one_crate_compiles_no_dependency_again() {
    assert_clean(unshared_dependencies(&repository()));

    let check = |listed: &str, store: &str| {
        unshared_dependencies(&[
            File::fake("Cargo.toml", "[workspace.dependencies]\nhex = \"0.4\"\n"),
            File::fake(MANIFEST, &format!("[dependencies]\n{listed}.workspace = true\n")),
            File::fake("store/Cargo.toml", &format!("{store}\n{CRATE}.workspace = true\n")),
        ])
    };

    assert_clean(check("hex", "[dev-dependencies]"));
    assert_one_complaint(&check("csv", "[dev-dependencies]"), &["hex"]);
    assert_one_complaint(&check("hex", "[dependencies]"), &["store/Cargo.toml", "release"]);
    assert_one_complaint(&check("hex", "[package]"), &["store/Cargo.toml", "dev-dependencies"]);
}
