//! Tests of a release, with the real package managers and in temporary root directories.
//!
//! They need root and a release build, so only the stage `release` of `ops/test` runs them. Tests
//! in `jepsen` have modules of the same name, which run clusters of the released programs.

mod apt;
mod dnf;
mod files;
mod installed;

use crate::shipped::{describe_output, root, run};
use std::path::PathBuf;
use std::process::Output;

/// The version of the release.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The command that runs a program for aarch64.
const EMULATOR: &str = "${XDG_CACHE_HOME:-$HOME/.cache}/saltern/qemu/usr/bin/qemu-aarch64-static";

/// A temporary directory with a copy of the release in `release`, and an empty directory `root`.
struct Scratch(tempfile::TempDir);

impl Scratch {
    /// Creates the directory. The first call in a run of the tests makes the release.
    fn new() -> Self {
        saltern_skip::unless_containers();

        let scratch = Self(tempfile::tempdir().expect("a directory"));
        scratch.run(
            r#"release=$("$OPS/deploy/test-release")
            cp -r "$release" release
            mkdir root
            chmod 755 ."#,
        );
        scratch
    }

    fn path(&self, relative_path: &str) -> PathBuf {
        self.0.path().join(relative_path)
    }

    /// Runs a bash script in the directory and returns its stdout. Panics if a command fails.
    ///
    /// The script knows the repository's directory `ops` as `$OPS`.
    fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}\n{}", describe_output(&output));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs a script that has to fail, with `reason` in its output.
    fn assert_fails(&self, script: &str, reason: &str) {
        let output = self.output(script);
        let text = describe_output(&output);
        assert!(!output.status.success() && text.contains(reason), "{script}\n{text}");
    }

    /// Changes one byte in the middle of a file.
    fn corrupt(&self, relative_path: &str) {
        let mut bytes = std::fs::read(self.path(relative_path)).expect(relative_path);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(self.path(relative_path), bytes).expect("written");
    }

    fn output(&self, script: &str) -> Output {
        let dir = format!("--chdir={}", self.0.path().display());
        let ops = format!("OPS={}", root().join("ops").display());
        run("env", &[&dir, &ops, "bash", "-euo", "pipefail", "-c", script])
    }
}
