//! `saltern access push|export|check`: manages the rules that give permissions to signed-in users.

use super::{CliError, Session};
use crate::output::style::{BAD, TEXT, paint, sanitize};
use crate::output::table::Table;
use crate::output::{Format, Printable, document, nested, yaml};
use saltern_api_types::endpoints::{Endpoint, ReplaceAccess, ShowAccess};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_model::access::{AccessRule, AccessRules, Grant, Identity, Provider};
use saltern_wire::text::plural;
use saltern_wire::{Value, duration};
use schemars::JsonSchema;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The subcommands of `saltern access`.
#[derive(Debug, clap::Subcommand)]
pub enum AccessCommand {
    /// Replace the cluster's access rules with those in a file
    ///
    /// The command shows the difference, and asks before it changes anything. The new rules apply
    /// at once, also to users who are signed in. API tokens are not affected.
    #[command(after_help = "Examples:\n  saltern access push access.yaml\n  \
                            saltern access push access.yaml --dry-run")]
    Push {
        /// A YAML file with the keys `rules` and, optionally, `token_expire`
        file: PathBuf,
        /// Show the difference, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Print the cluster's access rules as a file for `saltern access push`
    ///
    /// With -o json, the rules have the form that the HTTP API uses.
    #[command(after_help = "Example:\n  saltern access export > access.yaml")]
    Export,
    /// Show the permissions that a user with the given groups would get
    ///
    /// The provider is not asked for the user's groups. Exits with 1 if no rule matches.
    #[command(after_help = "Examples:\n  saltern access check ldap operator1 --group web\n  \
                            saltern access check local deploy --file access.yaml")]
    Check {
        /// The user's provider: ldap, pam, oidc or local
        provider: Provider,
        /// The user's name
        user: String,
        /// A group of the user; may be repeated
        #[arg(long = "group", value_name = "NAME")]
        groups: Vec<String>,
        /// Use the rules in this file instead of the cluster's. This needs no master
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

impl AccessCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Push { dry_run, .. } => *dry_run,
            Self::Export | Self::Check { .. } => true,
        }
    }
}

/// The difference between the cluster's access rules and those of a file. A changed rule is both
/// removed and added.
#[derive(Serialize, JsonSchema)]
pub(super) struct AccessChanges {
    /// The rules that only the cluster has, in the format of the file.
    #[schemars(with = "Vec<Value>")]
    removed: Vec<AccessRule>,
    /// The rules that only the file has.
    #[schemars(with = "Vec<Value>")]
    added: Vec<AccessRule>,
    /// The old and the new lifetime of a login, in milliseconds. Null if it stays the same.
    token_expire_ms: Option<(u64, u64)>,
}

/// The output of `access export`.
struct RulesPage(AccessRules);

/// The output of `access check`.
struct GrantPage(Grant);

/// Runs a `saltern access` subcommand. Returns 1 if `check` finds no rule, and otherwise 0.
///
/// Fails if a file is unreadable or invalid, the operator declines, a request fails, or output
/// cannot be written.
pub async fn run(command: AccessCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        AccessCommand::Push { file, dry_run } => push(&file, dry_run, session).await?,
        AccessCommand::Export => {
            let page = RulesPage(fetch_rules(session).await?);
            if session.screen.format() == Format::Yaml {
                session.screen.write_data(&page.text())?;
            } else {
                session.screen.show(&page)?;
            }
        }
        AccessCommand::Check { provider, user, groups, file } => {
            let identity = Identity { provider, user, groups: groups.into_iter().collect() };
            identity.check().map_err(|error| CliError::Usage(error.to_string()))?;
            let rules = match file {
                Some(file) => read_rules(&file)?,
                None => fetch_rules(session).await?,
            };

            let Some(grant) = rules.grant_for(&identity) else {
                let name = sanitize(&identity.name());
                session.screen.note(&format!("No rule matches {name} with these groups."))?;
                return Ok(1);
            };
            session.screen.show(&GrantPage(grant))?;
        }
    }
    Ok(0)
}

/// Replaces the rules with those in `file`, after showing the difference and asking for
/// confirmation.
async fn push(file: &Path, dry_run: bool, session: &mut Session) -> Result<(), CliError> {
    let rules = read_rules(file)?;

    // A master that lags could hide a rule that the push would remove.
    session.client.set_consistent(true);
    let before = fetch_rules(session).await?;
    let changes = AccessChanges::between(&before, &rules);
    session.screen.show(&changes)?;

    if changes.is_empty() {
        return Ok(session.screen.note("The cluster already has these access rules.")?);
    }
    if dry_run {
        return Ok(session.screen.note("This was a dry run, so nothing was changed.")?);
    }

    session.screen.repeat_for_review(&changes)?;
    session.confirm("This changes the permissions of users, also of those who are signed in.")?;
    if !session.screen.assumes_yes() && fetch_rules(session).await? != before {
        let message = "the access rules have changed during the question; run the command again";
        let failure = ApiError::new(ApiErrorCode::Conflict, message);
        return Err(ClientError::Refused { failure }.into());
    }

    let response = session.client.send(ReplaceAccess.body(&rules)).await?;
    let stored: AccessRules = session.unwrap_response(response)?;
    let count = plural(stored.rules.len(), "access rule");
    Ok(session.screen.note(&format!("The cluster now has {count}."))?)
}

async fn fetch_rules(session: &mut Session) -> Result<AccessRules, CliError> {
    let response = session.client.send(ShowAccess).await?;
    session.unwrap_response(response)
}

fn read_rules(file: &Path) -> Result<AccessRules, CliError> {
    let failure = |cause: String| CliError::Input { path: file.to_owned(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| failure(error.to_string()))?;
    AccessRules::from_yaml(&text).map_err(|error| failure(error.to_string()))
}

impl AccessChanges {
    /// Compares two sets of rules, in which the order does not matter.
    fn between(old: &AccessRules, new: &AccessRules) -> Self {
        let only_in = |one: &AccessRules, other: &AccessRules| -> Vec<AccessRule> {
            one.rules.iter().filter(|rule| !other.rules.contains(rule)).cloned().collect()
        };
        let lifetimes = (old.token_expire_ms, new.token_expire_ms);
        Self {
            removed: only_in(old, new),
            added: only_in(new, old),
            token_expire_ms: (old.token_expire_ms != new.token_expire_ms).then_some(lifetimes),
        }
    }

    fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty() && self.token_expire_ms.is_none()
    }

    /// Describes the change of a login's lifetime, or returns `None` if there is none.
    fn lifetime_text(&self) -> Option<String> {
        let (old, new) = self.token_expire_ms?;
        let [old, new] = [old, new].map(duration::write_millis);
        Some(format!("change token_expire from {old} to {new}"))
    }
}

impl Printable for AccessChanges {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let mut out = self.lifetime_text().map(|text| text + "\n").unwrap_or_default();
        for (verb, sign, colour, rules) in
            [("remove", '-', BAD, &self.removed), ("add", '+', TEXT, &self.added)]
        {
            for rule in rules {
                out += &format!("{verb} rule\n");
                for line in yaml::text(&document(rule)).lines() {
                    let line = sanitize(&format!("{sign} {line}"));
                    out += &format!("    {}\n", paint(colour, &line));
                }
            }
        }
        out
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["CHANGE", "PROVIDER", "USERS", "GROUPS", "ROLE", "FUNCTIONS", "TARGETS"]);
        for (verb, rules) in [("remove", &self.removed), ("add", &self.added)] {
            for rule in rules {
                let [provider, users, groups, role, functions, targets] = rule_cells(rule);
                table.row([verb.to_owned(), provider, users, groups, role, functions, targets]);
            }
        }
        if let Some(text) = self.lifetime_text() {
            table.note(text);
        }
        table
    }
}

/// Returns the provider, the users, the groups, the role, the functions and the targets of `rule`.
fn rule_cells(rule: &AccessRule) -> [String; 6] {
    [
        rule.provider.to_string(),
        rule.users.join(","),
        rule.groups.join(","),
        rule.grant.role.to_string(),
        rule.grant.permissions().join(","),
        rule.grant.all_targets().join(","),
    ]
}

impl Printable for RulesPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        self.0.to_yaml()
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["PROVIDER", "USERS", "GROUPS", "ROLE", "FUNCTIONS", "TARGETS"]);
        for rule in &self.0.rules {
            table.row(rule_cells(rule));
        }
        table
    }
}

impl Printable for GrantPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        nested::text(&self.document(), nested::SALT)
    }

    fn table(&self) -> Table {
        let grant = &self.0;
        let mut table = Table::new(&["ROLE", "FUNCTIONS", "TARGETS"]);
        table.row([
            grant.role.to_string(),
            grant.permissions().join(","),
            grant.all_targets().join(","),
        ]);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn viewers(users: &[&str]) -> AccessRules {
        let rule = |user: &&str| format!("{{provider: pam, users: [{user}], role: viewer}}");
        let rules: Vec<String> = users.iter().map(rule).collect();
        AccessRules::from_yaml(&format!("rules: [{}]", rules.join(", "))).expect("valid rules")
    }

    #[test]
    fn the_difference_has_only_the_rules_that_come_or_go() {
        let old = viewers(&["ann", "bob"]);
        assert!(AccessChanges::between(&old, &viewers(&["bob", "ann"])).is_empty());

        let changes = AccessChanges::between(&old, &viewers(&["cid", "ann"]));

        assert_eq!(changes.removed, viewers(&["bob"]).rules);
        assert_eq!(changes.added, viewers(&["cid"]).rules);
    }
}
