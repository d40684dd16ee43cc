//! The rows of `postgres.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "postgres.cluster_create",
        parameters: parameters!(
            "version @word, name='main' @word, port=None @number, locale=None @word, \
             encoding=None @word, datadir=None, allow_group_access=None @flag, \
             data_checksums=None @flag, wal_segsize=None @number"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "postgres.cluster_exists",
        parameters: parameters!("version @word, name='main' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "postgres.cluster_list",
        parameters: parameters!("verbose=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "postgres.cluster_remove",
        parameters: parameters!("version @word, name='main' @word, stop=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
];
