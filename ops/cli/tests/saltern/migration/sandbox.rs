//! A sandbox for migration tests: a temporary directory with state trees and a minion's
//! configuration, in which shell lines run the compiled programs.

use saltern_fleet::binaries::Binaries;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

/// A state tree that uses custom Python modules and renderers. It is one text in which a line
/// `-- PATH` begins each file, as [`MinionSandbox::write`] expects.
pub const PYTHON_TREE: &str = include_str!("../../trees/python.txt");

/// A state tree in the same form, whose Python needs nothing of Salt.
pub const STANDALONE_TREE: &str = include_str!("../../trees/standalone.txt");

/// The minion settings that Saltern and stock Salt share: the id, and local file and pillar roots.
const COMMON_SETTINGS: &str = "id: web-1\n\
                     file_client: local\n\
                     file_roots: {base: [TMP/salt]}\n\
                     pillar_roots: {base: [TMP/pillar]}";

/// A temporary directory that is set up as a masterless minion. It is deleted when dropped.
pub struct MinionSandbox(tempfile::TempDir);

impl MinionSandbox {
    /// Creates a sandbox that contains `files` (a text in which a line `-- PATH` begins each file)
    /// and a `minion.yaml` with the extra `settings`. The subdirectory `stock/` configures a stock
    /// Salt minion with the same trees.
    pub fn new(settings: &str, files: &str) -> Self {
        let sandbox = Self(tempfile::tempdir().expect("a directory"));
        sandbox
            .write(&format!("\n-- minion.yaml\n{COMMON_SETTINGS}\ndata_dir: TMP/data\n{settings}"));
        sandbox.write(&format!(
            "\n-- stock/minion\n{COMMON_SETTINGS}\nroot_dir: TMP/stock\nenable_fqdns_grains: false"
        ));
        sandbox.write(files);

        sandbox.assert_shell(
            "mkdir -p tmp bin && ln -s $(which saltern) bin/salt-call && \
             echo \"user: $(id -un)\" >> stock/minion",
            0,
            &[],
        );
        sandbox
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes several files into the sandbox. In `files`, a line `-- PATH` begins a new file, and
    /// `TMP` is replaced with the sandbox's path.
    pub fn write(&self, files: &str) {
        for file in files.replace("TMP", &self.path().to_string_lossy()).split("\n-- ").skip(1) {
            let (name, text) = file.split_once('\n').unwrap_or((file, ""));
            let path = self.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent directory")).expect("created");
            fs::write(path, format!("{}\n", text.trim_end())).expect("written");
        }
    }

    /// Runs the shell `line` in the sandbox, and asserts that it exits with `code` and that stdout
    /// or stderr contains each of `expected`. Returns stdout. In all output, the sandbox's path is
    /// replaced with `TMP`.
    ///
    /// The line runs under `bash -e`. It can use `soon COMMAND`, which retries a command for two
    /// minutes.
    #[track_caller]
    pub fn assert_shell(&self, line: &str, code: i32, expected: &[&str]) -> String {
        let programs = Binaries::find().expect("built").cli.with_file_name("");
        let prelude = "export PATH=$PWD/bin:$0:$PATH TMPDIR=$PWD/tmp SALTERN_MINION_CONFIG=$PWD/minion.yaml NO_COLOR=1
            soon() { for _ in $(seq 1200); do \"$@\" && return; sleep 0.1; done; false; }";
        let mut bash = Command::new("bash");
        // Stock Salt runs npm if it is installed, which would leave a cache in `tmp`.
        let output = bash
            .env("NODE_DISABLE_COMPILE_CACHE", "1")
            .args(["-ec", &format!("{prelude}\n{line}")])
            .arg(programs)
            .current_dir(self.path())
            .output()
            .expect("runs");

        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| {
            String::from_utf8_lossy(bytes).replace(&*self.path().to_string_lossy(), "TMP")
        });
        let missing: Vec<_> =
            expected.iter().filter(|part| !out.contains(**part) && !err.contains(**part)).collect();
        assert!(
            output.status.code() == Some(code) && missing.is_empty(),
            "{line}: {}, without {missing:#?}\n{out}\n{err}",
            output.status
        );
        out
    }

    /// Runs the `salt-call` command `line` with JSON output and asserts its exit `code`. Returns
    /// the results of its states in the order in which they ran.
    #[track_caller]
    pub fn run_states(&self, line: &str, code: i32) -> Vec<Value> {
        let printed: Value =
            self.assert_shell(&format!("{line} --out=json"), code, &[]).parse().expect("JSON");
        let mut states: Vec<Value> = printed["local"]
            .as_object()
            .unwrap_or_else(|| panic!("{printed}"))
            .values()
            .cloned()
            .collect();
        states.sort_by_key(|state| state["__run_num__"].as_u64());
        states
    }
}
