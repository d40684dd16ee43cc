//! Tests of the `file.patch` state and function, with the real `patch` program.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const PATCH: &str = "file.patch";

/// A script that creates the files `d/a` and `d/b`, and a patch for both and for `d/a` alone.
const FILES: &str = "mkdir d new; seq 9 | tee d/a > d/b; seq 9 | sed s/5/five/ | tee new/a > new/b
    diff -u d/a new/a > srv/a.patch || true; diff -ru d new > srv/all.patch || true";

#[test]
fn a_patch_is_applied_once() {
    let host = Sandbox::new(FILES);
    let changes = host.assert_converges(PATCH, json!({"name": "/d/a", "source": "salt://a.patch"}));
    assert_eq!(changes["retcode"], 0);
    host.sh("cmp d/a new/a");
}

#[test]
fn a_directory_is_patched_with_strip_from_either_argument() {
    let host = Sandbox::new(FILES);
    let patch = json!({"name": "/d", "source": "salt://all.patch"});
    host.assert_converges(PATCH, with(&patch, json!({"strip": 1})));
    host.assert_in_sync(PATCH, with(&patch, json!({"options": "-p1"})));
    host.sh("diff -r d new");
}

#[test]
fn a_patch_that_applies_only_in_part_changes_nothing() {
    let host = Sandbox::new(&format!("{FILES}; echo other > d/b"));
    let patch = json!({"name": "/d", "source": "salt://all.patch", "strip": 1});
    host.assert_fails_unchanged(
        PATCH,
        patch.clone(),
        "Patch would not apply cleanly, no changes made",
    );

    let saving = with(&patch, json!({"reject_file": "/rejects"}));
    host.assert_fails(PATCH, saving, "saving rejects to file /rejects");
    host.sh("grep -q five rejects; seq 9 | cmp - d/a");
}

#[test]
fn a_patch_that_fails_after_its_check_fails_the_state() {
    let host = Sandbox::new(FILES);
    let state = saltern_modules::find_state(PATCH).expect("a state");
    let arguments = json!({"name": "/d/a", "source": "salt://a.patch"});
    let args = state.bind(arguments.as_object().expect("a mapping")).expect("valid arguments");
    let change = (state.check)(&host.host, &args).expect("the patch applies");

    host.sh("echo other > d/a");
    let report = change.apply(&host.host).expect("a result");
    assert!(report.is_failure() && report.comment.contains("Failed to apply patch"), "{report:?}");
}

#[test]
fn options_that_name_files_are_refused() {
    let host = Sandbox::new(FILES);
    let patch = json!({"name": "/d/a", "source": "salt://a.patch", "options": "-o /x"});
    host.assert_fails_unchanged(PATCH, patch, "of patch itself; remove it from options");
    host.assert_call_fails(
        "file.patch /d/a /srv/a.patch options=--output=/x",
        "unsupported option",
    );
}

#[test]
fn the_function_patches_a_file_unless_it_is_a_dry_run() {
    let host = Sandbox::new(FILES);
    assert_eq!(host.call("file.patch /d/a /srv/a.patch dry_run=True")["retcode"], 0);
    host.sh("seq 9 | cmp - d/a");

    assert_eq!(host.call("file.patch /d/a /srv/a.patch")["retcode"], 0);
    host.sh("cmp d/a new/a");
    assert_eq!(host.call("file.patch /d/a /srv/a.patch")["retcode"], 1);
}
