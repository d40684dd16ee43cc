//! The rows of `shadow.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "shadow.default_hash",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.del_password",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.gen_password",
        parameters: parameters!("password, crypt_salt=None, algorithm='sha512'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.info",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.list_users",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.lock_password",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_date",
        parameters: parameters!("name, date"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_expire",
        parameters: parameters!("name, expire"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_inactdays",
        parameters: parameters!("name, inactdays"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_maxdays",
        parameters: parameters!("name, maxdays"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_mindays",
        parameters: parameters!("name, mindays"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_password",
        parameters: parameters!("name, password, use_usermod=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_warndays",
        parameters: parameters!("name, warndays"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.unlock_password",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
];
