//! The rows of `group.*` and `user.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "group.add",
        parameters: parameters!(
            "name @word, gid=None @word, system=False @flag, !root=None, non_unique=False @flag, \
             !local=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.adduser",
        parameters: parameters!("name @word, username @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.chgid",
        parameters: parameters!("name @word, gid @word, !root=None, non_unique=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.delete",
        parameters: parameters!("name @word, !root=None, !local=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.deluser",
        parameters: parameters!("name @word, username @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "group.getent",
        parameters: parameters!("refresh=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "group.info",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "group.members",
        parameters: parameters!("name @word, members_list: any @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.add",
        parameters: parameters!(
            "name @word, uid=None @number, gid=None @word, groups: any=None @word, \
             home=None @path, shell=None @path, unique=True @flag, system=False @flag, \
             fullname='' @text, roomnumber='' @text, workphone='' @text, homephone='' @text, \
             other='' @text, createhome=True @flag, loginclass=None @word, nologinit=False @flag, \
             !root=None, usergroup: any=None @flag, !local=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chfullname",
        parameters: parameters!("name @word, fullname @text, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chgid",
        parameters: parameters!("name @word, gid @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chgroups",
        parameters: parameters!("name @word, groups: any @word, append=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chhome",
        parameters: parameters!("name @word, home @path, persist=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chhomephone",
        parameters: parameters!("name @word, homephone @text, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chother",
        parameters: parameters!("name @word, other @text, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chroomnumber",
        parameters: parameters!("name @word, roomnumber @text, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chshell",
        parameters: parameters!("name @word, shell @path, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chuid",
        parameters: parameters!("name @word, uid @number, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.chworkphone",
        parameters: parameters!("name @word, workphone @text, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.delete",
        parameters: parameters!(
            "name @word, remove=False @flag, force=False @flag, !root=None, !local=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "user.getent",
        parameters: parameters!("refresh=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.info",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.list_groups",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.list_users",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "user.primary_group",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "user.rename",
        parameters: parameters!("name @word, new_name @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
