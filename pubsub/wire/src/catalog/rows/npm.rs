//! The rows of `npm.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "npm.install",
        parameters: parameters!(
            "pkg=None, pkgs: any=None, dir=None, runas=None, registry=None, env: any=None, \
             dry_run=False, ~silent=True"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "npm.list",
        parameters: parameters!(
            "pkg=None @path, dir=None, runas=None, env: any=None, depth=None @number"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "npm.uninstall",
        parameters: parameters!("pkg, dir=None, runas=None, env: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
