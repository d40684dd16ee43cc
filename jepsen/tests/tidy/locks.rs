//! Checks that the master's shared state is behind the locks of `saltern_system::lock`, which stop
//! the master if a session or request panics while it changes that state.

use super::source::{File, contains_word, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The directories of the code that a master's sessions and requests run.
const MASTER_DIRS: [&str; 3] = ["cluster/", "pubsub/", "store/"];

/// The paths in those directories that implement the locks, that lock only the data of one
/// rendering, or that no shipped master runs.
const OTHER_PATHS: [&str; 4] =
    ["pubsub/system/src/lock.rs", "pubsub/sls/", "pubsub/tunnel/", "pubsub/wire/src/testing/"];

/// The files that may use tokio's locks, which do not notice a panic.
const ASYNC_LOCK_FILES: [&str; 8] = [
    // Requests take these locks through `Exclusive`.
    "cluster/fileserver/src/edits.rs",
    "cluster/sources/src/follow.rs",
    // The data under this lock is valid after every step.
    "cluster/consensus/src/mesh/caller.rs",
    // These locks guard no data that changes.
    "cluster/fileserver/src/local.rs",
    "cluster/fileserver/src/serve/mod.rs",
    "cluster/gateway/src/subscription/mod.rs",
    // Only one task or one request takes each of these locks.
    "cluster/gateway/src/claims.rs",
    "cluster/render/src/pillar_targets.rs",
];

/// Returns a complaint for each statement of the master that names a lock of another library.
fn foreign_locks(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && !file.path.contains("tests")) {
        let is_in = |dir: &&str| file.path.starts_with(dir);
        if !MASTER_DIRS.iter().any(is_in) || OTHER_PATHS.iter().any(is_in) {
            continue;
        }

        let may_use_tokio = ASYNC_LOCK_FILES.contains(&file.path.as_str());
        for statement in strip_comments_and_literals(&file.text).split(';') {
            let imports_lock = |module: &str| {
                ["Mutex", "RwLock"].iter().any(|lock| {
                    let is_listed = statement.contains(&format!("use {module}::{{"));
                    statement.contains(&format!("{module}::{lock}<"))
                        || statement.contains(&format!("{module}::{lock}::"))
                        || statement.ends_with(&format!("{module}::{lock}"))
                        || (is_listed && contains_word(statement, lock))
                })
            };
            if contains_word(statement, "parking_lot")
                || imports_lock("std::sync")
                || (imports_lock("tokio::sync") && !may_use_tokio)
            {
                complaints.push(format!("{}: use the locks of saltern_system::lock", file.path));
            }
        }
    }
    complaints
}

#[test]
fn the_master_uses_only_locks_that_notice_a_panic() {
    assert_clean(foreign_locks(&repository()));

    for code in [
        "use parking_lot::Mutex;",
        "use std::sync::{Arc, RwLock};",
        "use tokio::sync::Mutex;",
        "struct Roster { table: std::sync::Mutex<u8> }",
    ] {
        let file = File::fake("cluster/delivery/src/a.rs", code);
        assert_one_complaint(&foreign_locks(&[file]), &["a.rs", "saltern_system::lock"]);
    }
}
