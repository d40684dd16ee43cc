//! Tests of the `git.*` states and functions. The upstream repository is the sandbox's directory
//! `up`.

use super::sandbox::{Sandbox, with};
use serde_json::{Value, json};

const LATEST: &str = "git.latest";

const COMMIT: &str = "git -c user.name=a -c user.email=a@b commit -qam next";

/// Creates a sandbox with an upstream repository, and returns it with the state arguments that
/// clone the repository to `/w`.
///
/// The file `f` contains "2" on the branch `main`, and "1" on the branch `old` and at the tag `v1`.
fn upstream() -> (Sandbox, Value) {
    let host = Sandbox::new(&format!(
        "git init -b main up; cd up; echo 1 >f; git add f; {COMMIT}; git branch old
         git -c user.name=a -c user.email=a@b tag -m one v1; echo 2 >f; {COMMIT}"
    ));
    let clone = json!({"name": format!("file://{}", host.real_path("/up")), "target": "/w"});
    (host, clone)
}

/// Checks `git.latest` as its remote changes. `/up` is the remote repository, `/w` is the working
/// copy, and `clone` holds the state's arguments.
#[test]
fn a_clone_follows_its_remote_and_loses_nothing_unless_forced() {
    let (host, clone) = upstream();

    // A directory with other content is replaced only with `force_clone`.
    host.sh("mkdir w; touch w/x");
    host.assert_fails_unchanged(LATEST, clone.clone(), "is non-empty and is not a git repository");
    host.assert_fails_unchanged(
        LATEST,
        with(&clone, json!({"force_clone": true, "rev": "no"})),
        "No revision matching",
    );
    host.assert_converges(LATEST, with(&clone, json!({"force_clone": true})));

    // The clone follows new commits and tags, unless `update_head` is off.
    host.sh(&format!("cd up; echo 3 >f; {COMMIT}"));
    host.assert_in_sync(LATEST, with(&clone, json!({"update_head": false})));
    host.sh("cd up; git tag v3; git tag -d v1");
    let changes = host.assert_converges(LATEST, clone.clone());
    assert_eq!([&changes["new_tags"][0], &changes["deleted_tags"][0]], ["v3", "v1"]);
    assert_eq!(host.sh("cat w/f; echo mine >w/f"), "3");

    // Local edits and a rewritten upstream history are not overridden by default.
    host.assert_in_sync(LATEST, with(&clone, json!({"force_reset": "remote-changes"})));
    host.sh(&format!("cd up; echo 4 >f; {COMMIT}"));
    host.assert_fails(LATEST, clone.clone(), "would discard uncommitted changes: set force_reset");
    host.sh(&format!("cd up; echo 5 >f; {COMMIT} --amend"));
    host.assert_fails(LATEST, clone.clone(), "set force_fetch to True");
    assert_eq!(host.sh("cat w/f"), "mine");

    // The force options override both. An older revision needs its own branch.
    host.assert_converges(LATEST, with(&clone, json!({"force_reset": true, "force_fetch": true})));
    host.assert_fails(LATEST, with(&clone, json!({"rev": "old"})), "not a fast-forward");
    host.assert_converges(LATEST, with(&clone, json!({"rev": "old", "branch": "b"})));
    assert_eq!(host.sh("cd w; cat f; git status -sb; git show main:f"), "1\n## b...origin/old\n5");
}

/// Checks `git.latest` with four clones of the repository `/up`: a shallow one in `/s`, a mirror in
/// `/m`, one at a tag in `/w`, and one at a commit in `/c`.
#[test]
fn tags_and_commits_stay_fixed_while_shallow_clones_and_mirrors_follow() {
    let (host, clone) = upstream();
    let moving = [
        json!({"target": "/s", "rev": "main", "depth": 1, "remote": "o"}),
        json!({"target": "/m", "mirror": true}),
    ];
    let fixed = [
        json!({"rev": "v1"}),
        json!({"target": "/c", "rev": host.sh("git -C up rev-parse --short old")}),
    ];
    for overrides in moving.iter().chain(&fixed) {
        host.assert_converges(LATEST, with(&clone, overrides.clone()));
    }

    // After a new upstream commit, only the shallow clone and the mirror move.
    host.sh(&format!("cd up; echo 3 >f; {COMMIT}"));
    for overrides in moving {
        host.assert_converges(LATEST, with(&clone, overrides));
    }

    // The output is the file `f` in each of the four clones, and then the number of commits in the
    // shallow clone.
    assert_eq!(
        host.sh("cat w/f c/f s/f; git -C m show main:f; git -C s rev-list --count --all"),
        "1\n1\n3\n3\n2"
    );

    // Conflicting arguments are rejected.
    host.assert_fails_unchanged(
        LATEST,
        with(&clone, json!({"bare": true, "rev": "v1"})),
        "rev is not compatible",
    );
    host.assert_fails_unchanged(
        LATEST,
        with(&clone, json!({"https_user": "me"})),
        "https_user requires a repository URL",
    );
}

#[test]
fn a_clone_that_was_killed_is_completed() {
    let (host, clone) = upstream();
    for partial_clone in ["git init -b main w", "git clone --no-checkout up w"] {
        host.sh(partial_clone);
        host.assert_converges(LATEST, clone.clone());
        assert_eq!(host.sh("cat w/f; rm -rf w"), "2");
        host.sh(partial_clone);
        host.assert_converges("git.cloned", clone.clone());
        assert_eq!(host.sh("cat w/f; rm -rf w"), "2");
    }
}

#[test]
fn config_states_and_execution_functions_work_on_a_clone() {
    let (host, clone) = upstream();

    // `git.cloned` clones and switches branches. The config states set and unset the key `a.b`.
    host.assert_converges("git.cloned", clone.clone());
    host.assert_converges("git.cloned", with(&clone, json!({"branch": "old"})));
    let key = json!({"name": "a.b", "repo": "/w"});
    host.assert_fails_unchanged(
        "git.config_set",
        key.clone(),
        "exactly one of value and multivar is required",
    );
    host.assert_converges("git.config_set", with(&key, json!({"multivar": ["-1", "2"]})));
    host.assert_fails_unchanged("git.config_unset", key.clone(), "has several values: set 'all'");
    host.assert_converges("git.config_unset", with(&key, json!({"value_regex": "2"})));
    assert_eq!(host.call("git.config_get a.b /w all=True"), json!(["-1"]));

    // Commit and push a change in `/w`, and pull it into a second clone `/c`. In a call, `@` stands
    // for the sandbox's real path.
    host.sh("echo x | tee w/f w/g");
    assert_eq!(host.call("git.status /w"), json!({"modified": ["f"], "untracked": ["g"]}));
    let lines = "clone / @/up c; config_set user.name a cwd=/w; config_set user.email b cwd=/w; \
                 reset /w --hard; add /w g; commit /w more; merge /w main; push /w origin old; \
                 fetch /c; checkout /c old; pull /c --ff-only; branch /c b; init /i True; \
                 config_unset a.b cwd=/w";
    for line in lines.split(';') {
        host.call(&format!("git.{}", line.trim()));
    }
    assert_eq!(host.sh("cat c/f c/g; test -d i/refs"), "2\nx");
    assert_eq!(host.call("git.revision /c"), host.call("git.ls_remote /c")["refs/heads/old"]);
    assert_eq!(host.call("git.list_branches /c"), json!(["b", "main", "old"]));
    assert_eq!(
        [host.call("git.current_branch /c"), host.call("git.describe /c main^")],
        ["old", "v1"]
    );

    // Credentials in remote URLs are redacted.
    host.sh("git -C c remote add x https://me:pw@example.org/x");
    assert_eq!(host.call("git.remotes /c")["x"]["push"], "https://<redacted>@example.org/x");
}

#[test]
fn submodules_are_checked_out() {
    let (host, clone) = upstream();
    let (url, _) = host.serve();
    host.sh(&format!(
        "git clone --bare up srv/s; git -C srv/s update-server-info; cd up; \
         git submodule add {url}/s; {COMMIT}"
    ));
    host.assert_converges(LATEST, clone.clone());
    assert_eq!(
        host.assert_converges(LATEST, with(&clone, json!({"submodules": true}))),
        json!({"submodules": true})
    );
    assert_eq!(host.sh("cat w/s/f"), "2");
}

#[test]
fn work_that_is_on_no_branch_or_in_no_index_is_kept() {
    let (host, clone) = upstream();
    for (work, expected_error) in [
        ("git init -b main w; echo mine >w/f".to_owned(), "would be overwritten"),
        (
            format!("git clone up w; cd w; echo mine >f; {COMMIT}; rm .git/index"),
            "has no index file, probably because",
        ),
        (
            format!("git clone up w; cd w; git checkout --detach; echo mine >f; {COMMIT}"),
            "would discard local commits",
        ),
    ] {
        host.sh(&work);
        host.assert_fails(LATEST, with(&clone, json!({"branch": "main"})), expected_error);
        assert_eq!(host.sh("cat w/f; rm -rf w"), "mine");
    }
}

#[test]
fn an_argument_that_salt_has_dropped_fails_its_state_and_not_the_run() {
    let arguments = json!({"name": "/origin", "target": "/clone", "force": true});
    let state = saltern_modules::find_state("git.latest").expect("a state");
    assert!(state.bind(arguments.as_object().expect("a mapping")).is_ok());
    Sandbox::new("").assert_fails_unchanged(
        "git.latest",
        arguments,
        "the parameter force is no longer supported, as in Salt; use",
    );
}

#[test]
fn a_remote_without_its_default_branch_is_cloned_only_to_a_named_branch() {
    let (host, clone) = upstream();
    host.sh("git -C up symbolic-ref HEAD refs/heads/gone");

    host.assert_fails_unchanged(
        LATEST,
        with(&clone, json!({"rev": "old"})),
        "The remote's HEAD names a branch that does not exist; correct the remote's default branch",
    );
    host.assert_converges(LATEST, with(&clone, json!({"rev": "old", "branch": "old"})));
}

#[test]
fn a_checkout_needs_a_revision_or_a_new_branch() {
    let (host, _) = upstream();
    host.assert_call_fails("git.checkout /up", "is required unless -b or -B in opts");
    host.call("git.checkout /up opts='-b new'");
    assert_eq!(host.call("git.current_branch /up"), "new");
}

#[test]
fn a_clone_follows_a_new_remote_with_another_history() {
    let (host, clone) = upstream();
    host.assert_converges(LATEST, clone.clone());
    host.sh(&format!("git init -b main other; cd other; echo new >f; git add f; {COMMIT}"));

    let url = format!("file://{}", host.real_path("/other"));
    host.assert_converges(LATEST, with(&clone, json!({"name": url, "force_reset": true})));
    assert_eq!(host.sh("cat w/f"), "new");
}

#[test]
fn a_damaged_repository_keeps_its_files_even_if_forced() {
    let host = Sandbox::new("mkdir -p w/.git; echo mine > w/work");

    host.assert_converges("git.present", json!({"name": "/w", "bare": false, "force": true}));

    assert_eq!(host.sh("cat w/work"), "mine");
}

#[test]
fn an_empty_repository_replaces_other_files_only_if_forced() {
    let host = Sandbox::new("mkdir d; touch d/x");
    let bare = json!({"name": "/d", "shared": 660});

    host.assert_fails_unchanged("git.present", bare.clone(), "set force to empty it");
    host.assert_converges("git.present", with(&bare, json!({"force": true})));
    assert_eq!(
        host.sh("git -C d config core.sharedRepository; ls d/x 2>/dev/null || true"),
        "0660"
    );

    host.assert_converges("git.present", json!({"name": "/w", "bare": false}));
}

#[test]
fn a_detached_clone_moves_between_tags_branches_and_commits() {
    let (host, clone) = upstream();
    let at = |rev: &str| with(&clone, json!({"rev": rev}));

    host.assert_converges("git.detached", at("v1"));
    assert_eq!(host.sh("cat w/f"), "1");

    host.sh(&format!("cd up; echo 3 >f; {COMMIT}"));
    host.assert_converges("git.detached", at("main"));
    assert_eq!(host.sh("cat w/f; git -C w branch --show-current; echo mine >w/f"), "3");

    host.assert_in_sync("git.detached", at("main"));
    host.assert_fails("git.detached", at("nonesuch"), "No revision matching");
    let old = at(&host.sh("git -C up rev-parse --short old"));
    host.assert_converges("git.detached", with(&old, json!({"hard_reset": true})));
    assert_eq!(host.sh("cat w/f"), "1");
}

#[test]
fn an_update_is_reported_as_in_salt() {
    let (host, clone) = upstream();
    let shallow = with(&clone, json!({"depth": 1}));
    host.assert_fails_unchanged(LATEST, shallow, "must be set to the name of a branch or tag");

    assert!(host.assert_converges("git.cloned", clone.clone()).get("revision").is_none());
    let missing = with(&clone, json!({"branch": "nonesuch"}));
    host.assert_fails("git.cloned", missing, "Failed to change branch to 'nonesuch'");

    host.sh(&format!("echo mine >w/f; cd up; echo 3 >f; {COMMIT}"));
    let changes = host.assert_converges(LATEST, with(&clone, json!({"force_reset": true})));
    assert!(changes.get("forced update").is_none(), "{changes}");
}

#[test]
fn functions_edit_history_remotes_and_work_trees() {
    let (host, clone) = upstream();
    host.assert_converges(LATEST, clone);
    let old = host.sh("git -C up rev-parse old");
    let author = "'git_opts=-c user.name=a -c user.email=a.example'";

    host.call(&format!("git.tag /up v2 message=two {author}"));
    host.sh("echo mine >w/f");
    for (line, expected) in [
        ("git.fetch /w", json!({"new tags": ["v2"]})),
        ("git.rev_parse /w HEAD opts=--abbrev-ref", json!("main")),
        ("git.symbolic_ref /w HEAD", json!("refs/heads/main")),
        ("git.merge_base /up main,old", json!(old)),
        ("git.merge_base /up main,old is_ancestor=True", json!(false)),
        ("git.merge_tree /up main old", json!("")),
        ("git.diff /w opts=--name-only", json!("f")),
        ("git.config_set a.b c cwd=/w", json!(["c"])),
        ("git.config_set a.b d cwd=/w add=True", json!(["c", "d"])),
        ("git.config_get_regexp ^a d /w", json!({"a.b": ["d"]})),
        ("git.remote_set /w /a other push_url=/b", json!({"fetch": "/a", "push": "/b"})),
        ("git.archive /w /w.tar", json!(true)),
        ("git.submodule /w status", json!("")),
    ] {
        assert_eq!(host.call(line), expected, "{line}");
    }
    assert_eq!(host.sh("tar -xOf w.tar w/f"), "2");

    host.call(&format!("git.stash /w {author}"));
    host.call("git.rebase /w origin/main");
    assert_eq!(host.call("git.rm /w f"), "rm 'f'");

    host.call("git.worktree_add /w /next");
    host.call("git.worktree_rm /next");
    assert!(host.call("git.worktree_prune /w").to_string().contains("worktrees/next"));

    host.assert_call_fails("git.worktree_rm /w", "is not a git worktree");
    host.assert_call_fails("git.remote_get /w nonesuch", "The repository has no remote");
    host.assert_call_fails("git.diff /w /etc/passwd f", "could lead outside the repository");
    host.assert_call_fails("git.rebase /w opts=--exec=id", "unsupported option");
    host.assert_call_fails("git.config_set a.b c", "argument required unless global=True");
    host.assert_call_fails("git.config_set a.b c d /w", "Only one of 'value' and 'multivar'");
}
