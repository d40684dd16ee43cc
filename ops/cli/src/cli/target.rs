//! The target options `-E -L -G -I -J -C`, which all commands that select minions share.

use super::CliError;
use saltern_wire::target::{Budget, Target, TargetKind};

/// The heading of the target options in the help. Each option names it, because
/// `next_help_heading` would also apply to the options that follow them in a command.
const HEADING: &str = "Target options";

/// Options that select how TARGET is interpreted. By default it is a glob over minion ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
#[group(multiple = false)]
pub struct TargetOptions {
    /// TARGET is a regular expression, matched from the start of the id
    #[arg(short = 'E', long = "pcre", visible_alias = "regex", help_heading = HEADING)]
    regex: bool,
    /// TARGET is a list of ids, separated by commas
    #[arg(short = 'L', long = "list", help_heading = HEADING)]
    list: bool,
    /// TARGET is GRAIN:GLOB and matches a grain, for example os:Debian
    #[arg(short = 'G', long = "grain", help_heading = HEADING)]
    grain: bool,
    /// TARGET is a compound expression, for example 'G@os:Debian and not db-*'. It combines globs
    /// and G@, E@, L@, I@ and J@ terms with and, or, not and parentheses
    #[arg(short = 'C', long = "compound", help_heading = HEADING)]
    compound: bool,
    /// TARGET is KEY:GLOB and matches a pillar value, for example role:web
    #[arg(short = 'I', long = "pillar", help_heading = HEADING)]
    pillar: bool,
    /// TARGET is KEY:REGEX and matches a pillar value with a regular expression
    #[arg(short = 'J', long = "pillar-pcre", help_heading = HEADING)]
    pillar_regex: bool,
}

impl TargetOptions {
    /// Builds a target of the selected kind from `expression`.
    ///
    /// Fails with `Usage` if the expression is invalid, so that a mistake is never sent to a
    /// master.
    pub fn target(&self, expression: String) -> Result<Target, CliError> {
        let kind = if self.pillar {
            TargetKind::Pillar
        } else if self.pillar_regex {
            TargetKind::PillarRegex
        } else if self.regex {
            TargetKind::Regex
        } else if self.list {
            TargetKind::List
        } else if self.grain {
            TargetKind::Grain
        } else if self.compound {
            TargetKind::Compound
        } else {
            TargetKind::Glob
        };

        let target = Target { kind, expression };
        match target.job_matcher(&mut Budget::full()) {
            Ok(_) => Ok(target),
            Err(error) => Err(CliError::Usage(error.to_string())),
        }
    }
}

/// Returns the name of a target kind as it is written in an API query string.
pub fn kind_name(kind: TargetKind) -> String {
    crate::output::document(&kind).as_str().unwrap_or_default().to_owned()
}

/// Returns a target as Salt prints it: an array of ids for a list target, and the expression string
/// for every other kind.
pub fn to_salt_value(target: &Target) -> saltern_wire::Value {
    match target.kind {
        TargetKind::List => {
            target.expression.split(',').map(str::trim).filter(|name| !name.is_empty()).collect()
        }
        TargetKind::Glob
        | TargetKind::Regex
        | TargetKind::Grain
        | TargetKind::Compound
        | TargetKind::Pillar
        | TargetKind::PillarRegex => target.expression.as_str().into(),
    }
}
