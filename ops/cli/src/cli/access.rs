//! `saltern access push|export|check`: manages the rules that give permissions to signed-in users.

use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Format, Printable, document, nested};
use saltern_api_types::endpoints::{Endpoint, ReplaceAccess, ShowAccess};
use saltern_model::access::{AccessRules, Grant, Identity, Provider};
use saltern_wire::Value;
use saltern_wire::text::plural;
use std::path::{Path, PathBuf};

/// The subcommands of `saltern access`.
#[derive(Debug, clap::Subcommand)]
pub enum AccessCommand {
    /// Replace the cluster's access rules with those in a file
    ///
    /// The new rules apply at once, also to users who are signed in. API tokens are not affected.
    #[command(after_help = "Example:\n  saltern access push access.yaml")]
    Push {
        /// A YAML file with the keys `rules` and, optionally, `token_expire`
        file: PathBuf,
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

/// The output of `access export`.
struct RulesPage(AccessRules);

/// The output of `access check`.
struct GrantPage(Grant);

/// Runs a `saltern access` subcommand. Returns 1 if `check` finds no rule, and otherwise 0.
///
/// Fails if a file is unreadable or invalid, a request fails, or output cannot be written.
pub async fn run(command: AccessCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        AccessCommand::Push { file } => {
            let response = session.client.send(ReplaceAccess.body(&read_rules(&file)?)).await?;
            let stored: AccessRules = session.unwrap_response(response)?;
            let count = plural(stored.rules.len(), "access rule");
            session.screen.note(&format!("The cluster now has {count}."))?;
        }
        AccessCommand::Export => {
            let page = RulesPage(fetch_rules(session).await?);
            if session.screen.format() == Format::Yaml {
                session.screen.write_data(&page.nested())?;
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

async fn fetch_rules(session: &mut Session) -> Result<AccessRules, CliError> {
    let response = session.client.send(ShowAccess).await?;
    session.unwrap_response(response)
}

fn read_rules(file: &Path) -> Result<AccessRules, CliError> {
    let failure = |cause: String| CliError::Input { path: file.to_owned(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| failure(error.to_string()))?;
    AccessRules::from_yaml(&text).map_err(|error| failure(error.to_string()))
}

impl Printable for RulesPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        self.0.to_yaml()
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["PROVIDER", "USERS", "GROUPS", "ROLE", "FUNCTIONS", "TARGETS"]);
        for rule in &self.0.rules {
            table.row([
                rule.provider.to_string(),
                rule.users.join(","),
                rule.groups.join(","),
                rule.grant.role.to_string(),
                rule.grant.permissions().join(","),
                rule.grant.all_targets().join(","),
            ]);
        }
        table
    }
}

impl Printable for GrantPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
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
