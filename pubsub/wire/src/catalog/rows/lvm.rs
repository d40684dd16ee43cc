//! The rows of `lvm.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "lvm.lvdisplay",
        parameters: parameters!("lvname='' @path, ~quiet=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "lvm.pvdisplay",
        parameters: parameters!("pvname='' @path, real=False @flag, ~quiet=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "lvm.vgdisplay",
        parameters: parameters!("vgname='' @word, ~quiet=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
