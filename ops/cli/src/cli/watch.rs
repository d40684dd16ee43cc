//! The `--watch` option, which repeats a read-only command until Ctrl-C.
//!
//! On a terminal, each run replaces the output of the previous one. Otherwise the output is
//! appended: JSON and YAML as consecutive documents (YAML separated by `---`), and ndjson as
//! further lines.

use super::drill::DrillCommand;
use super::{ApiCommand, CliError, Command, GlobalOptions, Session};
use crate::output::{Format, Screen};
use crate::termination::termination_signal;
use saltern_wire::io::Entropy;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest pause between two runs of a command under `--watch`. Listing all jobs twenty times
/// a second would overload a master.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// The error message for a command that `--watch` cannot repeat.
pub(super) const NOT_WATCHABLE: &str = "--watch cannot repeat this command; it works only with \
                             read-only commands that exit, such as list, show, get, status, \
                             forecast, why, audit, doctor, drill plan and drill report";

/// Returns whether `--watch` may repeat `command`.
///
/// The command must only read and exit by itself, and its result must be able to change. This
/// excludes the commands that read a backup or list the built-in failure scenarios.
pub(super) fn is_watchable(command: &Command) -> bool {
    let Command::Asks(command) = command else {
        return matches!(command, Command::Doctor(arguments) if arguments.is_read_only())
            || matches!(
                command,
                Command::Drill(DrillCommand::Plan(_) | DrillCommand::Report { .. })
            );
    };

    match command {
        ApiCommand::Status(_)
        | ApiCommand::Pillar(_)
        | ApiCommand::Stats(_)
        | ApiCommand::Package(_)
        | ApiCommand::Audit(_) => true,
        ApiCommand::Run(_)
        | ApiCommand::Plan(_)
        | ApiCommand::Apply(_)
        | ApiCommand::Undo(_)
        | ApiCommand::Freeze(_)
        | ApiCommand::Runner(_) => false,
        ApiCommand::Minion(command) => command.is_read_only(),
        ApiCommand::Job(command) => command.is_read_only(),
        ApiCommand::Files(command) => command.is_read_only(),
        ApiCommand::Rollout(command) => command.is_read_only(),
        ApiCommand::Orchestration(command) => command.is_read_only(),
        ApiCommand::Automation(command) => command.is_read_only(),
        ApiCommand::Event(command) => command.is_read_only(),
        ApiCommand::Secret(command) => command.is_read_only(),
        ApiCommand::Key(command) => command.is_read_only(),
        ApiCommand::Machine(command) => command.is_watchable(),
        ApiCommand::Cluster(command) => command.is_read_only(),
        ApiCommand::Config(command) => command.is_read_only(),
        ApiCommand::Token(command) => command.is_read_only(),
        ApiCommand::Access(command) => command.is_read_only(),
    }
}

/// Runs a read-only `command` repeatedly until Ctrl-C, pausing for `interval` between runs.
///
/// Each run consumes the command, so `reparse` must supply a new copy. If it returns `None`, the
/// loop ends.
///
/// Fails if the command fails for another reason than a request.
pub(super) async fn run(
    command: ApiCommand,
    interval: Duration,
    reparse: impl Fn() -> Option<ApiCommand>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let mut next = Some(command);
    repeat(interval, session, async |session| match next.take().or_else(&reparse) {
        Some(command) => command.run(session).await.map(Some),
        None => Ok(None),
    })
    .await
}

/// Runs a read-only `command` that creates its own API client, such as `doctor`, repeatedly until
/// Ctrl-C. Pauses for `interval` between runs.
///
/// Fails if the command fails for another reason than a request.
pub(super) async fn run_standalone(
    command: Command,
    interval: Duration,
    global: &GlobalOptions,
    entropy: &Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let mut next = Some(command);
    repeat(interval, screen, async |screen| match next.take().or_else(super::reparse_command) {
        Some(command) => command.run(global, entropy, screen).await.map(Some),
        None => Ok(None),
    })
    .await
}

/// Calls `run_once` in a loop, pausing for `interval` between calls.
///
/// Returns 0 on Ctrl-C. If `run_once` returns `None`, stops and returns the exit code of the
/// previous run. API client errors are printed and the loop continues. Any other error ends the
/// loop.
async fn repeat<S: AsMut<Screen>>(
    interval: Duration,
    output: &mut S,
    mut run_once: impl AsyncFnMut(&mut S) -> Result<Option<u8>, CliError>,
) -> Result<u8, CliError> {
    let mut interrupt = termination_signal();
    let is_terminal = std::io::stdout().is_terminal();
    let mut code = 0;
    for iteration in 0_u64.. {
        // Clear the terminal, or separate this run's output from the previous one.
        let screen = output.as_mut();
        if is_terminal {
            screen.write_control_sequence("\u{1b}[H\u{1b}[2J")?;
        } else if iteration > 0 && screen.format() == Format::Yaml {
            screen.write_data("---\n")?;
        } else if iteration > 0 && screen.format().is_human_readable() {
            screen.write_data("\n")?;
        }

        let result = tokio::select! {
            result = run_once(output) => result,
            _ = &mut interrupt => return Ok(0),
        };

        code = match result {
            Ok(Some(code)) => code,
            Ok(None) => break,
            Err(error @ CliError::Client(_)) => {
                // Keep watching, because the operator wants to see masters both fail and come back.
                output.as_mut().error(&error.to_string())?;
                error.exit_code()
            }
            Err(error) => return Err(error),
        };

        tokio::select! {
            () = sleep(interval.max(PAUSE_MIN)) => {}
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

    /// `--watch` repeats a command, so it accepts only commands that read.
    #[test]
    fn only_read_only_commands_can_be_watched() {
        let can_be_watched = |line: &str| {
            let arguments = std::iter::once("saltern").chain(line.split(' '));
            let command = Cli::try_parse_from(arguments)
                .unwrap_or_else(|error| panic!("{line}: {error}"))
                .command;
            is_watchable(&command)
        };

        // These commands only read, and their results can change.
        for line in [
            "status",
            "key list",
            "key show *",
            "job list",
            "job list --active",
            "job show 20261123000630290107",
            "job why 20261123000630290107 web-1",
            "minion mine * test.ping",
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
            "drill report last",
        ] {
            assert!(can_be_watched(line), "{line}");
        }

        // These commands write, never exit, or always print the same.
        for line in [
            "run * test.ping",
            "key accept web-1",
            "job kill 20261123000630290107",
            "cluster rotate-secrets --yes",
            "cluster join-token",
            "config set drills_allowed true",
            "event follow",
            "cluster top",
            "drill list",
            "drill run leader-crash",
            "backup save x",
            "doctor --bundle x",
        ] {
            assert!(!can_be_watched(line), "{line}");
        }
    }
}
