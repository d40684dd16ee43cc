//! A directory with trees and a minion's configuration, in which lines of the shell run the
//! programs as they are built.

use saltern_lab::fleet::binaries::Binaries;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

pub const PYTHON_TREE: &str = include_str!("../../trees/python.txt");

const ROOTS: &str = "id: web-1\n\
                     file_client: local\n\
                     file_roots: {base: [TMP/salt]}\n\
                     pillar_roots: {base: [TMP/pillar]}";

pub struct Site(tempfile::TempDir);

impl Site {
    /// `stock/` is the configuration of a stock minion with the same trees.
    pub fn new(settings: &str, files: &str) -> Self {
        let site = Self(tempfile::tempdir().expect("a directory"));
        site.write(&format!("\n-- minion.yaml\n{ROOTS}\ndata_dir: TMP/data\n{settings}"));
        site.write(&format!(
            "\n-- stock/minion\n{ROOTS}\nroot_dir: TMP/stock\nenable_fqdns_grains: false"
        ));
        site.write(files);

        site.says(
            "mkdir -p tmp bin && ln -s $(which saltern) bin/salt-call && \
             echo \"user: $(id -un)\" >> stock/minion",
            0,
            &[],
        );
        site
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Each line `-- PATH` begins a file, in which `TMP` stands for the directory.
    pub fn write(&self, files: &str) {
        for file in files.replace("TMP", &self.path().to_string_lossy()).split("\n-- ").skip(1) {
            let (name, text) = file.split_once('\n').unwrap_or((file, ""));
            let path = self.path().join(name);
            fs::create_dir_all(path.parent().expect("below")).expect("made");
            fs::write(path, format!("{}\n", text.trim_end())).expect("written");
        }
    }

    /// Expects an exit code, and these parts in what is printed. Gives stdout, with `TMP` for the
    /// directory.
    #[track_caller]
    pub fn says(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let programs = Binaries::find().expect("built").cli.with_file_name("");
        let prelude = "export PATH=$PWD/bin:$0:$PATH TMPDIR=$PWD/tmp SALTERN_MINION_CONFIG=$PWD/minion.yaml NO_COLOR=1
            soon() { for _ in $(seq 1200); do \"$@\" && return; sleep 0.1; done; false; }";
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-ec", &format!("{prelude}\n{line}")])
            .arg(programs)
            .current_dir(self.path())
            .output()
            .expect("runs");
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| {
            String::from_utf8_lossy(bytes).replace(&*self.path().to_string_lossy(), "TMP")
        });
        let missing: Vec<_> =
            parts.iter().filter(|part| !out.contains(**part) && !err.contains(**part)).collect();
        assert!(
            output.status.code() == Some(code) && missing.is_empty(),
            "{line}: {}, without {missing:#?}\n{out}\n{err}",
            output.status
        );
        out
    }

    /// The states of a run that is printed as JSON, in order.
    #[track_caller]
    pub fn states(&self, line: &str, code: i32) -> Vec<Value> {
        let printed: Value =
            self.says(&format!("{line} --out=json"), code, &[]).parse().expect("JSON");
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
