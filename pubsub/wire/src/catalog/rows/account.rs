//! The rows of `group.*` and `user.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "group.add",
        parameters: parameters!("name, gid=None, system=False, non_unique=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.adduser",
        parameters: parameters!("name, username"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.chgid",
        parameters: parameters!("name, gid, non_unique=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.delete",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.deluser",
        parameters: parameters!("name, username"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.getent",
        parameters: parameters!("refresh=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "group.info",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "group.members",
        parameters: parameters!("name, members_list: any"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.add",
        parameters: parameters!(
            "name, uid=None, gid=None, groups: any=None, home=None, shell=None, unique=True, \
             system=False, fullname='', roomnumber='', workphone='', homephone='', other='', \
             createhome=True, loginclass=None, nologinit=False, usergroup: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chfullname",
        parameters: parameters!("name, fullname"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chgid",
        parameters: parameters!("name, gid"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chgroups",
        parameters: parameters!("name, groups: any, append=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chhome",
        parameters: parameters!("name, home, persist=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chhomephone",
        parameters: parameters!("name, homephone"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chother",
        parameters: parameters!("name, other"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chroomnumber",
        parameters: parameters!("name, roomnumber"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chshell",
        parameters: parameters!("name, shell"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chuid",
        parameters: parameters!("name, uid"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chworkphone",
        parameters: parameters!("name, workphone"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.delete",
        parameters: parameters!("name, remove=False, force=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.getent",
        parameters: parameters!("refresh=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.info",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.list_groups",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.list_users",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.primary_group",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.rename",
        parameters: parameters!("name, new_name"),
        runner: Runner::Module,
        flags: &[],
    },
];
