//! Checks that the top directories depend on each other in one direction.

use super::source::{File, repository};
use crate::{FLOORS, assert_clean, assert_one_complaint, manifests};

/// Each top directory, with the others whose crates it may link. Tests may link any crate on a
/// lower floor.
const MAY_LINK: [(&str, &[&str]); 6] = [
    ("pubsub", &[]),
    ("store", &["pubsub"]),
    ("minion", &["pubsub", "store"]),
    ("cluster", &["pubsub", "store"]),
    ("ops", &["pubsub", "store", "minion", "cluster"]),
    ("jepsen", &["pubsub", "store", "minion", "cluster", "ops"]),
];

/// Returns the top directory of the crate `name`, or `None` for a third-party crate.
fn directory_of(name: &str) -> Option<&'static str> {
    let (_, dir, _) = FLOORS.iter().find(|(known, _, _)| *known == name)?;
    dir.split('/').next()
}

/// Returns a complaint for each dependency that [`MAY_LINK`] does not allow.
fn backward_links(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, manifest) in manifests(files) {
        let is_own = |(dir, _): &&(&str, _)| directory_of(&name) == Some(*dir);
        let (own, allowed) = MAY_LINK.iter().find(is_own).expect("a top directory");

        for used in &manifest.dependencies {
            let Some(other) = directory_of(used) else { continue };
            if other != *own && !allowed.contains(&other) {
                complaints.push(format!(
                    "{}: {own}/ may not link {used} of {other}/; move what they share to pubsub/",
                    manifest.path
                ));
            }
        }
    }

    complaints
}

#[test]
fn the_top_directories_depend_on_each_other_in_one_direction() {
    assert_clean(backward_links(&repository()));

    let minion = |table: &str| {
        [File::fake("minion/Cargo.toml", &format!("[{table}]\nsaltern-client.workspace = true\n"))]
    };
    assert_one_complaint(&backward_links(&minion("dependencies")), &["minion/", "saltern-client"]);
    assert_clean(backward_links(&minion("dev-dependencies")));
}
