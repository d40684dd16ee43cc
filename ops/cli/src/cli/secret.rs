//! `saltern secret set|give|list|delete`. A value comes from standard input, and no verb shows one.

use super::minion::label::parse_label;
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Page, document, nested};
use saltern_pubsub::terminal::ask_secret;
use saltern_wire::Value;
use saltern_wire::limits::SECRET_BYTES_MAX;
use saltern_wire::pillar::{Readers, SecretName, SecretRecord, SetSecret, check_secret};
use serde_json::json;
use std::io::{self, IsTerminal, Read};

/// Verbs over secrets.
#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Set a secret's value from standard input; without options it stays with the minions that it
    /// had, a new one with none
    #[command(after_help = "Example:\n  saltern secret set db/password --label role=db\n\n\
                            Templates read it as {{ secret('db/password') }}.")]
    Set(Given),
    /// Change which minions are given a secret; without options, none
    #[command(after_help = "Example:\n  saltern secret give db/password --minion 'db-*' --label \
                            stage=prod")]
    Give(Given),
    /// List secrets, without their values
    #[command(after_help = "Example:\n  saltern secret list -o table")]
    List,
    /// Forget a secret; templates that read it fail from then on
    #[command(after_help = "Example:\n  saltern secret delete db/password")]
    Delete {
        /// Which
        name: String,
        /// Do not ask
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// A secret and its minions.
#[derive(Debug, clap::Args)]
pub struct Given {
    /// What templates call it
    name: String,
    /// Only minions whose id fits; if repeated, any of them
    #[arg(long = "minion", value_name = "GLOB")]
    minions: Vec<String>,
    /// Only minions with this label; if repeated, all of them
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
}

impl Given {
    fn readers(&self) -> Result<Readers, CliError> {
        let readers = Readers {
            minions: self.minions.clone(),
            labels: self.labels.iter().cloned().collect(),
        };

        if readers.labels.len() < self.labels.len() {
            return Err(CliError::Usage(
                "a label is named twice, and no minion has two values of one: \
                 give them a common label"
                    .into(),
            ));
        }
        Ok(readers)
    }
}

/// Carries out a verb.
pub async fn run(command: SecretCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        SecretCommand::Set(given) => {
            let readers = Some(given.readers()?).filter(|readers| *readers != Readers::default());
            set(
                SetSecret { value: Some(read_value(&given.name)?), name: given.name, readers },
                session,
            )
            .await?;
        }
        SecretCommand::Give(given) => {
            set(
                SetSecret { readers: Some(given.readers()?), name: given.name, value: None },
                session,
            )
            .await?
        }
        SecretCommand::List => {
            let answer = session.client.get("/v1/secrets", "").await?;
            let secrets = session.fresh(answer)?;
            session.screen.show(&Secrets(secrets))?;
        }
        SecretCommand::Delete { name, yes } => {
            if !yes {
                session.confirm(&format!("The value of {name} will be lost."))?;
            }
            let answer = session.client.post("/v1/secrets/delete", &SecretName { name }).await?;
            let SecretName { name } = session.fresh(answer)?;
            session.screen.note(&format!("The secret {name} is deleted."))?;
        }
    }

    Ok(0)
}

async fn set(request: SetSecret, session: &mut Session) -> Result<(), CliError> {
    let answer = session.client.post("/v1/secrets", &request).await?;
    let secret = session.fresh(answer)?;
    Ok(session.screen.show(&Secrets(vec![secret]))?)
}

/// A single line loses its line break, as `echo` adds one. Several lines, such as a key, stay as
/// they are.
fn read_value(name: &str) -> Result<String, CliError> {
    let read = if io::stdin().is_terminal() {
        ask_secret(&format!("Value of {name}: ")).map(|typed| typed.to_string())
    } else {
        io::read_to_string(io::stdin().take(2 * SECRET_BYTES_MAX as u64))
    };
    let text = read.map_err(|error| {
        CliError::Usage(format!("standard input: {error}; give binary data as base64"))
    })?;
    let value = if text.lines().count() == 1 { text.trim_end_matches(['\r', '\n']) } else { &text };
    check_secret(value).map_err(|error| CliError::Usage(error.to_string()))?;
    Ok(value.to_owned())
}

struct Secrets(Vec<SecretRecord>);

impl Page for Secrets {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let entry = |SecretRecord { name, readers, set, by }: &SecretRecord| {
            nested::entry(
                name,
                &json!({ "given to": readers.to_string(), "set": format!("{set} by {by}") }),
                nested::ORDERED,
            )
        };
        self.0.iter().map(entry).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "GIVEN TO", "SET", "BY"]);
        for SecretRecord { name, readers, set, by } in &self.0 {
            table.row([name.clone(), readers.to_string(), set.to_string(), by.clone()]);
        }
        table
    }
}
