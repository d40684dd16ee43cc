//! The command line of `salt-call FUNCTION …`, which `saltern-minion` runs.

use crate::options::{CommonOptions, TOO_MANY_DOC_NAMES, UnsupportedFlag};
use saltern_wire::{Value, catalog};
use std::path::PathBuf;

/// The flags of `salt-call` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-m", "--module-dirs", "--states-dir"],
        instead: "functions are built into the program, so there are no module directories; \
                  remove the option",
    },
    UnsupportedFlag {
        flags: &["--metadata", "--set-metadata"],
        instead: "local calls have no metadata; remove the option",
    },
    UnsupportedFlag {
        flags: &["--master"],
        instead: "the running minion chooses the master; remove the option",
    },
    UnsupportedFlag {
        flags: &["--refresh-grains-cache", "--skip-grains"],
        instead: "grains are collected again for every call; remove the option",
    },
    UnsupportedFlag {
        flags: &["--no-return-event"],
        instead: "local calls send a return event only with --return; remove the option",
    },
];

/// The arguments of `salt-call`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-call",
    version,
    disable_version_flag = true,
    args = crate::versions::flags(),
    allow_negative_numbers = true,
    args_override_self = true,
    override_usage = "salt-call [options] <function> [arguments]",
    about = "Salt-compatible command that runs a function on this machine",
    after_help = "Example:\n  salt-call grains.item os osrelease --out=json"
)]
pub struct Arguments {
    /// The function to run, as module.function
    #[arg(required_unless_present_any = ["doc", "grains"])]
    pub function: Option<String>,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    pub arguments: Vec<String>,
    /// Do not contact a master; use this host's file_roots and pillar_roots
    #[arg(long)]
    pub local: bool,
    /// This machine's minion id
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// A directory of the state tree; may be repeated [default: file_roots, else /srv/salt]
    #[arg(long, value_name = "DIR")]
    pub file_root: Vec<PathBuf>,
    /// A directory of the pillar tree; may be repeated [default: pillar_roots, else /srv/pillar]
    #[arg(long, value_name = "DIR")]
    pub pillar_root: Vec<PathBuf>,
    /// Show the documentation of a function or module, or of all functions
    #[arg(short, long, visible_alias = "documentation")]
    pub doc: bool,
    /// Show the grains
    #[arg(short, long, conflicts_with_all = ["function", "doc"])]
    pub grains: bool,
    /// Accepted for compatibility with scripts. In Salt it limits the wait for the master's
    /// authentication, which the running minion has already done
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u64>,
    /// Have the running minion report the result as a job, which the masters write to these
    /// returners, separated by commas
    #[arg(long = "return", value_name = "RETURNER")]
    #[arg(conflicts_with_all = ["local", "file_root", "pillar_root"])]
    pub returners: Option<String>,
    /// If the function fails, exit with its retcode instead of 1
    #[arg(long)]
    pub retcode_passthrough: bool,
    /// The options that all of Salt's programs have.
    #[command(flatten)]
    pub common: CommonOptions,
}

/// The error for `--doc` with more than one name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{TOO_MANY_DOC_NAMES}")]
pub struct TooManyDocNames;

impl Arguments {
    /// Returns the name that was given if it lacks a function, as in `salt-call test`. Salt then
    /// lists the functions that begin with it.
    pub fn missing_function(&self) -> Option<&str> {
        self.function.as_deref().filter(|name| !self.doc && !name.contains('.'))
    }

    /// Returns the function to run and its arguments.
    ///
    /// Fails with a message if `--doc` has more than one name.
    pub fn call(&self) -> Result<(String, Vec<String>), TooManyDocNames> {
        let function = self.function.clone().unwrap_or_default();
        if self.grains {
            Ok(("grains.items".into(), Vec::new()))
        } else if self.missing_function().is_some() {
            Ok(("sys.doc".into(), vec![format!("{function}*")]))
        } else if !self.doc {
            Ok((function, self.arguments.clone()))
        } else if self.arguments.is_empty() {
            // As in Salt, the name is a prefix.
            Ok(("sys.doc".into(), vec![format!("{function}*")]))
        } else {
            Err(TooManyDocNames)
        }
    }
}

/// Returns whether `value` is Salt's message for an unknown `function`, with or without advice
/// after it.
pub fn is_unavailable(function: &str, value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.starts_with(&unavailable_message(function)))
}

/// Returns Salt's message for an unknown `function`.
fn unavailable_message(function: &str) -> String {
    format!("'{function}' is not available.")
}

/// Returns a hint about the Salt bridge if `value` is Salt's message for an unknown `function`, and
/// that function is not built in but could run in the bridge. Returns `None` for any other return.
pub fn bridge_hint(function: &str, value: &Value) -> Option<String> {
    // A longer message already says why the function is missing.
    let lacks_advice = *value == unavailable_message(function);
    let may_help = catalog::salt_modules::is_bridgeable(function);
    (lacks_advice && may_help && catalog::find(function).is_none()).then(|| {
        format!(
            "{function} is not built in, and not in the state tree's _modules. Check the name. If \
             it is a function of Salt, the minion needs Salt installed and `salt_bridge: true` in \
             minion.yaml."
        )
    })
}
