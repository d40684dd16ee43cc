//! The rows of `grains.*`. More are in `renderer.rs`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

// A `delimiter` counts as code, because it lets a plain word create a mapping.
pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "grains.append",
        parameters: parameters!("key, val: any, convert=False, delimiter=':'"),
        runner: Runner::Agent,
        flags: &[Flag::SetsGrain, Flag::RunsCodeIn("delimiter")],
    },
    Entry {
        name: "grains.delkey",
        parameters: parameters!("key, force=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
    Entry {
        name: "grains.delval",
        parameters: parameters!("key, destructive=False, force=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
    Entry {
        name: "grains.get",
        parameters: parameters!("key, default: any='', delimiter=':', ordered=True"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.item",
        parameters: parameters!("*names, default: any='', delimiter=':', sanitize=False"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.items",
        parameters: parameters!("sanitize=False"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.remove",
        parameters: parameters!("key, val: any, delimiter=':'"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "grains.set",
        parameters: parameters!("key, val: any='', force=False, destructive=False, delimiter=':'"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain, Flag::RunsCodeIn("delimiter")],
    },
    Entry {
        name: "grains.setval",
        parameters: parameters!("key, val: any, destructive=False, refresh_pillar=True"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
    Entry {
        name: "grains.setvals",
        parameters: parameters!("grains: any, destructive=False, refresh_pillar=True"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
];
