//! The rows of `dockercompose.*`. A project can mount the host's files, so no limited caller may
//! choose one.

use crate::catalog::{Entry, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "dockercompose.pull",
        parameters: parameters!("path, service_names=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "dockercompose.up",
        parameters: parameters!("path, service_names=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
