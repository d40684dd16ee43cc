//! The output of `saltern --help`: one screen, with the commands under headings.
//!
//! clap can list subcommands only under a single heading, so this module writes the list.

use super::Command;
use clap::Subcommand;
use clap::builder::Styles;

/// The headings of the help, each with its commands in the order in which they are shown.
pub(super) const GROUPS: [(&str, &[&str]); 4] = [
    (
        "Every day",
        &["status", "run", "plan", "apply", "undo", "freeze", "unfreeze", "minion", "job", "files"],
    ),
    (
        "Change and automate",
        &["rollout", "orchestration", "automation", "event", "runner", "pillar", "secret"],
    ),
    ("Add and watch hosts", &["key", "stats", "package", "ssh", "machine", "migrate"]),
    (
        "Operate and secure",
        &[
            "cluster", "config", "doctor", "backup", "drill", "login", "logout", "token", "access",
            "audit",
        ],
    ),
];

/// The last line of the help. It names the commands that are under no heading.
pub(super) const CLOSING: &str = "`saltern demo` starts a cluster to try. `saltern generate` \
                                  writes completions, manuals and schemas.";

/// The width of the column of names, which fits the longest one.
const NAME_WIDTH: usize = 15;

/// Returns the template of the help, in clap's syntax.
pub(super) fn template() -> String {
    let commands = Command::augment_subcommands(clap::Command::new("saltern"));
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();

    let mut text = "{about}\n{usage-heading} {usage} [--help]\n".to_owned();
    for (heading, names) in GROUPS {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| commands.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text += &format!("  {literal}{name:NAME_WIDTH$}{literal:#}{about}\n");
        }
    }
    format!("{text}\n{CLOSING}")
}
