//! Tests of checking git remotes out into directories, with real repositories on this machine.

use saltern_repository::boundary::{Boundary, LinkPolicy};
use saltern_repository::remote::{
    Checkout, CheckoutError, CredentialStore, Remote, WrittenRemotes, check_out,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;
use std::time::SystemTime;
use tempfile::TempDir;

/// A script that gives the branch `bad` a commit with the path `..`, which git refuses to write.
const BREAK_BRANCH: &str = r#"
    tree=$(printf '040000 tree %s\t..\n' "$(git rev-parse HEAD:salt)" | git mktree)
    git branch -f bad "$(git commit-tree -m bad "$tree")""#;

/// A temporary directory with the repository `origin`, whose branch `main` has `salt/a.sls`.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(TempDir::new().expect("a directory"));
        fs::create_dir_all(site.0.path().join("origin/salt")).expect("created");
        site.shell("git init -q -b main; echo one > salt/a.sls; commit");
        site
    }

    /// Runs `script` in the repository. Its function `commit` commits all files.
    fn shell(&self, script: &str) {
        let script = format!("commit() {{ git add -A; git commit -qm change; }}; {script}");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(self.0.path().join("origin"));
        for role in ["AUTHOR", "COMMITTER"] {
            shell.env(format!("GIT_{role}_NAME"), "a").env(format!("GIT_{role}_EMAIL"), "a@a");
        }

        let output = shell.output().expect("ran");
        assert!(output.status.success(), "{output:?}");
    }

    /// Checks the repository out with the `options` of an entry of `gitfs_remotes`.
    fn check_out(&self, options: Value, may_fetch: bool) -> Result<Checkout, CheckoutError> {
        let url = format!("file://{}/origin", self.0.path().display());
        let cache = self.0.path().join("cache");
        Ok(check_out(&remotes(&url, options), &BTreeSet::new(), &cache, may_fetch)?.remove(0))
    }

    fn fetch(&self) -> Checkout {
        self.check_out(json!({}), true).expect("checked out")
    }
}

fn remotes(url: &str, options: Value) -> Vec<Remote> {
    let entry = serde_json::from_value(json!({ url: options })).expect("an entry");
    let written = WrittenRemotes { files: vec![entry], ..WrittenRemotes::default() };
    written.resolve(CredentialStore::Configuration).expect("valid").files
}

fn read(checkout: &Checkout, environment: &str, path: &str) -> String {
    fs::read_to_string(checkout.dirs[environment].join(path)).expect(path)
}

#[test]
fn branches_and_tags_become_environments_with_their_root_and_mountpoint() {
    let site = Site::new();
    site.shell("git tag -am first v1; git checkout -qb dev; echo two > salt/a.sls; commit");
    site.shell("git checkout -qb docs; git mv salt text; commit");
    let options =
        json!({"root": "salt", "mountpoint": "salt://x/y", "ref_types": ["branch", "tag"]});

    let checkout = site.check_out(options, true).expect("checked out");

    assert_eq!(read(&checkout, "base", "x/y/a.sls"), "one\n");
    assert_eq!(read(&checkout, "v1", "x/y/a.sls"), "one\n");
    assert_eq!(read(&checkout, "dev", "x/y/a.sls"), "two\n");
    assert_eq!(fs::read_dir(&checkout.dirs["docs"]).expect("listed").count(), 0);
}

#[test]
fn a_new_commit_is_fetched_on_request_and_leaves_the_old_files_alone() {
    let site = Site::new();
    let old = site.fetch();
    site.shell("echo two > salt/a.sls; commit");

    assert_eq!(site.check_out(json!({}), false).expect("stored"), old);
    assert_eq!(read(&site.fetch(), "base", "salt/a.sls"), "two\n");
    assert_eq!(read(&old, "base", "salt/a.sls"), "one\n");
}

#[test]
fn a_tree_is_deleted_when_it_has_been_unused_for_long() {
    let site = Site::new();
    let old = site.fetch();
    site.shell("echo two > salt/a.sls; commit");
    let dir = File::open(&old.dirs["base"]).expect("opened");
    dir.set_modified(SystemTime::UNIX_EPOCH).expect("aged");

    site.fetch();
    site.shell("echo three > salt/a.sls; commit");

    assert!(!old.dirs["base"].exists());
    assert_eq!(read(&site.fetch(), "base", "salt/a.sls"), "three\n");
}

#[test]
fn a_dead_remote_keeps_its_last_checkout_and_fails_without_one() {
    let site = Site::new();
    let old = site.fetch();
    site.shell("rm -rf .git");

    let stale = site.fetch();
    let error = site.check_out(json!({"root": "salt"}), true).expect_err("no checkout");

    assert_eq!(stale.dirs, old.dirs);
    assert!(stale.warnings[0].contains("may be out of date: git failed"));
    assert!(error.to_string().contains("/origin: git failed"), "{error}");
}

#[test]
fn a_commit_that_cannot_be_fetched_keeps_the_last_checkout() {
    let site = Site::new();
    let old = site.fetch();
    site.shell(
        "echo two > salt/a.sls; commit
         rm -f .git/objects/$(git rev-parse HEAD:salt/a.sls | sed 's,..,&/,')",
    );

    let stale = site.fetch();

    assert_eq!(stale.dirs, old.dirs);
    assert!(stale.warnings[0].contains("cannot check out refs/heads/main"), "{stale:?}");
}

#[test]
fn a_branch_with_a_forbidden_path_fails_alone_until_it_is_repaired() {
    let site = Site::new();
    site.shell(BREAK_BRANCH);

    let first = site.fetch();
    site.shell("echo two > salt/a.sls; commit");
    let second = site.fetch();

    let incoming = first.dirs["base"].join("../../incoming");
    assert_eq!(read(&first, "base", "salt/a.sls"), "one\n");
    assert_eq!(read(&second, "base", "salt/a.sls"), "two\n");
    assert!(second.failed["bad"].cause.contains("cannot check out refs/heads/bad"), "{second:?}");
    assert!(!second.dirs.contains_key("bad") && second.warnings.is_empty(), "{second:?}");
    assert_eq!(fs::read_dir(incoming).expect("listed").count(), 0);

    site.shell("git branch -f bad main");
    assert_eq!(read(&site.fetch(), "bad", "salt/a.sls"), "two\n");
}

#[test]
fn a_branch_that_cannot_be_fetched_fails_alone() {
    let site = Site::new();
    site.shell(
        "git checkout -qb dev; echo two > salt/a.sls; commit
         git checkout -qb bad; echo three > salt/a.sls; commit
         rm -f .git/objects/$(git rev-parse HEAD:salt/a.sls | sed 's,..,&/,')",
    );

    let checkout = site.fetch();

    assert_eq!(read(&checkout, "base", "salt/a.sls"), "one\n");
    assert_eq!(read(&checkout, "dev", "salt/a.sls"), "two\n");
    assert_eq!(Vec::from_iter(checkout.failed.keys()), ["bad"]);
}

#[test]
fn a_branch_that_breaks_keeps_its_last_files_while_the_others_move_on() {
    let site = Site::new();
    site.shell("git branch bad");
    site.fetch();
    site.shell("echo two > salt/a.sls; commit");
    site.shell(BREAK_BRANCH);

    for may_fetch in [true, true, false] {
        let checkout = site.check_out(json!({}), may_fetch).expect("checked out");

        assert_eq!(read(&checkout, "base", "salt/a.sls"), "two\n");
        assert_eq!(read(&checkout, "bad", "salt/a.sls"), "one\n");
        assert!(checkout.warnings[0].contains("environment bad"), "{checkout:?}");
    }
}

#[test]
fn a_failed_environment_is_remembered_without_the_remote() {
    let site = Site::new();
    site.shell(BREAK_BRANCH);
    let old = site.fetch();
    site.shell("rm -rf .git");

    let stale = site.fetch();

    assert_eq!(site.check_out(json!({}), false).expect("stored"), old);
    assert_eq!(stale.dirs, old.dirs);
    assert_eq!(stale.failed, old.failed);
}

#[test]
fn a_fetch_deletes_the_copy_of_a_key_that_no_process_uses() {
    let site = Site::new();
    site.fetch();
    let copy = site.0.path().join("cache/logins/key");
    fs::write(&copy, "secret").expect("written");
    let lock = File::open(site.0.path().join("cache/logins.lock")).expect("opened");

    lock.lock_shared().expect("locked");
    site.fetch();
    assert!(copy.exists());

    lock.unlock().expect("unlocked");
    site.fetch();
    assert!(!copy.exists());
}

#[test]
fn the_last_checkout_is_available_while_another_process_fetches() {
    let site = Site::new();
    let old = site.fetch();
    let lock = File::open(old.dirs["base"].join("../../lock")).expect("opened");
    lock.lock().expect("locked");

    assert_eq!(site.check_out(json!({}), false).expect("stored"), old);
}

#[test]
fn a_missing_ref_that_the_options_name_fails_its_environment() {
    let site = Site::new();

    let checkout = site.check_out(json!({"base": "prod"}), true).expect("checked out");

    let error = &checkout.failed["base"];
    assert_eq!(read(&checkout, "main", "salt/a.sls"), "one\n");
    assert!(error.cause.starts_with("it has no branch or tag prod"), "{error}");
}

#[test]
fn concurrent_callers_get_the_same_complete_checkout() {
    let site = Site::new();

    let checkouts = std::thread::scope(|scope| {
        let callers = [(); 3].map(|()| scope.spawn(|| site.fetch()));
        callers.map(|caller| caller.join().expect("finished"))
    });

    assert!(checkouts.iter().all(|checkout| *checkout == checkouts[0]));
    assert_eq!(read(&checkouts[0], "base", "salt/a.sls"), "one\n");
}

#[test]
fn a_repository_can_neither_change_its_bytes_nor_lead_out_of_its_tree() {
    let site = Site::new();
    site.shell("echo '$Id$' > b; ln -s /etc/passwd link; commit");
    site.shell("echo 'b text eol=crlf ident' > .gitattributes; commit");

    let checkout = site.fetch();

    let links = LinkPolicy::default();
    let boundary = Boundary::new(&checkout.dirs["base"], &links, &[]).expect("a directory");
    assert_eq!(read(&checkout, "base", "b"), "$Id$\n");
    assert!(boundary.resolve("link").is_err());
}

#[test]
fn an_error_does_not_repeat_the_password() {
    let cache = TempDir::new().expect("a directory");
    let remotes = remotes("https://127.0.0.1:1/salt", json!({"password": "hunter2"}));

    let error = check_out(&remotes, &BTreeSet::new(), cache.path(), true).expect_err("no server");

    assert!(!format!("{error} {remotes:?}").contains("hunter2"), "{error}");
}
