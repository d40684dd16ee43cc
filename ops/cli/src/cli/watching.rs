//! `--watch`: a read that is repeated until Ctrl-C.
//!
//! On a terminal every answer stands where the one before stood. Elsewhere each follows the last:
//! with json and yaml as one document after the other (yaml's separated by `---`), with ndjson as
//! further lines.

use super::cluster::ClusterCommand;
use super::config::ConfigCommand;
use super::drill::DrillCommand;
use super::job::JobCommand;
use super::key::KeyCommand;
use super::minion::MinionCommand;
use super::token::TokenCommand;
use super::{Asking, CliError, Command, Global, Session};
use crate::ending::asked_to_end;
use crate::output::{Format, Screen};
use saltern_wire::io::Entropy;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest pause: a list of all jobs twenty times a second would be an attack.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// Why a command is not repeated.
const NO_READ: &str = "--watch repeats what only reads and ends: lists, show, get, status, \
                       forecast, why, audit, doctor, plan, report";

/// Whether a command only reads, and ends by itself.
pub(super) fn is_read(command: &Asking) -> bool {
    if let Asking::Files(command) = command {
        return command.is_read();
    }

    matches!(
        command,
        Asking::Mine(_)
            | Asking::Audit(_)
            | Asking::Enrolment(super::enrolment::EnrolmentCommand::List)
            | Asking::Key(KeyCommand::List { .. } | KeyCommand::Show(_))
            | Asking::Job(
                JobCommand::List { .. }
                    | JobCommand::Active
                    | JobCommand::Show { .. }
                    | JobCommand::Why { .. }
            )
            | Asking::Minion(MinionCommand::List { .. } | MinionCommand::Show { .. })
            | Asking::Cluster(
                ClusterCommand::Status
                    | ClusterCommand::Forecast { .. }
                    | ClusterCommand::RotateSecrets { show: true, .. }
            )
            | Asking::Config(ConfigCommand::Get { .. })
            | Asking::Token(TokenCommand::List | TokenCommand::Whoami)
    )
}

/// The same of one that asks by itself. What it reads has to be able to change: an archive and a
/// list of scenarios do not.
pub(super) fn is_look(command: &Command) -> bool {
    matches!(
        command,
        Command::Doctor(_) | Command::Drill(DrillCommand::Plan(_) | DrillCommand::Report { .. })
    )
}

/// Repeats a read until Ctrl-C. `again` gives the command anew.
pub(super) async fn run(
    command: Asking,
    every: Duration,
    again: impl Fn() -> Option<Asking>,
    session: &mut Session,
) -> Result<u8, CliError> {
    if !is_read(&command) {
        return Err(CliError::Usage(NO_READ.into()));
    }

    let mut next = Some(command);
    repeat(every, session, async |session| match next.take().or_else(&again) {
        Some(command) => command.run(session).await.map(Some),
        None => Ok(None),
    })
    .await
}

/// The same for a command that asks by itself.
pub(super) async fn look(
    command: Command,
    every: Duration,
    global: &Global,
    entropy: &Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    if !is_look(&command) {
        return Err(CliError::Usage(NO_READ.into()));
    }

    let mut next = Some(command);
    repeat(every, screen, async |screen| match next.take().or_else(super::again) {
        Some(command) => command.run(global, entropy, screen).await.map(Some),
        None => Ok(None),
    })
    .await
}

/// Does it again and again, until Ctrl-C or until it gives no exit code.
async fn repeat<S: AsMut<Screen>>(
    every: Duration,
    to: &mut S,
    mut once: impl AsyncFnMut(&mut S) -> Result<Option<u8>, CliError>,
) -> Result<u8, CliError> {
    let mut interrupt = asked_to_end();
    let on_screen = std::io::stdout().is_terminal();
    let mut code = 0;
    for number in 0_u64.. {
        let screen = to.as_mut();
        if on_screen {
            screen.control("\u{1b}[H\u{1b}[2J")?;
        } else if number > 0 && screen.format() == Format::Yaml {
            screen.data("---\n")?;
        } else if number > 0 && screen.format().is_for_people() {
            screen.data("\n")?;
        }

        let end = tokio::select! {
            end = once(to) => end,
            _ = &mut interrupt => return Ok(0),
        };

        code = match end {
            Ok(Some(code)) => code,
            Ok(None) => break,
            Err(error @ CliError::Client(_)) => {
                // Masters go and come; the operator wants to see both.
                to.as_mut().error(&error.to_string())?;
                error.exit_code()
            }
            Err(error) => return Err(error),
        };

        tokio::select! {
            () = sleep(every.max(PAUSE_MIN)) => {}
            _ = &mut interrupt => return Ok(0),
        }
    }

    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::super::Cli;
    use super::*;
    use clap::Parser;

    #[test]
    fn every_read_can_be_watched_and_nothing_else() {
        let is_watched = |line: &str| {
            let words = std::iter::once("saltern").chain(line.split(' '));
            match Cli::try_parse_from(words)
                .unwrap_or_else(|error| panic!("{line}: {error}"))
                .command
            {
                Command::Asks(command) => is_read(&command),
                command => is_look(&command),
            }
        };

        for line in [
            "key list",
            "key show *",
            "job list",
            "job active",
            "job show 20261123000630290107",
            "job why 20261123000630290107 web-1",
            "mine get * test.ping",
            "minion list",
            "minion show web-1",
            "cluster status",
            "cluster forecast --lose m1",
            "cluster rotate-secrets --show",
            "config get",
            "token list",
            "token whoami",
            "audit --refused",
            "audit --verify",
            "doctor --no-local",
            "drill plan leader-crash",
            "drill report latest",
        ] {
            assert!(is_watched(line), "{line}");
        }

        for line in [
            "run * test.ping",
            "key accept web-1",
            "job kill 20261123000630290107",
            "cluster rotate-secrets --yes",
            "cluster join-token",
            "config set drills_allowed true",
            "event watch",
            "top",
            "drill list",
            "drill run leader-crash",
            "snapshot save x",
            "debug bundle x",
        ] {
            assert!(!is_watched(line), "{line}");
        }
    }
}
