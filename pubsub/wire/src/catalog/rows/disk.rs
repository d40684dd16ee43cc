//! The rows of `disk.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "disk.blkid",
        summary: "Returns UUID, label and type of block devices.",
        parameters: parameters!("device=None, token=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.inodeusage",
        summary: "Returns used and free inodes by mount point.",
        parameters: parameters!("args=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.percent",
        summary: "Returns how full each file system is, or the one at a mount point.",
        parameters: parameters!("args=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.usage",
        summary: "Returns used and available KiB by mount point; args are flags of df.",
        parameters: parameters!("args=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
