//! The commands `saltern config get` and `saltern config set`, for the settings that are replicated
//! to all masters.

use super::{CliError, EXIT_NO_MATCH, Session};
use crate::output::Printable;
use crate::output::table::Table;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListSettings};
use saltern_api_types::wording::field_text;
use saltern_wire::value::from_word;
use saltern_wire::{Map, Value};

/// The subcommands of `saltern config`.
#[derive(Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// Show all cluster settings, or a single one
    #[command(after_help = "Examples:\n  saltern config get\n  saltern config get \
                            keep_jobs_seconds")]
    Get {
        /// The name of the setting [default: all settings]
        name: Option<String>,
    },
    /// Change a cluster setting; the change applies to every master
    #[command(after_help = "Example:\n  saltern config set job_ttl_ms 120000")]
    Set {
        /// The name of the setting, as listed by `saltern config get`
        name: String,
        /// The new value, such as a number, true or false
        value: String,
    },
}

impl ConfigCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Get { .. })
    }
}

/// Runs a `saltern config` subcommand and returns the exit code.
///
/// Fails if the value cannot be parsed, if the request fails, or if the output cannot be written.
pub async fn run(command: ConfigCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        ConfigCommand::Get { name } => {
            let answer = session.client.send(ListSettings.undecoded()).await?;
            let settings =
                session.unwrap_response(answer)?.as_object().cloned().unwrap_or_default();

            match name {
                None => session.screen.show(&SettingsPage(settings))?,
                Some(name) => match settings.get(&name) {
                    Some(value) => session
                        .screen
                        .show(&SettingsPage(Map::from_iter([(name, value.clone())])))?,
                    None => {
                        let known = settings.keys().cloned().collect::<Vec<_>>().join(", ");
                        session.screen.error(&format!(
                            "unknown cluster setting {name:?}; the settings are {known}"
                        ))?;
                        return Ok(EXIT_NO_MATCH);
                    }
                },
            }
        }
        ConfigCommand::Set { name, value } => {
            let value = from_word(&value).map_err(|error| CliError::Usage(error.to_string()))?;
            let answer = session.client.send(ChangeSetting { name }.body(&value)).await?;
            let settings = Map::from_iter(session.unwrap_response(answer)?);
            session.screen.show(&SettingsPage(settings))?;
        }
    }

    Ok(0)
}

/// Replicated settings by name, for printing. They are untyped, because the masters may have
/// settings that this build does not.
struct SettingsPage(Map);

impl Printable for SettingsPage {
    fn document(&self) -> Value {
        Value::Object(self.0.clone())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "VALUE"]);
        for (name, value) in &self.0 {
            table.row([name.clone(), field_text(value)]);
        }
        table
    }
}
