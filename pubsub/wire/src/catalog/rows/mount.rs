//! The rows of `mount.*`.
//!
//! The device of a FUSE file system names a program, so choosing a device counts as running code.
//! So does `config`, with which a caller could read or delete lines of any file.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "mount.active",
        parameters: parameters!("extended=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.fstab",
        parameters: parameters!("config='/etc/fstab'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::RunsCodeIn("config")],
    },
    Entry {
        name: "mount.get_device_from_path",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.get_mount_from_path",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.is_mounted",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.mount",
        parameters: parameters!(
            "name, device=None, mkmnt=False, fstype='', opts: any='defaults', user=None, \
             util='mount'"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("device")],
    },
    Entry {
        name: "mount.remount",
        parameters: parameters!(
            "name, device, mkmnt=False, fstype='', opts: any='defaults', user=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("device")],
    },
    Entry {
        name: "mount.rm_fstab",
        parameters: parameters!("name, device, config='/etc/fstab'"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("config")],
    },
    Entry {
        name: "mount.set_fstab",
        parameters: parameters!(
            "name, device, fstype, opts: any='defaults', dump=0, pass_num=0, config='/etc/fstab', \
             test=False, match_on: any='auto', not_change=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("device")],
    },
    Entry {
        name: "mount.swapoff",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.swapon",
        parameters: parameters!("name, priority=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.swaps",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.umount",
        parameters: parameters!("name, device=None, user=None, util='mount', lazy=False"),
        runner: Runner::Module,
        flags: &[],
    },
];
