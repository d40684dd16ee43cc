//! Checks `jepsen/select-tests`, and the names of tests and paths that it and `ops/test` rely on.

use super::source::{File, repository};
use crate::{assert_clean, assert_one_complaint};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// The file that lists the optional tests, with their durations and the paths that they cover.
const LIST: &str = "jepsen/optional-tests.txt";
/// The script that selects optional tests for a commit.
const SCRIPT: &str = "jepsen/select-tests";

/// The reason that `jepsen/select-tests` prints when a change requires a test that compares Saltern
/// with stock Salt.
const COMPARISON: &str = "compares the change with stock Salt";

/// Returns the text of the file at `path`.
fn text_of<'a>(files: &'a [File], path: &str) -> &'a str {
    &files.iter().find(|file| file.path == path).expect(path).text
}

/// Returns the value of the numeric constant `name` in the script `jepsen/select-tests`.
fn script_constant(name: &str) -> u32 {
    let script = include_str!("../../select-tests");
    let prefix = format!("readonly {name}=");
    let value = script.lines().find_map(|line| line.strip_prefix(&prefix)).expect(name);
    value.parse().expect("a number")
}

/// Returns the names that nextest gives to the tests in `file`, if that is an integration test.
///
/// Only inline modules at the top level of the file are recognised.
fn test_names(file: &File) -> Vec<String> {
    // The file `CRATE/tests/BINARY/a/b.rs` holds the module `a::b`.
    let Some((_, below_tests)) = file.path.split_once("/tests/") else { return Vec::new() };
    let Some((_, below_binary)) = below_tests.split_once('/') else { return Vec::new() };
    let Some(module_path) = below_binary.strip_suffix(".rs") else { return Vec::new() };
    let module = module_path.trim_end_matches("/mod").replace('/', "::");

    let mut names = Vec::new();
    let mut prefix = module.clone();
    let mut follows_test_attribute = false;
    for line in file.text.lines() {
        if let Some(inline) = line.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(" {")) {
            prefix = format!("{module}::{inline}");
        } else if line == "}" {
            prefix.clone_from(&module);
        } else if line.contains("#[test]") || line.contains("#[tokio::test") {
            follows_test_attribute = true;
        } else if follows_test_attribute && let Some((_, signature)) = line.split_once("fn ") {
            let function = signature.split('(').next().unwrap_or_default();
            names.push(format!("{prefix}::{function}"));
            follows_test_attribute = false;
        }
    }

    names
}

/// Returns a complaint for each test name prefix or path prefix, in the list of optional tests or
/// in `ops/test`, that matches nothing.
fn stale_prefixes(files: &[File]) -> Vec<String> {
    let tests: Vec<String> = files.iter().flat_map(test_names).collect();
    let mut complaints = Vec::new();

    for source in [LIST, "ops/test"] {
        let lines = text_of(files, source).lines().filter(|line| !line.starts_with('#'));
        for word in lines.flat_map(str::split_whitespace) {
            let is_test = word.contains("::") && word.starts_with(char::is_alphabetic);
            if is_test && !word.contains('(') && !tests.iter().any(|test| test.starts_with(word)) {
                complaints.push(format!("{source}: no test's name begins with {word}"));
            }

            let is_path = source == LIST && word.contains('/');
            if is_path && !files.iter().any(|file| file.path.starts_with(word)) {
                complaints.push(format!("{source}: no path begins with {word}"));
            }
        }
    }

    complaints
}

#[test]
fn every_listed_test_and_path_exists() {
    assert_clean(stale_prefixes(&repository()));

    let with_list = |list| {
        let test = "mod slow {\n    #[test]\n    fn holds() {}\n}\n";
        stale_prefixes(&[
            File::fake("store/tests/store/log/mod.rs", test),
            File::fake("ops/test", ""),
            File::fake(LIST, list),
        ])
    };

    assert_clean(with_list("log::slow::holds 30 store/tests"));
    assert_one_complaint(&with_list("log::holds 30 store/tests"), &["log::holds"]);
    assert_one_complaint(&with_list("log::slow:: 30 store/gone"), &["store/gone"]);
}

/// A temporary directory with copies of `jepsen/select-tests` and the list of optional tests.
struct Checkout(TempDir);

impl Checkout {
    /// Creates a checkout that is not a git repository.
    fn without_git() -> Self {
        let checkout = Self(tempfile::tempdir().expect("a directory"));
        let jepsen = Path::new(env!("CARGO_MANIFEST_DIR")).display();
        checkout
            .run(&format!("mkdir jepsen; cp '{jepsen}/../{SCRIPT}' '{jepsen}/../{LIST}' jepsen"));
        checkout
    }

    /// Creates a repository whose recent commits change nothing.
    fn with_history() -> Self {
        let checkout = Self::without_git();
        checkout.run("git init -q; git add .; git commit -qm first");
        checkout.add_empty_commits(script_constant("RECENT_COMMITS"));
        checkout
    }

    fn add_empty_commits(&self, count: u32) {
        self.run(&format!("for _ in $(seq {count}); do git commit -qm empty --allow-empty; done"));
    }

    /// Runs shell commands in the directory and returns their output. Panics if one fails.
    ///
    /// Git gets fixed authors and dates, so the commit hashes are the same in every run.
    fn run(&self, commands: &str) -> String {
        let mut shell = Command::new("bash");
        shell.args(["-ec", commands]).current_dir(self.0.path()).env_clear();
        shell.env("PATH", std::env::var_os("PATH").expect("PATH is set"));
        shell.env("GIT_CONFIG_NOSYSTEM", "1");
        for role in ["AUTHOR", "COMMITTER"] {
            shell.env(format!("GIT_{role}_NAME"), "Test");
            shell.env(format!("GIT_{role}_EMAIL"), "test@example.org");
            shell.env(format!("GIT_{role}_DATE"), "2026-01-01T00:00:00Z");
        }

        let output = shell.output().expect("bash runs");
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("UTF-8")
    }
}

#[test]
fn a_commit_gets_the_same_tests_in_every_clone() {
    let checkout = Checkout::with_history();
    let selection = checkout.run(SCRIPT);

    assert!(!selection.is_empty());
    assert_eq!(checkout.run(SCRIPT), selection);
    assert_eq!(checkout.run(&format!("git clone -q . other; other/{SCRIPT}")), selection);
}

#[test]
fn commits_get_different_tests_within_the_budget() {
    let checkout = Checkout::with_history();

    let mut selections = BTreeSet::new();
    for _ in 0..5 {
        checkout.add_empty_commits(1);
        selections.insert(checkout.run(SCRIPT));
    }

    assert!(selections.len() > 1, "{selections:?}");
    for selection in selections {
        let durations = selection.lines().filter_map(|line| line.split_whitespace().nth(1));
        let total: u32 = durations.map(|seconds| seconds.parse::<u32>().expect("seconds")).sum();
        assert!(total <= script_constant("BUDGET_SECONDS"), "{selection}");
    }
}

#[test]
fn an_uncommitted_change_to_states_pillar_or_files_selects_a_comparison() {
    let checkout = Checkout::with_history();
    assert!(!checkout.run(SCRIPT).contains(COMPARISON));

    for directory in
        ["minion/modules", "minion/states", "minion/sls", "cluster/pillar", "cluster/fileserver"]
    {
        checkout.run(&format!("mkdir -p {directory}; touch {directory}/new.rs"));
        assert!(checkout.run(SCRIPT).contains(COMPARISON), "{directory}");
        checkout.run(&format!("rm {directory}/new.rs"));
    }
}

#[test]
fn a_commit_counts_as_the_change_while_it_is_recent() {
    let checkout = Checkout::with_history();
    checkout
        .run("mkdir -p minion/modules; touch minion/modules/new.rs; git add .; git commit -qm new");

    checkout.add_empty_commits(script_constant("RECENT_COMMITS") - 1);
    assert!(checkout.run(SCRIPT).contains(COMPARISON));

    checkout.add_empty_commits(1);
    assert!(!checkout.run(SCRIPT).contains(COMPARISON));
}

#[test]
fn everything_counts_as_changed_outside_a_repository() {
    let selection = Checkout::without_git().run(SCRIPT);

    assert!(selection.contains(COMPARISON), "{selection}");
    assert_eq!(Checkout::without_git().run(SCRIPT), selection);
}
