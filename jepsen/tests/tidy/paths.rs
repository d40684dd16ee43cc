//! Checks that execution functions and states access files through `saltern_host`, and never open a
//! path directly. `saltern_host` refuses to follow a symbolic link that another user may have
//! planted.

use super::source::{File, is_identifier_char, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The directories with the code that handles paths chosen by jobs.
const CHECKED: [&str; 2] = ["minion/modules/src/", "minion/states/src/run/"];

/// The files that may open paths directly, because no job chooses those paths.
const ALLOWED: &[&str] = &[
    // Fixed paths in /dev, /proc, /sys, /etc, /opt and /usr.
    "minion/modules/src/grains/hardware.rs",
    "minion/modules/src/grains/probe.rs",
    "minion/modules/src/grains/python.rs",
    "minion/modules/src/grains/system.rs",
    "minion/modules/src/lxc/info.rs",
    "minion/modules/src/status.rs",
    "minion/modules/src/test/mod.rs",
    "minion/states/src/run/engine.rs",
    // Temporary files that the minion has just created.
    "minion/modules/src/file/patch.rs",
    "minion/modules/src/http.rs",
    "minion/modules/src/pip/requirements.rs",
    "minion/modules/src/pkg/install.rs",
    "minion/modules/src/pkg/repo/keys.rs",
    "minion/modules/src/pkg/zypper_updates.rs",
    "minion/modules/src/webutil.rs",
    // The minion's data directory and its state tree.
    "minion/modules/src/data.rs",
    "minion/states/src/run/lock.rs",
    "minion/states/src/run/owed.rs",
    "minion/states/src/run/partial.rs",
    "minion/states/src/run/plan/applied.rs",
    "minion/states/src/run/record_file.rs",
    "minion/states/src/run/plan/digest.rs",
    "minion/states/src/run/plan/inputs.rs",
    "minion/states/src/run/reboot/mod.rs",
    "minion/states/src/run/reboot/pending.rs",
    "minion/states/src/run/roots.rs",
    "minion/states/src/run/upgrade.rs",
];

/// The `fs::` functions that are allowed everywhere, because they take a file descriptor or a path
/// that `saltern_host` has already resolved and pinned.
const HARMLESS: [&str; 4] = ["fstatvfs", "inotify", "lgetxattr", "lsetxattr"];

/// Returns whether `line` calls a function that resolves a path by name.
fn opens_by_name(line: &str) -> bool {
    // Returns the rest of the line after each occurrence of `word` at the start of a name. This
    // excludes the ends of longer names, such as `Refs::` or `TemporaryFile::`.
    let after = |word: &'static str| {
        let starts = line
            .match_indices(word)
            .map(|(at, _)| at)
            .filter(|at| !line[..*at].ends_with(is_identifier_char));
        starts.map(move |at| &line[at + word.len()..])
    };
    let calls_fs_function = after("fs::").any(|rest| {
        rest.starts_with(|first: char| first.is_ascii_lowercase())
            && !HARMLESS.iter().any(|name| rest.starts_with(name))
    });

    let opens_file = [
        "File::open",
        "File::create",
        "File::options",
        "OpenOptions",
        "DirBuilder",
        "canonicalize(",
    ];

    calls_fs_function || opens_file.into_iter().any(|call| after(call).next().is_some())
}

/// Returns a complaint for each line of product code in the checked directories that opens a path
/// directly.
fn direct_file_access(files: &[File]) -> Vec<String> {
    let is_checked = |file: &&File| {
        file.is_rust()
            && CHECKED.iter().any(|directory| file.path.starts_with(directory))
            && !ALLOWED.contains(&file.path.as_str())
    };

    let mut complaints = Vec::new();
    for file in files.iter().filter(is_checked) {
        let code = strip_comments_and_literals(&file.text);
        let product_code = code.split("#[cfg(test)]").next().unwrap_or_default();
        for (index, _) in product_code.lines().enumerate().filter(|(_, line)| opens_by_name(line)) {
            complaints.push(format!(
                "{}:{}: opens a path by name and so follows any user's link; \
                 use Host, HostMut or a Place",
                file.path,
                index + 1
            ));
        }
    }

    complaints
}

#[test]
fn functions_open_no_path_by_name() {
    assert_clean(direct_file_access(&repository()));
    for offence in ["std::fs::read(path)", "tokio::fs::write(path, text)", "File::open(path)"] {
        assert_one_complaint(
            &direct_file_access(&[File::fake("minion/modules/src/a.rs", offence)]),
            &["a.rs:1", "by name"],
        );
    }
}
