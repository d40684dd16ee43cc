//! The rows of `sys.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

/// The flags of a function that describes other functions. With the bridge, those include the
/// custom modules of the state tree.
const DESCRIBES: &[Flag] = &[Flag::StrictlyReadOnly, Flag::NeedsRevisions];

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sys.argspec",
        parameters: parameters!("module='' @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.doc",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.list_functions",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.list_modules",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.list_state_functions",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.list_state_modules",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.reload_modules",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "sys.state_argspec",
        parameters: parameters!("module='' @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
    Entry {
        name: "sys.state_doc",
        parameters: parameters!("*names @text"),
        runner: Runner::Module,
        flags: DESCRIBES,
    },
];
