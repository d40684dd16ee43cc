//! The rows of `lxc.*`.
//!
//! A template is a program, and a container's configuration can name hooks that run on the host. An
//! argument that selects one of them is therefore undeclared. So is a command in a container,
//! because root in a privileged container can leave it.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "lxc.clone",
        parameters: parameters!(
            "name, orig, profile: any=None, network_profile: any=None, nic_opts: any=None, \
             snapshot=False, backing=None, size=None, path=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.create",
        parameters: parameters!(
            "name, config=None, profile: any=None, network_profile: any=None, nic_opts: any=None, \
             template=None, options: any=None, image=None, backing=None, fstype=None, size=None, \
             vgname=None, lvname=None, thinpool=None, zfsroot=None, path=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.destroy",
        parameters: parameters!("name @word, stop=False @flag, path=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.exists",
        parameters: parameters!("name @word, path=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "lxc.freeze",
        parameters: parameters!("name @word, start=False @flag, path=None, use_vt=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.info",
        parameters: parameters!("name @word, path=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "lxc.list",
        parameters: parameters!("extra=False @flag, limit=None @word, path=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "lxc.run",
        parameters: parameters!(
            "name, cmd, no_start=False, preserve_state=True, stdin=None, python_shell=True, \
             output_loglevel='debug', use_vt=False, path=None, ignore_retcode=False, \
             chroot_fallback=False, keep_env: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.start",
        parameters: parameters!("name @word, path=None, lxc_config=None, use_vt=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.state",
        parameters: parameters!("name @word, path=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "lxc.stop",
        parameters: parameters!("name @word, kill=False @flag, path=None, use_vt=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "lxc.unfreeze",
        parameters: parameters!("name @word, path=None, use_vt=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
];
