//! The rows of `grains.*`. More are in `renderer.rs`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

// A `delimiter` is undeclared, because it lets a plain word create a mapping.
pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "grains.append",
        parameters: parameters!(
            "key @grain_name, val: any @grain, convert=False @flag, delimiter=':'"
        ),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "grains.delkey",
        parameters: parameters!("key @grain_name, force=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.delval",
        parameters: parameters!("key @grain_name, destructive=False @flag, force=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.get",
        parameters: parameters!(
            "key @text, default: any='' @data, delimiter=':' @text, ordered=True @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.item",
        parameters: parameters!(
            "*names @text, default: any='' @data, delimiter=':' @text, sanitize=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.items",
        parameters: parameters!("sanitize=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.remove",
        parameters: parameters!("key @grain_name, val: any @data, delimiter=':'"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "grains.set",
        parameters: parameters!(
            "key @grain_name, val: any='' @grain, force=False @flag, destructive=False @flag, \
             delimiter=':'"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.setval",
        parameters: parameters!(
            "key @grain_name, val: any @grain, destructive=False @flag, \
             refresh_pillar=True @flag"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.setvals",
        parameters: parameters!("grains: any, destructive=False, refresh_pillar=True"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
];
