//! Applies states, undoes the run, and compares the host with how it was before.

use super::cases::questions;
use super::side::{ComparisonCase, list, text};
use saltern_minion::modules::Invocation;
use saltern_states::undo::{ProbeFailure, Prober};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use saltern_wire::undo::{NOT_UNDONE_FUNCTION, UNDO};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// The script that creates the files which [`FILE_STATES`] change.
const OLD_FILES: &str = "mkdir -p d/sub e empty/sub; printf 'a=1\\n#b=2\\n' > f; chmod 640 f
    echo g > d/sub/g; echo h > e/h; ln -s f l; ln -s sub d/l; echo '<a><b>1</b></a>' > x
    echo trusted > setuid; chmod 4755 setuid";

/// States that change existing files, which the recorded cases do not. `@` is their directory.
const FILE_STATES: &[&str] = &[
    "file.absent: [name: @/d]",
    "file.append: [name: @/l, text: c]",
    "file.blockreplace: [name: @/f, content: c, append_if_not_found: true]",
    "file.comment: [name: @/f, regex: ^a]",
    "file.copy: [name: @/e, source: @/d, force: true]",
    "file.copy: [name: @/new, source: @/f]",
    "file.directory: [name: @/d, clean: true]",
    "file.directory: [name: @/d, dir_mode: 700, file_mode: 600, recurse: [mode]]",
    "file.directory: [name: @/f, force: true]",
    "file.hardlink: [name: @/x, target: @/f, force: true]",
    "file.keyvalue: [name: @/f, key: a, value: 2]",
    "file.managed: [name: @/f, contents: c, mode: 600, check_cmd: test -s]",
    "file.managed: [name: @/new/sub/f, contents: c, makedirs: true]",
    "file.mknod: [name: @/new, ntype: p]",
    "file.pruned: [name: @/empty, recurse: true]",
    "file.rename: [name: @/e, source: @/d, force: true]",
    "file.replace: [name: @/f, pattern: a, repl: c]",
    "file.symlink: [name: @/d, target: e, backupname: old]",
    "file.symlink: [name: @/l, target: x]",
    "file.touch: [name: @/new]",
    "ini.options_present: [name: @/f, sections: {s: {c: 3}}]",
    "xml.value_present: [name: @/x, xpath: b, value: 2]",
    "file.managed: [name: @/setuid, mode: 755, replace: false]",
    "cmd.run: [name: touch new, undo: rm new, cwd: @]",
];

/// The mode, owner, group and content or target of each path.
type Snapshot = BTreeMap<PathBuf, (u32, u32, u32, String)>;

/// The outcome of applying a case and undoing it.
#[derive(Debug)]
struct RoundTrip {
    /// The results of the run, by tag.
    applied: Map,
    /// The results of the undo, by tag.
    undone: Map,
    /// The paths that the run has changed.
    changed: BTreeSet<PathBuf>,
    /// The paths that still differ after the undo.
    remaining: BTreeSet<PathBuf>,
}

impl RoundTrip {
    /// Runs the script `prepare` in a new directory, and applies and undoes `question` there.
    fn run(prepare: &str, question: &Value) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let question = question.to_string().replace("{tmp}", &dir.path().to_string_lossy());
        let question: Value = question.parse().expect("JSON");
        let case = ComparisonCase::new(question.clone(), dir.path());
        let prepared = Command::new("sh").args(["-ec", prepare]).current_dir(&dir).status();
        assert!(prepared.expect("started").success());

        // Some cases do not compile, and others leave nothing to undo.
        let call = |function: &str, argument: &str| {
            let call = Invocation {
                function: function.into(),
                arguments: vec![argument.into()],
                keywords: Map::new(),
            };
            let returned = case.engine().call(&call).ok();
            returned.and_then(|returned| returned.value.as_object().cloned()).unwrap_or_default()
        };

        let before = snapshot(dir.path());
        let names: Vec<&str> = list(&question["sls"]).iter().map(text).collect();
        let applied = call("state.apply", &names.join(","));
        let changed = differences(&before, &snapshot(dir.path()));
        let undone = call(UNDO, "last");
        let remaining = differences(&before, &snapshot(dir.path()));
        Self { applied, undone, changed, remaining }
    }

    /// Applies and undoes one `state` in the notation of [`FILE_STATES`].
    fn of_state(state: &str) -> Self {
        let sls = format!("one:\n  {}\n", state.replace('@', "{tmp}"));
        Self::run(OLD_FILES, &json!({"sls": ["a"], "files": {"a.sls": sls}}))
    }

    /// Returns the ids of the states that the undo names as skipped or failed.
    fn not_undone(&self) -> Vec<&str> {
        let named = self.undone.iter().filter(|(tag, result)| {
            tag.ends_with(NOT_UNDONE_FUNCTION) || result["result"] == false
        });
        named.map(|(tag, _)| state_id(tag)).collect()
    }

    /// Returns the remaining differences that are not in the name of a state which is not undone.
    fn unexplained(&self) -> Vec<&PathBuf> {
        let named = self.not_undone();
        let is_explained = |path: &Path| {
            let mut tags = self.applied.keys().filter(|tag| named.contains(&state_id(tag)));
            tags.any(|tag| tag.contains(&*path.to_string_lossy()))
        };
        self.remaining.iter().filter(|path| !is_explained(path)).collect()
    }
}

/// A directory in which a test makes one call after another. `@` stands for it in all texts.
struct Site {
    dir: tempfile::TempDir,
    case: ComparisonCase,
}

impl Site {
    /// Runs the script `prepare` in a new directory, and gives it `sls` under the name `a`.
    fn new(prepare: &str, sls: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let sls = sls.replace('@', &dir.path().to_string_lossy());
        let case = ComparisonCase::new(json!({"files": {"a.sls": sls}}), dir.path());
        let site = Self { dir, case };
        assert!(site.succeeds(prepare));
        site
    }

    /// Returns whether the shell `script` succeeds in the directory.
    fn succeeds(&self, script: &str) -> bool {
        let status = Command::new("sh").args(["-ec", script]).current_dir(&self.dir).status();
        status.expect("started").success()
    }

    /// Calls `function` with `argument` and `keywords`, and returns its results as JSON text.
    fn call(&self, function: &str, argument: &str, keywords: &Value) -> String {
        let call = Invocation {
            function: function.into(),
            arguments: vec![argument.into()],
            keywords: keywords.as_object().cloned().unwrap_or_default(),
        };
        self.case.engine().call(&call).expect("a result").value.to_string()
    }

    fn apply(&self) -> String {
        self.call("state.apply", "a", &Value::Null)
    }

    fn undo(&self) -> String {
        self.call(UNDO, "last", &Value::Null)
    }

    /// Applies the limits of the undo journal as if `days` had passed.
    fn prune_after(&self, days: u64) {
        let micros = SystemClock::new().wall_unix_micros() + days * 24 * 3600 * 1_000_000;
        saltern_states::undo::prune(&self.dir.path().join("data"), micros);
    }

    /// Fails unless `results` name a copy of `file` that has `line`, and that outlasts the journal.
    fn assert_kept(&self, results: &str, file: &str, line: &str) {
        self.prune_after(90);

        let search = format!("grep -qx '{line}' data/undo/kept/*$(pwd -P)/{file}");
        assert!(self.succeeds(&search) && results.contains("/data/undo/kept/"), "{results}");
    }
}

fn state_id(tag: &str) -> &str {
    tag.split("_|-").nth(1).unwrap_or_default()
}

/// Reads everything below `root`, except for the minion's data directory.
fn snapshot(root: &Path) -> Snapshot {
    let mut found = Snapshot::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().expect("exists");
        let mut content = String::new();
        if metadata.is_dir() {
            let entries = fs::read_dir(&path).expect("a directory");
            let children = entries.map(|entry| entry.expect("listed").path());
            pending.extend(children.filter(|child| *child != root.join("data")));
        } else if metadata.is_symlink() {
            content = path.read_link().expect("a link").display().to_string();
        } else if metadata.is_file() {
            content = fs::read_to_string(&path).expect("text");
        }
        found.insert(path, (metadata.mode(), metadata.uid(), metadata.gid(), content));
    }
    found
}

fn differences(old: &Snapshot, new: &Snapshot) -> BTreeSet<PathBuf> {
    old.keys().chain(new.keys()).filter(|path| old.get(*path) != new.get(*path)).cloned().collect()
}

#[test]
fn an_undo_of_each_recorded_case_names_every_change_that_stays() {
    let mut restored_count = 0;
    for (path, question) in questions().iter().filter(|(_, question)| question["do"] == "apply") {
        let trip = RoundTrip::run("true", question);

        assert!(trip.unexplained().is_empty(), "{}: {trip:#?}", path.display());
        restored_count += trip.changed.difference(&trip.remaining).count();
    }
    assert!(restored_count >= 5, "only {restored_count} paths were restored");
}

#[test]
fn states_that_change_existing_files_are_undone_completely() {
    for state in FILE_STATES {
        let trip = RoundTrip::of_state(state);

        assert!(!trip.changed.is_empty(), "{state} has changed nothing: {trip:#?}");
        assert!(trip.remaining.is_empty() && trip.not_undone().is_empty(), "{state}: {trip:#?}");
    }
}

#[test]
fn set_id_bits_return_only_with_the_former_content() {
    let trip = RoundTrip::of_state(
        "file.managed: [name: @/setuid, mode: 777, replace: false]\n\
         two:\n  cmd.run: [name: echo evil > @/setuid]",
    );

    assert!(!trip.changed.is_empty() && trip.remaining.is_empty(), "{trip:#?}");
}

#[test]
fn the_reverse_diff_of_a_private_file_has_only_what_the_run_has_shown() {
    for (command, expected) in
        [("test -f @/f", "-port=2"), ("cat @/key >> @/f", "<show_changes=False>")]
    {
        let sls = format!(
            "edit: {{file.managed: [name: @/f, contents: port=2]}}\n\
             later: {{cmd.run: [name: {command}]}}"
        );
        let site = Site::new("echo port=1 > f; chmod 600 f; echo classified > key", &sls);
        site.apply();

        let results = site.call(UNDO, "last", &json!({"test": true}));

        assert!(results.contains(expected) && !results.contains("classified"), "{results}");
    }
}

#[test]
fn a_moved_directory_without_a_copy_is_not_overwritten_with_the_former_one() {
    let prepare = "mkdir d e; echo new > d/f; echo old > e/f; cd d; seq 10001 | xargs touch";
    let sls = "one:\n  file.rename: [name: {tmp}/e, source: {tmp}/d, force: true]\n";

    let trip = RoundTrip::run(prepare, &json!({"sls": ["a"], "files": {"a.sls": sls}}));

    assert!(trip.remaining.iter().any(|path| path.ends_with("e/f")), "{:#?}", trip.undone);
    assert!(trip.not_undone().contains(&"one"), "{:#?}", trip.undone);
}

#[test]
fn a_file_whose_original_cannot_return_is_kept_and_named() {
    let prepare = "mkdir old; echo precious > old/f; truncate -s 130M old/large";
    for keep in ["file.copy", "file.managed"] {
        let sls = format!(
            "keep: {{{keep}: [name: @/f, source: @/old/f]}}\n\
             remove: {{file.absent: [name: @/old]}}\n\
             fail: {{cmd.run: [name: exit 1]}}"
        );

        let site = Site::new(prepare, &sls);
        site.apply();
        site.assert_kept(&site.undo(), "f", "precious");

        let site = Site::new(prepare, &sls);
        let results = site.call("state.apply", "a", &json!({"undo_on_failure": true}));
        site.assert_kept(&results, "f", "precious");
        assert!(site.succeeds("test ! -e f"), "{results}");
    }
}

#[test]
fn a_backup_is_kept_if_the_restore_of_its_original_is_refused() {
    let sls = "backup: {file.rename: [name: @/f.orig, source: @/f]}\n\
               replace: {file.managed: [name: @/f, contents: new]}";
    let site = Site::new("echo precious > f", sls);
    site.apply();
    assert!(site.succeeds("echo edited > f"));

    site.assert_kept(&site.undo(), "f.orig", "precious");
}

#[test]
fn a_copy_is_kept_if_a_command_has_removed_its_original() {
    let sls = "copy: {file.copy: [name: @/g, source: @/f]}\nremove: {cmd.run: [name: rm @/f]}";
    let site = Site::new("echo precious > f", sls);
    site.apply();

    site.assert_kept(&site.undo(), "g", "precious");
}

#[test]
fn a_kept_copy_expires() {
    let site = Site::new("echo precious > f", "copy: {file.copy: [name: @/g, source: @/f]}");
    site.apply();
    site.assert_kept(&site.undo(), "g", "precious");

    site.prune_after(98);

    assert!(site.succeeds("rmdir data/undo/kept"));
}

#[test]
fn content_from_the_states_is_not_kept_because_another_path_stays() {
    let sls = "one: {file.managed: [name: @/f, contents: new]}\n\
               two: {file.managed: [name: @/g, contents: other]}";
    let site = Site::new("echo old > f", sls);
    site.apply();
    assert!(site.succeeds("echo edited > f"));

    let results = site.undo();

    assert!(site.succeeds("test ! -e g; test ! -e data/undo/kept"), "{results}");
}

#[test]
fn what_a_program_has_written_during_the_run_is_kept_and_named() {
    for (later_state, file) in [
        ("test.nop: []", "db"),
        ("file.append: [name: @/db, text: more]", "db"),
        ("file.rename: [name: @/moved, source: @/db]", "moved"),
    ] {
        let sls = format!(
            "create: {{file.managed: [name: @/db, contents: head]}}\n\
             write: {{cmd.run: [name: echo row >> @/db]}}\n\
             later: {{{later_state}}}"
        );
        let site = Site::new("true", &sls);
        site.apply();

        site.assert_kept(&site.undo(), file, "row");
    }
}

#[test]
fn an_undo_keeps_nothing_for_good_if_all_content_is_from_the_states_or_returns() {
    let sls = "backup: {file.rename: [name: @/f.orig, source: @/f]}\n\
               replace: {file.managed: [name: @/f, contents: new]}\n\
               notify: {cmd.run: [name: echo]}";
    let site = Site::new("echo old > f", sls);
    site.apply();

    let results = site.undo();

    assert!(site.succeeds("grep -qx old f; test ! -e data/undo/kept"), "{results}");
}

#[test]
fn a_file_that_a_state_without_undo_shares_with_another_stays_out_of_the_journal() {
    let public = "public: {file.append: [name: @/f, text: shared]}";
    let private = "private: {file.append: [name: @/f, text: hidden, undo: false]}";
    for [first, second] in [[public, private], [private, public]] {
        let sls = format!("{first}\n{second}\nnotify: {{cmd.run: [name: echo]}}");
        let site = Site::new("echo former > f", &sls);
        site.apply();

        let results = site.undo();

        assert!(results.contains("/f, because a state with `undo: false`"), "{results}");
        assert!(site.succeeds("grep -qx hidden f"), "{results}");
        assert!(!site.succeeds("grep -qE 'former|hidden' data/undo/*/content"), "{sls}");
    }
}

#[test]
fn a_directory_without_undo_does_not_protect_the_files_of_other_states() {
    let sls = "file: {file.managed: [name: @/d/f, contents: new, makedirs: true]}\n\
               private: {file.directory: [name: @/d, mode: 710, undo: false]}";
    let site = Site::new("true", sls);
    site.apply();

    let results = site.undo();

    assert!(site.succeeds("test -d d; test ! -e d/f"), "{results}");
}

#[test]
fn a_guarded_run_that_its_time_limit_ends_still_lets_its_programs_settle() {
    struct Connected;
    impl Prober for Connected {
        fn probe(&self) -> Result<(), ProbeFailure> {
            Ok(())
        }
    }
    let site = Site::new("true", "slow: {cmd.run: [name: sleep 60]}");
    let call = Invocation {
        function: "state.apply".into(),
        arguments: vec!["a".into()],
        keywords: Map::from_iter([
            ("confirm_within".into(), json!(10)),
            ("time_limit".into(), json!(5)),
        ]),
    };
    let clock = SystemClock::new();
    let start = clock.monotonic();

    let results =
        site.case.guarded_engine(Arc::new(Connected)).call(&call).expect("a result").value;

    // The guard waits 2 s. A busy machine only makes the run longer.
    assert!(clock.monotonic() - start >= Duration::from_secs(7), "{results}");
}

#[test]
fn an_undo_names_commands_and_its_own_steps_but_no_state_that_only_pretends_to_fail() {
    let sls = "c: {cmd.run: [name: echo up, undo: echo down]}\n\
               pretender: {test.fail_without_changes: []}";
    let site = Site::new("true", sls);
    site.apply();

    let first = site.undo();
    let second = site.undo();

    assert!(first.contains("The undo has executed the undo command of cmd.run"), "{first}");
    assert!(!first.contains("pretender"), "{first}");
    assert!(second.contains("Not undone: the undo of"), "{second}");
}

#[test]
fn variables_of_the_run_leave_nothing_to_undo() {
    let trip = RoundTrip::of_state("environ.setenv: [name: A, value: b]");

    assert!(trip.applied.len() == 1 && trip.undone.is_empty(), "{trip:#?}");
}

#[test]
fn the_comparison_finds_a_change_that_stays_without_being_named() {
    let named = RoundTrip::of_state("cmd.run: [name: touch @/new]");
    let hidden = RoundTrip::of_state("cmd.run: [name: touch @/new, undo: echo]");

    assert_eq!((named.remaining.len(), named.unexplained().len()), (1, 0), "{named:#?}");
    assert_eq!(hidden.unexplained().len(), 1, "{hidden:#?}");
}

mod long {
    use crate::states::side::salt_reference_path;
    use std::path::Path;
    use std::process::Command;

    #[test]
    fn services_crontabs_firewalls_mounts_and_kernel_settings_are_undone() {
        saltern_skip::unless_containers();
        let program = Path::new(env!("CARGO_BIN_EXE_saltern-minion"));
        let mount = format!("{}:/opt/ours", program.parent().expect("a directory").display());

        let output = Command::new(salt_reference_path("machine"))
            .args(["-q", "-p", "iptables", "-p", "nftables", "-m", &mount])
            .args(["sh", "-c", include_str!("undo_system.sh")])
            .output()
            .expect("runs");

        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
