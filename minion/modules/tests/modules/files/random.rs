//! Property tests that run a random file state on a random directory tree.
//!
//! `long::files` runs the same cases with stock Salt and compares the results.

use super::sandbox::{DirectoryTree, snapshot};
use crate::common::context;
use saltern_modules::{HostMut, StateResult, find_state};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The lines from which random file content is built.
const LINES: [&str; 12] = [
    "a = 1",
    "a=2",
    "  b  c",
    "b c",
    "#a = 1",
    "# port 22",
    "port 22",
    "",
    "café",
    "[s]",
    "<x> (y)",
    "BEGIN\nold\nEND",
];

/// A random test case, consisting of a Salt file state and the directory that it works on. The
/// state's `salt://` sources are in `srv/<seed>` next to that directory, where `<seed>` is the
/// case's random seed.
pub struct RandomCase {
    pub dir: PathBuf,
    pub function: &'static str,
    pub arguments: Value,
}

/// A deterministic source of random choices.
struct Dice(blake3::OutputReader);

impl Dice {
    /// Returns a random number in `0..limit`.
    fn below(&mut self, limit: usize) -> usize {
        let mut byte = [0];
        self.0.fill(&mut byte);
        usize::from(byte[0]) % limit
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Returns random file content of up to six lines, sometimes without a final newline.
    fn text(&mut self) -> String {
        let lines: Vec<&str> = (0..self.below(7)).map(|_| self.pick(&LINES)).collect();
        lines.join("\n") + self.pick(&["\n", "\n", "\n", ""])
    }

    /// Fills `dir` with random files, links and directories, nested up to `depth` levels.
    ///
    /// The entry `f` is always a file and `d` always a directory. Other entries have a random type
    /// or are missing. If `is_source` is true, only entries that a state tree can hold are created,
    /// so names are UTF-8 and links point to a file.
    fn fill(&mut self, dir: &Path, depth: usize, is_source: bool) {
        fs::create_dir_all(dir).expect("a directory");
        let unusual_name: &[u8] = if is_source { "é x".as_bytes() } else { b"\xff\xfe x" };
        for name in [b"f", b"d", b"a", b"b", unusual_name] {
            let path = dir.join(OsStr::from_bytes(name));

            // The kinds are `f` for a file, `d` for a directory, `l` for a link and `-` for no
            // entry.
            let kind = if name == b"f" || name == b"d" { name[0] } else { self.pick(b"ffdl---") };
            match kind {
                b'f' => fs::write(&path, self.text()).expect("a file"),
                b'd' if depth > 0 => self.fill(&path, depth - 1, is_source),
                b'd' => fs::create_dir(&path).expect("a directory"),
                b'l' => {
                    symlink(if is_source { "f" } else { self.pick(&["f", "d", "nothing"]) }, &path)
                        .expect("a link")
                }
                _ => continue,
            }

            // Give about a third of the entries another owner, and about a third another group.
            lchown(&path, self.pick(&[None, None, Some(1)]), self.pick(&[None, None, Some(2)]))
                .expect("an owner");

            if kind != b'l' {
                let mode = self.pick(if kind == b'd' {
                    &[0o755, 0o700, 0o2775]
                } else {
                    &[0o644, 0o600, 0o755]
                });
                fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("a mode");
            }
        }
    }
}

impl RandomCase {
    /// Generates the case for `seed` and creates its files under `base`. A seed always gives the
    /// same case, whatever `base` is.
    ///
    /// Skips the test unless it runs as root, because the files have several owners.
    pub fn new(base: &Path, seed: u32) -> Self {
        saltern_skip::unless_root();

        let mut dice = Dice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        let dir = base.join(seed.to_string());
        dice.fill(&dir, 2, false);
        let states = state_choices(&dir, &format!("salt://{seed}"), &dice.text());
        let (function, choices) = dice.pick(&states);
        if function == "file.recurse" || function == "file.managed" {
            dice.fill(&base.join(format!("srv/{seed}")), 1, true);
        }

        // Pick a value for each argument. An optional one, marked with `?`, is set in 2 of 5 cases.
        let mut arguments = json!({});
        for (key, values) in choices.as_object().expect("a mapping") {
            if !key.ends_with('?') || dice.below(5) < 2 {
                arguments[key.trim_end_matches('?')] =
                    dice.pick(values.as_array().expect("a list"));
            }
        }

        Self { dir, function, arguments }
    }

    /// Runs the case's state, as a dry run if `test` is true.
    pub fn run(&self, test: bool) -> StateResult {
        let host =
            HostMut::new(context(), "/", Rc::new(DirectoryTree(self.dir.with_file_name("srv"))));
        find_state(self.function).expect("a state").run(
            &host,
            self.arguments.as_object().expect("a mapping"),
            test,
        )
    }
}

/// Returns the state functions that a random case can use, each with a mapping from argument name
/// to the values to choose from. An argument whose name ends in `?` is optional.
///
/// `dir` is the directory that the states work on, `source_url` is the `salt://` URL of their
/// sources, and `text` is random file content.
fn state_choices(dir: &Path, source_url: &str, text: &str) -> Vec<(&'static str, Value)> {
    let paths =
        |names: &str| json!(names.split(' ').map(|name| dir.join(name)).collect::<Vec<_>>());
    let any_path = paths("f d a b d/a a/b new new/x/y");
    let files = paths("f d/f d/d/f a");
    let dirs = paths("d d d/d a new new/x");
    let modes = json!(["0644", 600, "4750"]);
    let dir_modes = json!(["0755", 700, "2770"]);
    let user = json!(["root", "daemon", 2]);
    let group = json!(["root", "bin"]);
    let yes = [true];
    let no = [false];
    let lines = json!(["a = 1", "b c", ["port 22", "new"], "<x> (y)", "one\ntwo\n"]);

    let patterns = [
        r"^a\s*=.*$",
        r"(?<=port )(\d+)",
        r"^#?\s*(port) \d+",
        r"(\w+)$",
        ".*",
        r"\<(x)\>",
        r"[[(](.)",
        r"(A|b)\b",
        r"\n\Z",
    ];

    vec![
        (
            "file.managed",
            json!({
                "name": any_path,
                "contents?": [text, ["x", 1, true], 5],
                "contents_newline?": no,
                "mode?": modes,
                "user?": user,
                "group?": group,
                "makedirs?": yes,
                "dir_mode?": dir_modes,
                "replace?": no,
                "create?": [true, false],
            }),
        ),
        (
            "file.managed",
            json!({
                "name": any_path,
                "source": [
                    format!("{source_url}/f"),
                    [format!("{source_url}/no"), format!("{source_url}/d/f")],
                    dir.join("d/d/f"),
                ],
                "mode?": ["keep", "0640"],
                "user?": user,
                "makedirs?": yes,
                "follow_symlinks?": no,
            }),
        ),
        (
            "file.directory",
            json!({
                "name": any_path,
                "mode?": dir_modes,
                "user?": user,
                "group?": group,
                "makedirs?": yes,
                "force?": yes,
                "allow_symlink?": no,
                "backupname?": paths("old"),
                "follow_symlinks?": yes,
            }),
        ),
        (
            "file.directory",
            json!({
                "name": dirs,
                "dir_mode?": dir_modes,
                "file_mode?": modes,
                "user?": user,
                "group?": group,
                "max_depth?": [0, 1],
                "recurse": [
                    ["user", "group", "mode"],
                    ["mode"],
                    ["mode", "ignore_files"],
                    ["user", "ignore_dirs"],
                ],
                "children_only?": yes,
            }),
        ),
        (
            "file.directory",
            json!({"name": dirs, "clean": yes, "exclude_pat?": ["f", "d*", "E@^(a|d)"]}),
        ),
        (
            "file.recurse",
            json!({
                "name": dirs,
                "source": [source_url],
                "clean?": yes,
                "user?": user,
                "dir_mode?": dir_modes,
                "maxdepth?": [0, 1],
                "file_mode?": ["keep", 640],
                "include_empty?": yes,
                "keep_symlinks?": yes,
                "force_symlinks": yes,
                "include_pat?": ["*f", "E@^[df]"],
                "exclude_pat?": ["a*"],
                "replace?": [true, false],
                // Always set the group. Salt creates directories in a random order, and an
                // inherited group would depend on that order.
                "group": group,
            }),
        ),
        (
            "file.symlink",
            json!({
                "name": any_path,
                "target": ["f", "./d/", "nothing"],
                "force?": yes,
                "makedirs?": yes,
                "backupname?": ["old"],
                "user?": ["daemon"],
                "group?": group,
                "mode?": dir_modes,
                "inherit_user_and_group?": yes,
            }),
        ),
        ("file.absent", json!({"name": any_path})),
        ("file.append", json!({"name": files, "text": lines})),
        ("file.prepend", json!({"name": files, "text": lines, "header?": yes})),
        (
            "file.replace",
            json!({
                "name": files,
                "pattern": patterns,
                "repl": ["a = 1", r"[\g<0>]", r"x\ty\.", "", 7],
                "count?": [1, 2],
                "flags?": [0, ["IGNORECASE", "MULTILINE"], ["DOTALL"]],
                "append_if_not_found?": yes,
                "backslash_literal?": yes,
                "prepend_if_not_found?": [true, false],
                "not_found_content?": ["added"],
                "backup?": [false, ".old"],
                "ignore_if_missing?": yes,
            }),
        ),
        (
            "file.blockreplace",
            json!({
                "name": files,
                "marker_start": ["BEGIN"],
                "marker_end": ["END"],
                "content?": ["old", "x\ny\n"],
                "backup?": no,
                "append_if_not_found?": yes,
                "insert_after_match?": ["^port"],
                "append_newline?": [true, false],
            }),
        ),
        (
            "file.comment",
            json!({
                "name": files,
                "regex": ["^a", r"^port \d+$"],
                "ignore_missing?": yes,
                "char?": [";"],
            }),
        ),
        (
            "file.line",
            json!({
                "name": files,
                "mode": ["replace", "delete"],
                "content": ["port 22", " x "],
                "match?": ["^a", "b +c$", "<x> (y)"],
                "indent?": no,
                "create?": yes,
                "file_mode?": [640],
            }),
        ),
        (
            "file.line",
            json!({
                "name": files,
                "mode": ["ensure", "insert"],
                "content": ["x", " old"],
                "after?": ["BEGIN", "b  c", "^a"],
                "before": ["END", "port", "b  c"],
                "location?": ["start", "end"],
                "indent?": no,
            }),
        ),
        (
            "file.keyvalue",
            json!({
                "name": files,
                "key_values": [{"a": 1}, {"port": 22, "b": "C"}, {"A": "x"}],
                "separator": ["=", " = ", " "],
                "uncomment?": ["#", "# "],
                "count?": [1, -1],
                "append_if_not_found?": yes,
                "prepend_if_not_found?": yes,
                "key_ignore_case?": yes,
                "value_ignore_case?": yes,
                "create_if_missing?": yes,
                "prune?": [true, false],
            }),
        ),
        ("file.uncomment", json!({"name": files, "regex": ["^a", r"port \d+$"], "backup?": no})),
        (
            "file.copy",
            json!({
                "name": paths("a f new new/x"),
                "source": paths("b d d/f"),
                "force?": yes,
                "makedirs?": yes,
                "user?": ["daemon"],
                "mode?": [750],
            }),
        ),
        (
            "file.rename",
            json!({
                "name": paths("a f new new/x"),
                "source": paths("b d d/f"),
                "force?": yes,
                "makedirs?": yes,
            }),
        ),
        (
            "ini.options_present",
            json!({
                "name": files,
                "sections": [{"s": {"a": 3, "on": true}}, {"a": 3, "t": {"k": "v"}}],
                "no_spaces?": yes,
            }),
        ),
    ]
}

/// Runs 300 random file states, each on its own random directory tree, and compares snapshots of
/// the tree. A result of `None` means that a dry run predicts a change.
#[test]
fn on_random_directories_a_dry_run_predicts_each_change_and_a_second_run_makes_none() {
    let mut changed = 0;
    for seed in 0..300 {
        let base = tempfile::tempdir().expect("a directory");
        let case = RandomCase::new(base.path(), seed);
        let description = format!("seed {seed}: {} {}", case.function, case.arguments);

        // A dry run must not write.
        let before = snapshot(&case.dir);
        let predicted = case.run(/* test */ true);
        assert_eq!(snapshot(&case.dir), before, "the dry run changed files: {description}");

        // Every real change must have been predicted and must be reported.
        let report = case.run(/* test */ false);
        let after = snapshot(&case.dir);
        if after != before {
            assert!(
                predicted.result.is_none() && report.changes != json!({}),
                "{description}: {predicted:?} {report:?}"
            );
            changed += 1;
        }

        // Some cases are not idempotent. A replacement may match its own pattern, and a forced copy
        // is made each time. In `file.recurse`, a link (mode 120777) can make two sources write to
        // the same file.
        let may_change_again = matches!(case.function, "file.replace" | "file.copy")
            // Without `before`, each run edits the first line that matches.
            || case.function == "file.line" && case.arguments["before"].is_null()
            || case.function == "file.recurse" && before.iter().any(|line| line.contains(" 120777 "));

        // In all other cases, the prediction must be exact and a second run must change nothing.
        if report.result == Some(true) && !may_change_again {
            assert_eq!(predicted.result.is_none(), after != before, "{description}: {predicted:?}");
            assert_eq!(
                (case.run(false).changes, snapshot(&case.dir)),
                (json!({}), after),
                "{description}"
            );
        }
    }

    assert!(changed > 120, "only {changed} cases changed anything");
}
