//! The rows of `publish.*`, with which a minion calls other minions and runners.
//!
//! These functions act with the minion's permissions under `peer`, not with those of the operator
//! who starts them. They therefore need the permission for any command, which could do the same by
//! `salt-call`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "publish.full_data",
        parameters: parameters!(
            "tgt: any, fun, arg: any=None, tgt_type='glob', returner='', timeout=5"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "publish.publish",
        parameters: parameters!(
            "tgt: any, fun, arg: any=None, tgt_type='glob', returner='', timeout=5, via_master=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "publish.runner",
        parameters: parameters!("fun, arg: any=None, timeout=5"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
];
