//! The rows of `shadow.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "shadow.default_hash",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "shadow.del_password",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.gen_password",
        parameters: parameters!("password @text, crypt_salt=None @text, algorithm='sha512' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.info",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "shadow.list_users",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "shadow.lock_password",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_date",
        parameters: parameters!("name @word, date @text stock:word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_expire",
        parameters: parameters!("name @word, expire @text stock:word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_inactdays",
        parameters: parameters!("name @word, inactdays @number, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_maxdays",
        parameters: parameters!("name @word, maxdays @number, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_mindays",
        parameters: parameters!("name @word, mindays @number, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_password",
        parameters: parameters!("name @word, password @text, use_usermod=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.set_warndays",
        parameters: parameters!("name @word, warndays @number, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "shadow.unlock_password",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
