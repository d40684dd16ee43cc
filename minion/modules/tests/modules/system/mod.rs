//! Tests of packages, services, accounts and settings that run in a temporary root directory. Tests
//! that need a whole machine are in `long::machine`.

mod accounts;
mod alternatives;
mod applications;
mod beacons;
mod docker;
mod downloads;
mod host_files;
mod http;
mod init_scripts;
mod mounts;
mod nftables;
mod patching;
mod ps_and_disk;
mod refusals;
pub mod repositories;
pub mod scenarios;
mod settings;
mod ssh_auth;
mod statistic_beacon;
mod test_functions;

use crate::common::context;
use crate::files::sandbox::{DirectoryTree, Sandbox};
use saltern_modules::{Context, HostMut};
use serde_json::json;
use std::rc::Rc;
use std::sync::Arc;

/// The root directory of this repository.
pub const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The directory that contains the scripts and recordings of these tests.
pub const SYSTEM_TESTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/system");

/// Creates a sandbox whose grains report `os_family`, and runs the shell `script` in its root to
/// set up files.
pub fn host(os_family: &str, script: &str) -> Sandbox {
    let mut sandbox = Sandbox::new(&format!("mkdir -p etc usr/bin; {script}"));
    let root = sandbox.real_path("");
    sandbox.host = host_handle(&sandbox, os_family, &root);
    sandbox
}

/// Creates a host handle that treats the directory `root` as `/` and reports `os_family` in its
/// grains. Its state tree is the sandbox's `srv` directory.
pub fn host_handle(sandbox: &Sandbox, os_family: &str, root: &str) -> HostMut {
    HostMut::new(
        context_of(os_family),
        root,
        Rc::new(DirectoryTree(sandbox.real_path("/srv").into())),
    )
}

/// Returns the context of a test minion with the given `os_family` grain and this machine's
/// architecture grains.
pub fn context_of(os_family: &str) -> Context {
    let cpuarch = std::env::consts::ARCH;
    let osarch = cpuarch.replace("x86_64", "amd64").replace("aarch64", "arm64");
    let grains = [("os_family", os_family), ("cpuarch", cpuarch), ("osarch", &osarch)];
    let grains =
        Arc::new(grains.into_iter().map(|(name, value)| (name.into(), json!(value))).collect());
    Context { grains, ..context() }
}

/// Asserts the results of execution functions. `calls` maps each command line, as an operator would
/// type it, to its expected return value.
#[track_caller]
pub fn assert_calls_return(host: &Sandbox, calls: serde_json::Value) {
    for (line, expected) in calls.as_object().expect("a mapping") {
        assert_eq!(&host.call(line), expected, "{line}");
    }
}
