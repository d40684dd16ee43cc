//! The rows of `ini.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ini.get_ini",
        parameters: parameters!("file_name, separator='=', encoding=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.get_option",
        parameters: parameters!("file_name, section, option, separator='=', encoding=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.get_section",
        parameters: parameters!("file_name, section, separator='=', encoding=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.remove_option",
        parameters: parameters!("file_name, section, option, separator='=', encoding=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ini.remove_section",
        parameters: parameters!("file_name, section, separator='=', encoding=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ini.set_option",
        parameters: parameters!(
            "file_name, sections: any=None, separator='=', encoding=None, no_spaces=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
