//! `saltern secret set|give|list|delete`: manages the secrets that templates read.
//!
//! A secret's value is read from standard input. No subcommand prints a value.

use super::minion::label::parse_label;
use super::{CliError, Session};
use crate::output::List;
use crate::output::table::Table;
use saltern_api_types::endpoints::{DeleteSecret, Endpoint, ListSecrets, StoreSecret};
use saltern_api_types::pillar::SetSecret;
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_system::terminal::prompt_secret;
use saltern_wire::limits::SECRET_BYTES_MAX;
use saltern_wire::pillar::check_secret;
use std::io::{self, IsTerminal, Read};

/// The subcommands of `saltern secret`.
#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Store a secret, reading its value from standard input
    ///
    /// Without --minion or --label, an existing secret keeps its recipients, and a new secret has
    /// none.
    #[command(after_help = "Example:\n  saltern secret set db/password --label role=db\n\n\
                            Templates read it as {{ secret('db/password') }}.")]
    Set(SecretArguments),
    /// Choose which minions receive a secret
    ///
    /// The selection replaces the previous one. Without --minion or --label, no minion receives the
    /// secret.
    #[command(after_help = "Example:\n  saltern secret give db/password --minion 'db-*' --label \
                            stage=prod")]
    Give(SecretArguments),
    /// List secrets, without their values
    #[command(after_help = "Example:\n  saltern secret list")]
    List,
    /// Delete a secret
    ///
    /// Templates that still read the secret will fail to render.
    #[command(after_help = "Example:\n  saltern secret delete db/password")]
    Delete {
        /// The name of the secret
        name: String,
    },
}

impl SecretCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::List)
    }
}

/// Arguments that name a secret and select the minions that may read it.
#[derive(Debug, clap::Args)]
pub struct SecretArguments {
    /// The name by which templates refer to the secret
    name: String,
    /// Give the secret only to minions whose id matches this glob. If repeated, any of the globs
    /// may match
    #[arg(long = "minion", value_name = "GLOB")]
    minions: Vec<String>,
    /// Give the secret only to minions with this label. If repeated, a minion needs all of the
    /// labels
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
}

impl SecretArguments {
    /// Returns the selection of minions that may read the secret. Fails with `Usage` if the same
    /// label name is given twice.
    fn readers(&self) -> Result<SecretReaders, CliError> {
        let readers = SecretReaders {
            minions: self.minions.clone(),
            labels: self.labels.iter().cloned().collect(),
        };

        if readers.labels.len() < self.labels.len() {
            return Err(CliError::Usage(
                "--label is repeated with the same name, but a minion has only one value for each \
                 label; give the minions a common label and select that"
                    .into(),
            ));
        }
        Ok(readers)
    }
}

/// Runs a `saltern secret` subcommand and returns the exit code 0.
///
/// Fails if the options or the value are invalid, the operator declines a deletion, a request
/// fails, or output cannot be written.
pub async fn run(command: SecretCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        SecretCommand::Set(arguments) => {
            // Without options, the secret keeps its current readers.
            let readers =
                Some(arguments.readers()?).filter(|readers| *readers != SecretReaders::default());
            let value = Some(read_value(&arguments.name)?);
            update_secret(SetSecret { value, name: arguments.name, readers }, session).await?;
        }

        // Change who may read the secret, and keep its value.
        SecretCommand::Give(arguments) => {
            let readers = Some(arguments.readers()?);
            update_secret(SetSecret { readers, name: arguments.name, value: None }, session)
                .await?;
        }
        SecretCommand::List => {
            let response = session.client.send(ListSecrets).await?;
            let secrets: Vec<SecretRecord> = session.unwrap_response(response)?;
            let if_empty = "There are no secrets. Store one with `saltern secret set`.";
            session.screen.show_list(&secret_list(&secrets), if_empty)?;
        }
        SecretCommand::Delete { name } => {
            session.confirm(&format!("This permanently deletes the secret {name}."))?;
            let response = session.client.send(DeleteSecret { name }).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Deleted secret {name}."))?;
        }
    }

    Ok(0)
}

/// Sends a change of a secret to a master and prints the updated record.
async fn update_secret(request: SetSecret, session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(StoreSecret.body(&request)).await?;
    let secret = session.unwrap_response(response)?;
    Ok(session.screen.show(&secret_list(&[secret]))?)
}

/// Reads the value of the secret `name` from standard input, with a prompt if that is a terminal.
///
/// A single line loses its trailing line break, because `echo` adds one. A value of several lines,
/// such as a key, is left unchanged.
///
/// Fails with `Usage` if the input is not UTF-8 or is not a valid secret value.
pub(super) fn read_value(name: &str) -> Result<String, CliError> {
    let read = if io::stdin().is_terminal() {
        prompt_secret(&format!("Value of {name}: ")).map(|typed| typed.to_string())
    } else {
        io::read_to_string(io::stdin().take(2 * SECRET_BYTES_MAX as u64))
    };
    let text = read.map_err(|error| {
        CliError::Usage(format!(
            "cannot read the secret from standard input: {error}; the value must be text, so \
             encode binary data as base64"
        ))
    })?;

    let value = if text.lines().count() == 1 { text.trim_end_matches(['\r', '\n']) } else { &text };
    check_secret(value).map_err(|error| CliError::Usage(error.to_string()))?;
    Ok(value.to_owned())
}

/// Builds the list of `secrets`. Their records contain no values.
fn secret_list(secrets: &[SecretRecord]) -> List {
    let mut table = Table::new(&["NAME", "GIVEN TO", "SET", "BY"]);
    for SecretRecord { name, readers, set, by } in secrets {
        table.row([name.clone(), readers.to_string(), set.to_the_second(), by.clone()]);
    }
    List::new(secrets, table)
}
