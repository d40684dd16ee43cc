//! One command's access to the masters and to the terminal.

use super::CliError;
use crate::output::Screen;
use saltern_api_types::Answer;
use saltern_client::Client;
use serde_json::json;
use std::io::{BufRead, IsTerminal};

/// The API client and the terminal output that one CLI command uses.
pub struct Session {
    /// The client for the masters' HTTP API.
    pub client: Client,
    /// The command's standard output and standard error.
    pub screen: Screen,
    /// Whether the warning that a response is stale, because its master has no quorum, has been
    /// printed.
    warned_stale: bool,
    /// Whether to print how current each response is: its Raft log index and its time.
    shows_as_of: bool,
}

impl AsMut<Screen> for Session {
    fn as_mut(&mut self) -> &mut Screen {
        &mut self.screen
    }
}

impl Session {
    /// Creates a session from an API client and a screen.
    pub fn new(client: Client, screen: Screen) -> Self {
        Self { client, screen, warned_stale: false, shows_as_of: false }
    }

    /// Makes the session print how current every later response is: its Raft log index, its time
    /// and the master that sent it.
    pub fn show_as_of(&mut self) {
        self.shows_as_of = true;
    }

    /// Returns whether a response has come from a master that has no quorum.
    pub fn has_seen_stale_data(&self) -> bool {
        self.warned_stale
    }

    /// Consumes the session and returns its screen, so that a final message can be printed.
    pub fn into_screen(self) -> Screen {
        self.screen
    }

    /// Returns the value of an API response, and warns if it may be stale because the master has no
    /// quorum. The warning is printed at most once for each command.
    ///
    /// If [`Self::show_as_of`] was called, also prints the Raft log index and time of the response.
    ///
    /// Fails only if output cannot be written.
    pub fn unwrap_response<T>(&mut self, response: Answer<T>) -> Result<T, CliError> {
        if let Some(stale_ms) = response.stale_ms
            && !self.warned_stale
        {
            self.warned_stale = true;
            let age = if stale_ms < 1_000 {
                "less than 1".to_owned()
            } else {
                (stale_ms / 1_000).to_string()
            };
            self.screen.warn(&format!(
                "no quorum: this data from {} is {age} s old and may be out of date; run `saltern \
                 cluster status` to see which masters are down",
                response.master
            ))?;
        }

        if self.shows_as_of {
            let Answer { log_index, as_of, stale_ms, master, .. } = &response;
            if self.screen.format().is_human_readable() {
                let age =
                    stale_ms.map_or_else(|| "current".into(), |ms| format!("{} s old", ms / 1_000));
                self.screen
                    .note(&format!("as of {as_of}, log index {log_index}, from {master}: {age}"))?;
            }
            self.screen.set_freshness_stamp(json!({
                "log_index": log_index,
                "as_of": as_of,
                "stale_ms": stale_ms,
                "master": master
            }));
        }

        Ok(response.value)
    }

    /// Prints each of a job's `notices` as a warning. Fails if stderr cannot be written.
    pub fn show_notices(&mut self, notices: &[String]) -> Result<(), CliError> {
        for notice in notices {
            self.screen.warn(&crate::output::style::sanitize(notice))?;
        }
        Ok(())
    }

    /// Asks the operator to confirm `question` on the terminal, unless `--yes` was passed.
    ///
    /// Fails with `Declined` unless the operator types `y` or `yes`, and with `Usage` if standard
    /// input is not a terminal.
    pub fn confirm(&mut self, question: &str) -> Result<(), CliError> {
        if self.screen.assumes_yes() {
            return Ok(());
        }

        let stdin = std::io::stdin();
        if !stdin.is_terminal() {
            let message = format!(
                "cannot ask for confirmation because stdin is not a terminal; pass --yes to \
                 confirm: {question}"
            );
            return Err(CliError::Usage(message));
        }

        self.screen.prompt(&format!("{question} Proceed? [y/N] "))?;
        let mut line = String::new();
        stdin.lock().read_line(&mut line)?;
        if matches!(line.trim().to_lowercase().as_str(), "y" | "yes") {
            Ok(())
        } else {
            Err(CliError::Declined)
        }
    }
}
