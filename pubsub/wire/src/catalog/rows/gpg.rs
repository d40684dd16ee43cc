//! The rows of `gpg.*`.

use crate::catalog::{Entry, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[Entry {
    name: "gpg.import_key",
    parameters: parameters!(
        "text=None, filename=None, user=None, gnupghome=None, !keyring=None, !select=None"
    ),
    runner: Runner::Module,
    flags: &[],
}];
