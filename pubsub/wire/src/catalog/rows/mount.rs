//! The rows of `mount.*`.
//!
//! The device of a FUSE file system names a program, so the device to mount is undeclared.
//! So is `config`, with which a caller could read or delete lines of any file.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "mount.active",
        parameters: parameters!("extended=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.fstab",
        parameters: parameters!("config='/etc/fstab'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "mount.get_device_from_path",
        parameters: parameters!("path @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.get_mount_from_path",
        parameters: parameters!("path @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.is_mounted",
        parameters: parameters!("name @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "mount.mount",
        parameters: parameters!(
            "name @path, device=None, mkmnt=False @flag, fstype='' @word, \
             opts: any='defaults' @word, user=None @word, util='mount'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.remount",
        parameters: parameters!(
            "name @path, device, mkmnt=False @flag, fstype='' @word, opts: any='defaults' @word, \
             user=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.rm_fstab",
        parameters: parameters!("name @path, device @path, config='/etc/fstab'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.set_fstab",
        parameters: parameters!(
            "name @path, device, fstype @word, opts: any='defaults' @word, dump=0 @number, \
             pass_num=0 @number, config='/etc/fstab', test=False @flag, \
             match_on: any='auto' @word, not_change=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.swapoff",
        parameters: parameters!("name @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.swapon",
        parameters: parameters!("name @path, priority=None @number"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "mount.swaps",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "mount.umount",
        parameters: parameters!(
            "name @path, device=None @path, user=None @word, util='mount', lazy=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
