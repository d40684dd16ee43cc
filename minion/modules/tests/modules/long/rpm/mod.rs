//! Tests against the real dnf, zypper and rpm. Each test reruns itself in an empty root, where it
//! builds signed packages and serves them over HTTP.

mod inventory;
mod patched;
mod states;

use crate::common::{RERUN_VAR, rerun_current_test};
use crate::files::sandbox::Sandbox;
use crate::system::host_handle;
use saltern_wire::packages::PackageReport;
use serde_json::{Value, json};
use std::ops::Deref;
use std::sync::mpsc;

/// The script that creates the root.
const EMPTY_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/long/rpm/empty-root");

/// The shell functions of [`Root::publish`]. The script `repository` explains their arguments.
/// `have` also installs the package.
const FUNCTIONS: &str = r#"
    build() { repository build "$@"; }
    advise() { repository advise "$@"; }
    have() { build "$@"; rpm --install "$1-${2#*:}${ARCH:+.$ARCH}.rpm"; }"#;

#[derive(Debug, Clone, Copy)]
enum Manager {
    Dnf,
    Zypper,
}

/// A host with the repository `example`, whose key it trusts.
struct Root {
    sandbox: Sandbox,
    manager: Manager,
    /// The URL of the sandbox's `srv`, in which `repo` is the repository.
    url: String,
    /// The requests to that URL.
    requests: mpsc::Receiver<String>,
}

impl Root {
    /// Returns `for_dnf` if this host uses dnf, and `for_zypper` if it uses zypper.
    fn pick<T>(&self, for_dnf: T, for_zypper: T) -> T {
        match self.manager {
            Manager::Dnf => for_dnf,
            Manager::Zypper => for_zypper,
        }
    }

    /// Runs a shell script in the repository with [`FUNCTIONS`], and publishes the result.
    #[track_caller]
    fn publish(&self, script: &str) {
        // `change` makes the host forget the packages that it has read.
        let script = format!("{FUNCTIONS}; cd /srv/repo; {script}\nrepository publish");
        self.host.change(|| Ok(self.sh(&script))).expect("changed");
    }

    fn report(&self, refresh: bool) -> PackageReport {
        let report = self.call(&format!("pkg.inventory refresh={refresh}"));
        serde_json::from_value(report).expect("a report")
    }

    /// Refreshes the index. Returns `is_security` for each update, by its name and version.
    #[track_caller]
    fn updates(&self) -> Value {
        let report = self.report(true);
        assert_eq!(report.error, None);

        let updates = report.updates.expect("updates").into_iter();
        updates.map(|new| (format!("{} {}", new.name, new.version), new.is_security)).collect()
    }
}

impl Deref for Root {
    type Target = Sandbox;

    fn deref(&self) -> &Sandbox {
        &self.sandbox
    }
}

/// Runs `scenario` with dnf and with zypper, each in its own empty root.
fn with_each_manager(scenario: fn(&Root)) {
    in_empty_root(Manager::Dnf, scenario);
    in_empty_root(Manager::Zypper, scenario);
}

/// Runs `scenario` in an empty root. Outside of one, this function reruns the current test there,
/// and asserts that it passed.
fn in_empty_root(manager: Manager, scenario: impl FnOnce(&Root)) {
    let name = format!("{manager:?}");
    let Ok(selected) = std::env::var(RERUN_VAR) else {
        saltern_skip::unless_probe("its own mounts", "unshare -Urmpf --mount-proc true");
        let dir = tempfile::tempdir().expect("a directory");
        let output =
            rerun_current_test(&format!("'{EMPTY_ROOT}' '{}'", dir.path().display()), &name);
        let printed = [output.stderr, output.stdout].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(printed.contains("ok. 1 passed"), "{name}: {printed}");
        return;
    };
    if selected != name {
        return;
    }

    // zypper cannot read a database without packages. Scripts need a package that has their shell.
    let sandbox = Sandbox::new(
        "repository build base 1 'Provides: /bin/sh'
        rpm --import /srv/key.asc; rpm --install /srv/repo/base-1.rpm; ln -s /srv/repo srv/",
    );
    let (url, requests) = sandbox.serve();
    let mut root = Root { sandbox, manager, url, requests };
    root.sandbox.host = host_handle(&root, root.pick("RedHat", "Suse"), "/");

    let example = json!({"name": "example", "baseurl": format!("{}/repo", root.url)});
    root.assert_converges("pkgrepo.managed", example);
    scenario(&root);
}
