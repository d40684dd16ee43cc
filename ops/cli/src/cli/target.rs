//! The target options `-E -L -G -P -I -J -S -N -C`, which all commands that select minions share.

use super::CliError;
use saltern_wire::target::{Budget, Target, TargetKind};

/// The heading of the target options in the help. Each option names it, because
/// `next_help_heading` would also apply to the options that follow them in a command.
const HEADING: &str = "Target options";

/// Options that select how TARGET is interpreted. By default it is a glob over minion ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct TargetOptions {
    /// TARGET is a regular expression, matched from the start of the id
    #[arg(short = 'E', long = "pcre", visible_alias = "regex", group = "kind", help_heading = HEADING)]
    regex: bool,
    /// TARGET is a list of ids, separated by commas or spaces
    #[arg(short = 'L', long = "list", group = "kind", help_heading = HEADING)]
    list: bool,
    /// TARGET is GRAIN:GLOB and matches a grain, for example os:Debian
    #[arg(short = 'G', long = "grain", group = "kind", help_heading = HEADING)]
    grain: bool,
    /// TARGET is a compound expression, for example 'G@os:Debian and not db-*'. It combines globs
    /// and G@, P@, E@, L@, I@, J@, S@ and N@ terms with and, or, not and parentheses
    #[arg(short = 'C', long = "compound", group = "kind", help_heading = HEADING)]
    compound: bool,
    /// TARGET is KEY:GLOB and matches a pillar value, for example role:web
    #[arg(short = 'I', long = "pillar", group = "kind", help_heading = HEADING)]
    pillar: bool,
    /// TARGET is KEY:REGEX and matches a pillar value with a regular expression
    #[arg(short = 'J', long = "pillar-pcre", group = "kind", help_heading = HEADING)]
    pillar_regex: bool,
    /// TARGET is GRAIN:REGEX and matches a grain with a regular expression
    #[arg(short = 'P', long = "grain-pcre", group = "kind", help_heading = HEADING)]
    grain_regex: bool,
    /// TARGET is an IP address or a network, for example 10.0.0.0/8
    #[arg(short = 'S', long = "ipcidr", group = "kind", help_heading = HEADING)]
    subnet: bool,
    /// TARGET is the name of a node group
    #[arg(short = 'N', long = "nodegroup", group = "kind", help_heading = HEADING)]
    nodegroup: bool,
    /// The text that separates the keys and the pattern of a grain or pillar target [default: a
    /// colon]
    #[arg(long, value_name = "TEXT", help_heading = HEADING)]
    delimiter: Option<String>,
}

impl TargetOptions {
    /// Returns whether `--pillar` was given.
    pub(super) fn is_pillar(&self) -> bool {
        self.pillar
    }

    /// Builds a target like [`Self::target`], or returns `None` if there is no `expression`.
    ///
    /// Also fails with `Usage` if an option was given without an expression.
    pub fn optional_target(&self, expression: Option<String>) -> Result<Option<Target>, CliError> {
        if expression.is_none() && *self != Self::default() {
            let message = "a target option needs a target; add one, or remove the option";
            return Err(CliError::Usage(message.into()));
        }
        expression.map(|expression| self.target(expression)).transpose()
    }

    /// Builds a target of the selected kind from `expression`.
    ///
    /// Fails with `Usage` if the expression is invalid, so that a mistake is never sent to a
    /// master.
    pub fn target(&self, expression: String) -> Result<Target, CliError> {
        let kinds = [
            (self.regex, TargetKind::Regex),
            (self.list, TargetKind::List),
            (self.grain, TargetKind::Grain),
            (self.grain_regex, TargetKind::GrainRegex),
            (self.pillar, TargetKind::Pillar),
            (self.pillar_regex, TargetKind::PillarRegex),
            (self.subnet, TargetKind::Subnet),
            (self.nodegroup, TargetKind::NodeGroup),
            (self.compound, TargetKind::Compound),
        ];
        build(&kinds, expression, self.delimiter.clone())
    }
}

/// Builds a target of the first kind in `kinds` whose flag is set, or else a glob.
///
/// Fails with `Usage` if the expression or the delimiter is invalid.
pub fn build(
    kinds: &[(bool, TargetKind)],
    mut expression: String,
    delimiter: Option<String>,
) -> Result<Target, CliError> {
    let kind = kinds.iter().find_map(|(is_set, kind)| is_set.then_some(*kind)).unwrap_or_default();

    // Jobs show a list with commas, however it was typed.
    if kind == TargetKind::List {
        let ids: Vec<&str> = expression.split([',', ' ']).filter(|id| !id.is_empty()).collect();
        expression = ids.join(",");
    }

    let target = Target { kind, expression, delimiter };
    target.precheck(&mut Budget::full()).map_err(|error| CliError::Usage(error.to_string()))?;
    Ok(target)
}
