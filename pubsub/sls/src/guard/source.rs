//! The sources of foreign values, and the refusals that name them.

use super::is_plain;
use crate::Error;
use saltern_wire::text::truncate;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The maximum number of characters of a foreign value that a message quotes.
const QUOTED_CHARS_MAX: usize = 60;

/// A way in which a value that another principal wrote can reach a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// A minion's grain, in a template that a master renders.
    Grain,
    /// A value in the mine.
    Mine,
    /// The tag or the data of an event.
    Event,
    /// An event of a beacon, which has text of the host's users, such as file names.
    Beacon,
    /// The result of a call on another minion, through `publish`.
    Peer,
    /// The result of a runner, which may hold the grains, mine values and returns of any minion.
    Runner,
}

/// The foreign value from which a text comes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    pub kind: SourceKind,
    /// The minion that wrote the value, if it is known.
    pub sender: Option<Arc<str>>,
    /// The start of the value as it arrived. Messages quote this, because derived text may include
    /// secrets.
    pub excerpt: Arc<str>,
}

/// The harm that a foreign value would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    Structure,
    ReservedKey,
    Function,
    Keyword,
    Program,
    Command,
    Word,
    Option,
    Expansion,
    Quoting,
    /// The value has a zero byte, which a shell drops from a script.
    ZeroByte,
    Code,
    PillarAsText,
    /// The value is in an `sdb://` URL that `config.get` would resolve.
    Database,
    /// The value is in a string whose meaning changes when it is parsed like a word on Salt's
    /// command line.
    Reread,
    /// The value is the result of a slot, in an argument that needs a check or a mark.
    Slot,
    /// The value would reach a renderer that has no guard.
    Unguarded,
}

/// The error for a foreign value that would become syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub source: Source,
    pub harm: Harm,
}

impl SourceKind {
    /// Returns the kind of foreign value that the execution function `function` returns, or `None`
    /// if no other principal writes its result.
    pub fn of_function(function: &str) -> Option<Self> {
        match function.split_once('.')? {
            ("mine", _) => Some(Self::Mine),
            ("publish", "runner") | ("saltutil", "runner" | "wheel") => Some(Self::Runner),
            ("publish", _) | ("saltutil", "cmd" | "cmd_iter" | "ssh") => Some(Self::Peer),
            _ => None,
        }
    }

    /// Returns the kind of the event with `tag`.
    pub(crate) fn of_event(tag: &str) -> Self {
        if tag.starts_with("salt/beacon/") { Self::Beacon } else { Self::Event }
    }
}

impl Source {
    /// Creates the source of the foreign `value`.
    pub(super) fn new(kind: SourceKind, sender: Option<Arc<str>>, value: &str) -> Self {
        Self { kind, sender, excerpt: truncate(value, QUOTED_CHARS_MAX).into() }
    }

    /// Chooses one source for a text that was derived from all of `sources`.
    ///
    /// A grain is the last choice, because a pillar does not carry the marks of its own minion's
    /// grains. Otherwise, a value that is not a plain word is preferred, as the likely cause.
    pub(super) fn worst(sources: impl Iterator<Item = Self>) -> Option<Self> {
        sources.min_by_key(|source| (source.kind == SourceKind::Grain, is_plain(&source.excerpt)))
    }
}

impl Harm {
    /// Returns what the value would do, and the remedy.
    fn explanation(self) -> &'static str {
        match self {
            Self::Structure => {
                "changes the structure of the YAML; print it with `| json`, or with `| load_yaml | \
                 json` if it is meant to hold a list or map"
            }
            Self::ReservedKey => {
                "is printed as a key that has a special meaning; put text of your own before it"
            }
            Self::Function => "chooses a function; write out each function, and choose with `if`",
            Self::Database => "chooses what is read from a database; write the URL out",
            Self::Keyword => {
                "would add an argument to the call; pass it as the value of a named argument, with \
                 `| json`"
            }
            Self::Program => "chooses a program; write out each program, and choose with `if`",
            Self::Command => "adds a command to a command line; print it with `| quote`",
            Self::Word => {
                "adds a word to a command line; print it with `| quote`, or a list with `| \
                 map('quote') | join(' ')`"
            }
            Self::Option => {
                "adds an option to a command line; write `--`, `./` or `--name=` before it, and \
                 print it with `| quote`"
            }
            Self::Expansion => {
                "adds an expansion to a command line; print it with `| quote`, outside of other \
                 quotes"
            }
            Self::Quoting => {
                "changes the quoting of a command line; print it with `| quote`, outside of other \
                 quotes"
            }
            Self::ZeroByte => "has a zero byte, which a shell would drop; remove it from the value",
            Self::Code => {
                "would be run as code; pass it as data with `| json`, for example in `context`, \
                 `env` or `stdin`"
            }
            Self::PillarAsText => {
                "is in a pillar that is not a mapping named `pillar`; write `pillar:` and print \
                 the data with `| json`, without quotes around it"
            }
            Self::Reread => {
                "would be read as YAML a second time; pass it by name, in an item \
                 `{'__kwarg__': True, NAME: VALUE}` of `arg`"
            }
            Self::Slot => {
                "is a slot, whose result arrives too late for the checks that this argument needs; \
                 call the function in Jinja, and print its result with `| json`, or with `| quote` \
                 in a command line"
            }
            Self::Unguarded => {
                "has characters that could become syntax, and only Saltern's own jinja|yaml and \
                 jinja|json can prevent that; pass it with `| base64_encode`"
            }
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match self.kind {
            SourceKind::Grain => "a grain",
            SourceKind::Mine => "the mine",
            SourceKind::Event => "an event",
            SourceKind::Beacon => "a beacon",
            SourceKind::Peer => "a peer call",
            SourceKind::Runner => "a runner's result",
        };
        write!(f, "the value {:?} from {place}", self.excerpt)?;
        self.sender.iter().try_for_each(|sender| write!(f, " (minion {})", sender.escape_debug()))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.source, self.harm.explanation())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::other(refusal)
    }
}

impl From<Refusal> for minijinja::Error {
    fn from(refusal: Refusal) -> Self {
        Error::from(refusal).into_jinja()
    }
}
