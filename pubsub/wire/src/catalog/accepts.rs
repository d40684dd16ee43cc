//! The values that a parameter accepts from a limited caller, which is one that may not run every
//! command on the minion. The [authoriser](crate::authoriser) enforces these declarations.

use crate::Value;
use crate::word::{WordKind, check_word};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The characters of a word other than letters and digits. They cover names, versions, addresses
/// and globs, and none of them ends a word or starts a command in a shell.
const WORD_PUNCTUATION: &str = "._-:@+,=*~%^";

/// The built-in beacons that report neither the content of a file nor the result of foreign code.
const HARMLESS_BEACONS: [&str; 12] = [
    "cert_info",
    "diskusage",
    "inotify",
    "load",
    "memusage",
    "network_settings",
    "pkg",
    "ps",
    "service",
    "statistic",
    "status",
    "swapusage",
];

/// The grains that configure a minion, separated by white space. The built-in ones among them
/// choose programs and modules, as `shell` does. The others are controls, and options that a minion
/// also looks up in its grains.
const CONFIGURING_GRAINS: &str = "
    cpuarch cwd gid groupname init kernel kernelrelease master os os_family osarch oscodename
    osfinger osfullname osmajorrelease osrelease osrelease_info path ps pythonexecutable pythonpath
    pythonversion saltpath saltversion saltversioninfo selinux shell systemd systempath
    transactional uid username virtual virtual_subtype

    backup_mode cmd_blacklist_glob cmd_whitelist_glob hash_type mine_functions minion_blackout
    minion_blackout_whitelist obfuscate_templates proxy_host proxy_password proxy_port
    proxy_username state_runs_disabled system-environment test venv_bin
";

/// The values that a limited caller may pass for a parameter.
///
/// A row writes the name of a variant in snake case, as in `name @word`. Each variant but
/// [`Self::Nothing`] also accepts null and a list of its values. Refusals store the names of the
/// variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Accepts {
    /// No value. This holds for every parameter without a declaration.
    Nothing,
    /// True or false.
    Flag,
    /// A number, true or false.
    Number,
    /// Text that stays one operand if a function pastes it into a command line, and that cannot
    /// name a file outside the working directory. A mapping of words counts too.
    Word,
    /// A word that may have slashes, such as a path, a URL or a git reference.
    Path,
    /// Words and integers with spaces, comparisons and brackets, such as `django[bcrypt] >= 4`. It
    /// suits only a function that neither splits the text at spaces nor passes it to a shell.
    Phrase,
    /// Text that also stays one value in YAML, a template or a `__slot__`, where states write
    /// grains. A mapping does not count, because it would add arguments to a state.
    Grain,
    /// Any text. The function treats it as data, or exists in order to run it.
    Text,
    /// Any value. The function treats it as data.
    Data,
    /// A part of a nested call, which is authorised like any other call.
    Call,
    /// The configuration of a beacon that neither reads a file's content nor runs foreign code.
    Beacon,
    /// A [`Self::Grain`] that names no grain which configures the minion. It has no dot, because
    /// the options of modules, such as `docker.url`, are also looked up in the grains.
    GrainName,
}

impl Accepts {
    /// Returns whether `value` is acceptable on its own. That is never so for [`Self::Call`] and
    /// [`Self::Beacon`], which depend on the other arguments of the call.
    pub(crate) fn contains(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Nothing | Self::Call | Self::Beacon, _) => false,
            (Self::Data, _) | (_, Value::Null | Value::Bool(_)) => true,
            (_, Value::Number(_)) => self != Self::Flag || *value == 0 || *value == 1,
            (_, Value::String(text)) => text.is_empty() || self.contains_text(text),
            (_, Value::Array(items)) => items.iter().all(|item| self.contains(item)),
            (_, Value::Object(map)) => {
                matches!(self, Self::Word | Self::Path)
                    && map.iter().all(|(key, item)| self.contains_text(key) && self.contains(item))
            }
        }
    }

    /// Returns the declarations for text or beacons that accept `value`, in a call whose first
    /// argument is `name`. [`Self::Data`] accepts any value.
    pub(crate) fn all_for(name: Option<&Value>, value: &Value) -> Vec<Self> {
        let for_text =
            [Self::Word, Self::Path, Self::Phrase, Self::Grain, Self::GrainName, Self::Text];
        let for_text = for_text.into_iter().filter(|declaration| declaration.contains(value));
        for_text.chain(is_harmless_beacon(name, value).then_some(Self::Beacon)).collect()
    }

    fn contains_text(self, text: &str) -> bool {
        match self {
            Self::Nothing | Self::Call | Self::Beacon => false,
            Self::Flag => ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word)),
            Self::Number => text.parse::<f64>().is_ok_and(f64::is_finite),
            Self::Word => is_path(text) && !text.contains('/'),
            Self::Path => is_path(text),
            Self::Phrase => {
                let mut words = text.split([' ', '<', '>', '!', '[', ']']);
                words.all(|word| Self::Word.contains_text(word) || word.parse::<i64>().is_ok())
            }
            Self::Grain => check_word(WordKind::Grain, text).is_ok(),
            Self::GrainName => {
                Self::Grain.contains_text(text)
                    && !text.contains('.')
                    && !CONFIGURING_GRAINS.split_whitespace().any(|name| name == text)
            }
            Self::Text | Self::Data => true,
        }
    }
}

impl fmt::Display for Accepts {
    /// Names the accepted values, for refusals and for the reference.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Nothing => "nothing",
            Self::Flag => "true or false",
            Self::Number => "a number",
            Self::Word => "a word",
            Self::Path => "a plain path",
            Self::Phrase => "a phrase",
            Self::Grain => "a plain grain",
            Self::GrainName => "the name of a data grain",
            Self::Text => "text",
            Self::Data => "data",
            Self::Call => "a complete nested call",
            Self::Beacon => "a harmless beacon",
        })
    }
}

/// Returns whether the beacon `name` with the configuration `config` is one of
/// [`HARMLESS_BEACONS`]. An item `beacon_module` takes the place of the name.
pub(crate) fn is_harmless_beacon(name: Option<&Value>, config: &Value) -> bool {
    let items = config.as_array().map_or(std::slice::from_ref(config), Vec::as_slice);
    let mut modules: Vec<&Value> =
        items.iter().filter_map(|item| item.get("beacon_module")).collect();
    if modules.is_empty() {
        modules.extend(name);
    }

    let is_harmless =
        |module: &Value| module.as_str().is_some_and(|name| HARMLESS_BEACONS.contains(&name));
    modules.into_iter().all(is_harmless)
}

/// Returns whether `text` cannot become an option, a second word or shell syntax. Many functions
/// split a word at its commas, so no part may look like an option either.
fn is_path(text: &str) -> bool {
    text.chars().all(|c| c.is_alphanumeric() || c == '/' || WORD_PUNCTUATION.contains(c))
        && !text.split(',').any(|part| part.starts_with('-'))
}
