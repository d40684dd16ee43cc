//! Packages, services, accounts and settings, below a root directory. What needs a whole machine is
//! in `long::machine`.

mod accounts;
mod alternatives;
mod facts;
mod refusals;
mod repositories;
pub mod scenarios;
mod settings;
mod ssh_auth;

use crate::common::context;
use crate::files::sandbox::{Directory, Sandbox};
use saltern_modules::{Context, HostMut};
use serde_json::json;
use std::rc::Rc;
use std::sync::Arc;

/// The top of the repository.
pub const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The directory of this file.
pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/system");

/// A host of this `os_family`, whose root directory `script` has filled.
pub fn host(os_family: &str, script: &str) -> Sandbox {
    let mut sandbox = Sandbox::new(&format!("mkdir -p etc usr/bin; {script}"));
    let root = sandbox.real("");
    sandbox.host = handle(&sandbox, os_family, &root);
    sandbox
}

/// A handle for `root`, with the sandbox's `srv` as its file root.
pub fn handle(sandbox: &Sandbox, os_family: &str, root: &str) -> HostMut {
    HostMut::new(context_of(os_family), root, Rc::new(Directory(sandbox.real("/srv").into())))
}

/// A minion with the grains of this `os_family`.
pub fn context_of(os_family: &str) -> Context {
    let cpuarch = std::env::consts::ARCH;
    let osarch = cpuarch.replace("x86_64", "amd64").replace("aarch64", "arm64");
    let grains = [("os_family", os_family), ("cpuarch", cpuarch), ("osarch", &osarch)];
    let grains =
        Arc::new(grains.into_iter().map(|(name, value)| (name.into(), json!(value))).collect());
    Context { grains, ..context() }
}

/// Each call, as an operator types it, returns its value.
#[track_caller]
pub fn answers(host: &Sandbox, calls: serde_json::Value) {
    for (line, expected) in calls.as_object().expect("a mapping") {
        assert_eq!(&host.call(line), expected, "{line}");
    }
}
