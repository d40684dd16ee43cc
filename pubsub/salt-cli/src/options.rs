//! The options that all of Salt's programs have, and the advice for those that Saltern lacks.

use crate::form;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use saltern_wire::Map;
use saltern_wire::cli_defaults::{self, InvalidDefault};
use std::ffi::OsString;
use std::fs::File;

/// Pairs of opposing flags. A configured default for the first is not applied if the command line
/// has the second.
const OVERRIDDEN_BY: [(&str, &str); 3] = [
    ("hide-timeout", "show-timeout"),
    ("force-color", "no-color"),
    ("output-diff", "state-verbose"),
];

/// The error message for `--doc` with more than one name.
pub const TOO_MANY_DOC_NAMES: &str = "You can only get documentation for one method at one time.";

/// A Salt flag that Saltern does not support, with advice for the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsupportedFlag {
    /// All spellings of the flag, and of related flags that get the same advice.
    pub flags: &'static [&'static str],
    /// The reason why the flag is unsupported, or the alternative to use.
    pub instead: &'static str,
}

/// The flags that all of Salt's programs accept and that Saltern supports in none of them.
pub const REFUSED_BY_ALL: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--saltfile"],
        instead: "only salt-ssh reads a Saltfile; set SALTERN_SERVER to choose the masters",
    },
    UnsupportedFlag {
        flags: &["--hard-crash"],
        instead: "there are no Python tracebacks to show; remove the option",
    },
    UnsupportedFlag {
        flags: &["--config-dump"],
        instead: "use `saltern config get` to show the cluster settings",
    },
];

/// Options that Salt's programs have in common.
#[derive(Debug, Clone, clap::Args)]
pub struct CommonOptions {
    /// The configuration directory. salt-call reads its minion.yaml and Salt's file `minion`. The
    /// other programs connect to the socket that its master.yaml names
    #[arg(short, long, value_name = "DIR")]
    pub config_dir: Option<std::path::PathBuf>,
    /// The output format
    #[arg(
        long = "out",
        visible_alias = "output",
        value_name = "OUTPUTTER",
        help_heading = "Output Options"
    )]
    pub out: Option<form::Outputter>,
    /// Indent JSON by this many spaces; a negative number prints it on one line
    #[arg(
        long,
        visible_alias = "output-indent",
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Output Options"
    )]
    pub out_indent: Option<i32>,
    /// Write the result to this file
    #[arg(
        long,
        visible_alias = "output-file",
        value_name = "FILE",
        help_heading = "Output Options"
    )]
    pub out_file: Option<std::path::PathBuf>,
    /// Append to the --out-file instead of overwriting it
    #[arg(
        long,
        visible_alias = "output-file-append",
        requires = "out_file",
        help_heading = "Output Options"
    )]
    pub out_file_append: bool,
    /// Options for displaying the returns of state runs.
    #[command(flatten)]
    pub states: crate::highstate::Highstate,
    /// Do not use colours
    #[arg(long, visible_alias = "no-colour", help_heading = "Output Options")]
    pub no_color: bool,
    /// Use colours even if the output is not a terminal
    #[arg(long, visible_alias = "force-colour", help_heading = "Output Options")]
    pub force_color: bool,
    /// The log level. At info, salt-call prints each state as it starts. The other programs log
    /// only errors
    #[arg(short, long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_level: Option<String>,
    /// Append the log to this file too
    #[arg(long, value_name = "FILE", help_heading = "Logging Options")]
    pub log_file: Option<String>,
    /// The log level of the --log-file [default: that of --log-level]
    #[arg(long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_file_level: Option<String>,
}

impl CommonOptions {
    /// Returns whether standard output must contain a single JSON document and nothing else.
    pub fn is_json(&self) -> bool {
        self.out == Some(form::Outputter::Json)
    }

    /// Returns the output format that these options select.
    pub fn form(&self) -> form::SaltFormat {
        // Without `--out`, or with `--out=highstate`, state runs get the highstate layout.
        let other = self.out.filter(|out| *out != form::Outputter::Highstate);
        form::SaltFormat {
            outputter: other.unwrap_or_default(),
            indent: self.out_indent,
            states: other.is_none().then_some(self.states),
        }
    }

    /// Returns whether the result keeps its colours.
    pub fn has_colors(&self) -> bool {
        let suits_stdout =
            || anstream::AutoStream::choice(&std::io::stdout()) != anstream::ColorChoice::Never;
        self.force_color || (!self.no_color && self.out_file.is_none() && suits_stdout())
    }

    /// Opens the `--out-file`, or returns `None` if there is none.
    ///
    /// Fails if the file cannot be opened for writing.
    pub fn open_out_file(&self) -> std::io::Result<Option<File>> {
        let mut options = File::options();
        options
            .create(true)
            .write(true)
            .append(self.out_file_append)
            .truncate(!self.out_file_append);
        self.out_file.as_ref().map(|path| options.open(path)).transpose()
    }
}

/// Adds the configured `defaults` to the command line `words` as flags, such as `--timeout=30` for
/// `timeout: 30`. A default is skipped if `command` lacks its flag, or `words` override it.
///
/// Fails if one of those defaults is invalid.
pub fn with_defaults(
    command: &clap::Command,
    words: &[OsString],
    defaults: &Map,
) -> Result<Vec<OsString>, InvalidDefault> {
    let Ok(matches) = command.clone().try_get_matches_from(words) else { return Ok(words.into()) };
    let find = |flag: &str| command.get_arguments().find(|known| known.get_long() == Some(flag));
    let is_given = |flag: &str| {
        let source = find(flag).and_then(|known| matches.value_source(known.get_id().as_str()));
        source == Some(ValueSource::CommandLine)
    };

    let mut added = std::collections::BTreeSet::new();
    for &(name, flag, _) in cli_defaults::OPTIONS {
        let is_overridden = is_given(flag)
            || OVERRIDDEN_BY.iter().any(|&(weaker, other)| weaker == flag && is_given(other));
        if let Some(value) = defaults.get(name).filter(|_| find(flag).is_some() && !is_overridden) {
            added.extend(cli_defaults::to_flag(name, value)?.map(OsString::from));
        }
    }

    let mut words = words.iter().cloned();
    Ok(words.next().into_iter().chain(added).chain(words).collect())
}

/// Returns the advice for `flag` if it is in `refused` or in [`REFUSED_BY_ALL`]. A `=VALUE` suffix
/// is ignored.
pub fn find_unsupported(
    refused: &'static [UnsupportedFlag],
    flag: &str,
) -> Option<&'static UnsupportedFlag> {
    let flag = flag.split('=').next().unwrap_or(flag);
    refused.iter().chain(REFUSED_BY_ALL).find(|refused| refused.flags.contains(&flag))
}

/// Returns the message for a command-line `error` of `program` that concerns an unsupported Salt
/// flag, and `None` for any other error. `refused` lists the flags that only this program refuses.
pub fn explain_unsupported(
    program: &str,
    refused: &'static [UnsupportedFlag],
    error: &clap::Error,
) -> Option<String> {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return None };
    let advice = find_unsupported(refused, flag)?.instead;
    (error.kind() == ErrorKind::UnknownArgument)
        .then(|| format!("{program} does not support {flag} in Saltern: {advice}"))
}
