//! Tests of the states that manage directories, links and entire paths.

use super::sandbox::{Sandbox, with};
use serde_json::json;
use std::fs;
use std::rc::Rc;

#[test]
fn clean_keeps_what_required_states_manage_and_what_is_excluded() {
    let host = Sandbox::new(
        "mkdir -p d/x d/y d/r srv/r out; touch d/f d/g d/x/keep d/x/go d/y/go d/r/a d/r/b srv/r/a \
         out/f; ln -s /out d/l",
    );
    let required = json!([
        {"fun": "managed", "name": "/d/f"},
        {"fun": "recurse", "name": "/d/r", "source": "salt://r"},
    ]);
    host.assert_converges(
        "file.directory",
        json!({"name": "/d/", "clean": true, "exclude_pat": "*/keep", "__required__": required}),
    );
    assert_eq!(host.sh("find d out | sort | xargs"), "d d/f d/r d/r/a d/x d/x/keep out out/f");
}

#[test]
fn a_directory_that_appears_after_the_check_gets_the_desired_mode() {
    let host = Sandbox::new("");
    let real_path = host.real_path("d");
    let rival = Rc::new(move || {
        fs::create_dir_all(&real_path).unwrap();
        Ok(())
    });
    host.host.with_before_change(rival, || {
        host.assert_converges("file.directory", json!({"name": "/d", "mode": "0710"}));
    });
    assert_eq!(host.sh("stat -c %a d"), "710");
}

#[test]
fn recurse_merges_sources_and_replaces_entries_of_another_type() {
    let host = Sandbox::new(
        "mkdir -p srv/a/s srv/b d/f/x; echo a | tee srv/a/f srv/a/s/f; \
         echo b | tee srv/b/f srv/b/g srv/b/s d/s",
    );
    let sources = ["salt://no", "salt://a/", "salt://b"];
    host.assert_converges(
        "file.recurse",
        json!({"name": "/d", "source": sources, "merge": true, "clean": true}),
    );
    assert_eq!(host.sh("grep -r . d | sort | xargs"), "d/f:a d/g:b d/s/f:a");
}

#[test]
fn paths_are_made_copied_moved_linked_and_removed() {
    let host = Sandbox::new("");
    host.assert_converges(
        "file.touch",
        json!({
            "name": "/a/f",
            "makedirs": true,
            "atime": 4_000_000_001u64,
            "mtime": 4_000_000_000u64,
        }),
    );
    host.assert_converges("file.copy", json!({"name": "/b", "source": "/a"}));
    host.assert_converges("file.rename", json!({"name": "/c", "source": "/b"}));
    host.assert_converges(
        "file.symlink",
        json!({"name": "/a", "target": "/c", "backupname": "old"}),
    );
    host.assert_in_sync("file.exists", json!({"name": "/a/f"}));
    host.assert_converges("file.absent", json!({"name": "/a/"}));
    host.assert_in_sync("file.missing", json!({"name": "/a"}));
    assert_eq!(host.sh("echo */f; stat -c %Y old/f"), "c/f old/f\n4000000000");
}

#[test]
fn destructive_or_invalid_path_states_fail_without_changes() {
    // The sandbox has a directory `/d`, the files `/f` and `/d/f`, and a link `/l` to `/f`. `/srv`
    // is the state tree.
    let host = Sandbox::new("mkdir d srv/d; touch f d/f; ln -s f l");
    let link = json!({"name": "/f", "target": "x"});
    for (state, arguments, expected_error) in [
        ("file.absent", json!({"name": "/d/.."}), "Refusing to make"),
        (
            "file.directory",
            json!({"name": "/", "clean": true}),
            "Refusing to clean the root directory",
        ),
        ("file.directory", json!({"name": "/f"}), "Specified location /f exists and is a file"),
        ("file.directory", json!({"name": "/d", "recurse": ["all"]}), "invalid recurse option"),
        (
            "file.directory",
            json!({"name": "/d", "max_depth": -1}),
            "must be an integer in the supported range",
        ),
        ("file.symlink", link.clone(), "File exists where the symlink /f should be"),
        (
            "file.symlink",
            with(&link, json!({"backupname": "d"})),
            "File exists where the backup target",
        ),
        (
            "file.symlink",
            with(&link, json!({"backupname": "d/x"})),
            "backupname must be an absolute path",
        ),
        (
            "file.rename",
            json!({"name": "/d", "source": "/d/f", "force": true}),
            "one contains the other",
        ),
        (
            "file.recurse",
            json!({"name": "/d", "source": "salt://no", "clean": true}),
            "not found in the state tree",
        ),
        (
            "file.recurse",
            json!({"name": "/d", "source": "/srv"}),
            "the source of a directory must be a salt:// URL",
        ),
        (
            "file.recurse",
            json!({"name": "/f", "source": "salt://d"}),
            "exists and is not a directory",
        ),
        (
            "file.recurse",
            json!({"name": "/d", "source": "salt://d", "mode": 644}),
            "is not allowed here",
        ),
        (
            "file.rename",
            json!({"name": "/f", "source": "/l", "force": true}),
            "one contains the other",
        ),
        ("file.exists", json!({"name": "/no"}), "Specified path /no does not exist"),
        ("file.missing", json!({"name": "/f"}), "Specified path /f exists"),
    ] {
        host.assert_fails_unchanged(state, arguments, expected_error);
    }
}

#[test]
fn a_binary_file_among_templates_is_copied() {
    let host = Sandbox::new(r"mkdir srv/d; echo name >srv/d/text; printf '\211PNG\0' >srv/d/image");
    let templates = json!({"name": "/d", "source": "salt://d", "template": "jinja"});
    host.assert_converges("file.recurse", templates.clone());
    assert_eq!(host.sh("cmp d/image srv/d/image; cat d/text"), r#"["/d/text"]"#);

    // Text in Latin-1 is not binary, so it must not be copied without being rendered.
    host.sh(r"printf 'caf\351 name' >srv/d/text");
    host.assert_fails_unchanged("file.recurse", templates, "invalid utf-8");
}

#[test]
fn files_behind_a_kept_link_are_not_merged() {
    let host =
        Sandbox::new("cd srv; mkdir -p a/cur b/v1; touch a/cur/f b/v1/stale; ln -s v1 b/cur");
    let sources = ["salt://a", "salt://b"];
    host.assert_converges(
        "file.recurse",
        json!({"name": "/d", "source": sources, "merge": true, "keep_symlinks": true}),
    );
    assert_eq!(host.sh("echo d/*/*"), "d/cur/f d/v1/stale");
}

#[test]
fn a_link_is_left_out_if_its_target_is_omitted_or_has_another_type() {
    let host = Sandbox::new(
        "cd srv; mkdir -p a b/empty b/t; touch a/t b/t/f b/f; cd b
         ln -s empty one; ln -s one two; ln -s t other; ln -s f kept",
    );
    let sources = ["salt://a", "salt://b"];
    host.assert_converges(
        "file.recurse",
        json!({"name": "/d", "source": sources, "merge": true, "keep_symlinks": true}),
    );
    assert_eq!(host.sh("echo d/*"), "d/f d/kept d/t");
}

#[test]
fn an_entry_that_fails_does_not_stop_the_others() {
    let host = Sandbox::new("mkdir d srv/d; touch d/link srv/d/a srv/d/z; ln -s a srv/d/link");
    let tree = json!({"name": "/d", "source": "salt://d", "keep_symlinks": true});
    for test in [true, false] {
        let report = host.run("file.recurse", &tree, test);
        assert!(report.result == Some(false) && report.comment.contains("/d/link"), "{report:?}");
        assert!(
            ["/d/a", "/d/z"].iter().all(|path| report.changes[*path].is_object()),
            "{report:?}"
        );
    }

    assert_eq!(host.sh("find d -type f | sort | xargs"), "d/a d/link d/z");
    host.assert_fails_unchanged("file.recurse", tree, "/d/link");
}

#[test]
fn a_dry_run_of_directory_names_the_backup_and_the_file_that_it_replaces() {
    let host = Sandbox::new("touch d old");
    let directory = json!({"name": "/d", "backupname": "/old", "force": true});
    assert_eq!(
        host.run("file.directory", &directory, true).changes,
        json!({
            "/d": {"directory": "new"},
            "backup": "/d would be renamed to /old",
            "forced": "Existing file at backup path /old would be removed",
        })
    );
}
