//! The rows of `ini.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ini.get_ini",
        parameters: parameters!("file_name @text, separator='=' @text, encoding=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.get_option",
        parameters: parameters!(
            "file_name @text, section @text, option @text, separator='=' @text, encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.get_section",
        parameters: parameters!(
            "file_name @text, section @text, separator='=' @text, encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ini.remove_option",
        parameters: parameters!(
            "file_name @text, section @text, option @text, separator='=' @text, encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ini.remove_section",
        parameters: parameters!(
            "file_name @text, section @text, separator='=' @text, encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ini.set_option",
        parameters: parameters!(
            "file_name @text, sections: any=None @data, separator='=' @text, encoding=None @word, \
             no_spaces=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
