//! Tests of `pkg.inventory`, `pkg.reboot_reasons` and `pkg.patched` with the real apt and dpkg.
//!
//! Each test has its own root directory, and a signed repository that is served over HTTP. Its
//! scripts use the shell functions in the file `prelude`.

mod inventory;
mod patched;

use super::{SYSTEM_TESTS_DIR, host};
use crate::files::sandbox::{Sandbox, with};
use saltern_modules::StateResult;
use saltern_wire::packages::PackageReport;
use serde_json::{Value, json};

/// A Debian host with the suites `stable` and `stable-security`.
struct AptHost {
    sandbox: Sandbox,
}

impl AptHost {
    /// Creates a host, runs `script` to add and install packages, and publishes the repository.
    fn new(script: &str) -> Self {
        let this = Self { sandbox: host("Debian", "") };
        let (url, _) = this.sandbox.serve();
        this.sh(&format!(
            "make_root; echo {url} > url; subscribe stable; subscribe stable-security"
        ));
        this.sh(&format!("{script}; publish"));
        this
    }

    /// Runs `script` as a change to the host, and returns its output.
    fn sh(&self, script: &str) -> String {
        let script = format!(". '{SYSTEM_TESTS_DIR}/patching/prelude'; {script}");
        self.sandbox.host.change(|| Ok(self.sandbox.sh(&script))).expect("not stopped")
    }

    fn report(&self) -> PackageReport {
        serde_json::from_value(self.sandbox.call("pkg.inventory")).expect("a report")
    }

    fn refreshed_report(&self) -> PackageReport {
        serde_json::from_value(self.sandbox.call("pkg.inventory refresh=True")).expect("a report")
    }

    /// Returns the installed packages according to dpkg, such as `app=1 lib=2`.
    fn installed(&self) -> String {
        self.sh("dpkg --list | awk '/^.i / { print $2 \"=\" $3 }' | xargs")
    }

    /// Returns the result of a dry run of `pkg.patched`.
    fn plan(&self, arguments: Value) -> StateResult {
        self.sandbox.run("pkg.patched", &with(&json!({"name": "updates"}), arguments), true)
    }

    /// Returns the result of a real run of `pkg.patched` with the changes of `plan`.
    fn apply(&self, plan: &StateResult) -> StateResult {
        assert_ne!(plan.result, Some(false), "{plan:?}");
        self.sandbox.run("pkg.patched", &json!({"name": "updates", "planned": plan.changes}), false)
    }

    /// Asserts that applying `plan` succeeds, and that the host then has the `expected` packages.
    /// Returns the changes.
    #[track_caller]
    fn assert_applies(&self, plan: &StateResult, expected: &str) -> Value {
        let result = self.apply(plan);
        assert_eq!(result.result, Some(true), "{result:?}");
        assert_eq!(self.installed(), expected);
        result.changes
    }

    /// Asserts that applying `plan` fails with `expected_error`, and changes no package.
    #[track_caller]
    fn assert_refuses(&self, plan: &StateResult, expected_error: &str) {
        let before = self.sh("dpkg --list");
        assert_failed(&self.apply(plan), expected_error);
        assert_eq!(self.sh("dpkg --list"), before);
    }
}

#[track_caller]
fn assert_failed(result: &StateResult, expected_error: &str) {
    assert!(result.result == Some(false) && result.comment.contains(expected_error), "{result:?}");
}
