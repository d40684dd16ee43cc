//! The rows of `vault.*` and `sdb.get`.
//!
//! These functions return secrets that the caller chooses, and a short secret is not masked. They
//! therefore declare nothing for limited callers.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sdb.get",
        parameters: parameters!("uri: any, strict=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "vault.list_secrets",
        parameters: parameters!("path, default: any=None, keys_only=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "vault.read_secret",
        parameters: parameters!(
            "path, key=None, metadata=False, default: any=None, version: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
];
