//! `saltern cluster top`: a full-screen view of the cluster that refreshes every few seconds.
//!
//! Each refresh fetches the cluster status, the newest jobs and the active jobs. The module `frame`
//! turns them into lines without any I/O, and `terminal` draws the lines. The keys `q` and Ctrl-C
//! quit, `r` refreshes, and the arrow keys scroll.
//!
//! The terminal is restored on every kind of exit except SIGKILL. If no master responds, the last
//! view stays on the screen with its age. The command does not start unless both standard input and
//! standard output are terminals.

mod frame;
mod terminal;

use super::{CliError, Session};
use crate::termination::termination_signal;
use frame::{JobRate, TopView};
use saltern_api_types::endpoints::{Endpoint, ListJobs, ShowClusterStatus};
use saltern_api_types::query::JobListQuery;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::io::IsTerminal;
use std::time::Duration;
use terminal::{Key, Terminal};
use tokio::time::sleep;

/// The number of newest jobs that are fetched to compute the job rate. At 1,000 jobs per second
/// they cover half a second, which is enough for a rate.
const RATE_SAMPLE_JOBS: usize = 500;

/// The interval at which the keyboard is polled.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The arguments of `saltern cluster top`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Example:\n  saltern cluster top --every 5s\n\n\
                        Press q to quit, r to refresh, and the arrow keys to scroll.")]
pub struct TopArguments {
    /// The interval between refreshes
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "2s",
        value_parser = super::duration::parse
    )]
    every: Duration,
}

/// Runs `saltern cluster top` until the operator quits or a signal arrives. Returns the exit code
/// 0, or that of the signal.
///
/// Fails if standard input or output is not a terminal, the first request to the masters fails, or
/// the terminal cannot be used.
pub async fn run(arguments: TopArguments, session: &mut Session) -> Result<u8, CliError> {
    if !(std::io::stdin().is_terminal() && std::io::stdout().is_terminal()) {
        let message = "`saltern cluster top` needs a terminal; in scripts, use \
                       `saltern cluster status` and `saltern job list --active`";
        return Err(CliError::Usage(message.into()));
    }

    tokio::select! {
        end = refresh_loop(arguments, session) => end,
        // Dropping the other future restores the terminal.
        code = termination_signal() => Ok(code),
    }
}

/// Takes over the terminal, and refreshes the view until the operator quits.
async fn refresh_loop(arguments: TopArguments, session: &mut Session) -> Result<u8, CliError> {
    let clock = SystemClock::new();

    // Fetch once before taking over the screen, so that an error at start-up stays visible.
    let mut view = fetch_view(session).await?;
    let mut fetched_at = clock.monotonic();

    let mut fetch_error = None;
    let mut scrolled = 0_usize;
    let mut terminal = Terminal::enter_fullscreen(session.screen.colors())?;
    loop {
        let age = clock.monotonic().saturating_sub(fetched_at);
        let (width, height) = terminal.size();
        let lines =
            frame::frame(&view, fetch_error.as_deref(), age, (width, height), &mut scrolled);
        terminal.draw(&lines)?;

        // Handle keys until the next refresh is due. Scrolling and resizing redraw the same data.
        let next_refresh = clock.monotonic() + arguments.every;
        loop {
            match terminal.poll_key()? {
                Some(Key::Quit) => return Ok(0),
                Some(Key::Refresh) => break,
                Some(Key::Up) => scrolled = scrolled.saturating_sub(1),
                Some(Key::Down) => scrolled = scrolled.saturating_add(1),
                // No key was pressed. Redraw after a resize, and otherwise wait until the refresh
                // is due.
                None if terminal.size() != (width, height) => {}
                None if clock.monotonic() < next_refresh => {
                    sleep(KEY_POLL_INTERVAL).await;
                    continue;
                }
                None => break,
            }

            let lines =
                frame::frame(&view, fetch_error.as_deref(), age, terminal.size(), &mut scrolled);
            terminal.draw(&lines)?;
        }

        // Keep watching for the quit key, in case a master is slow to respond. After an error, the
        // previous data stays on the screen with its age.
        let fetched = tokio::select! {
            fetched = fetch_view(session) => Some(fetched),
            () = wait_for_quit(&mut terminal) => None,
        };

        match fetched {
            None => return Ok(0),
            Some(Ok(new)) => {
                view = new;
                fetched_at = clock.monotonic();
                fetch_error = None;
            }
            Some(Err(error)) => {
                fetch_error = Some(error.to_string().lines().next().unwrap_or_default().to_owned())
            }
        }
    }
}

/// Waits until the operator presses a quit key, or reading the keyboard fails.
async fn wait_for_quit(terminal: &mut Terminal) {
    while !matches!(terminal.poll_key(), Ok(Some(Key::Quit)) | Err(_)) {
        sleep(KEY_POLL_INTERVAL).await;
    }
}

/// Fetches all the data for one screen from a master.
async fn fetch_view(session: &mut Session) -> Result<TopView, CliError> {
    let response = session.client.send(ShowClusterStatus).await?;
    let as_of = response.as_of;
    let master = response.master.clone();

    let stale_ms = response.stale_ms;
    let query = JobListQuery { limit: Some(RATE_SAMPLE_JOBS), ..JobListQuery::default() };
    let newest = session.client.send(ListJobs.query(&query)).await?.value;
    let query = JobListQuery { active: true, limit: Some(1000), ..JobListQuery::default() };
    let active = session.client.send(ListJobs.query(&query)).await?.value;
    Ok(TopView {
        status: response.value,
        master,
        stale_ms,
        as_of,
        rate: JobRate::from_jobs(&newest.jobs, as_of),
        active: active.jobs,
    })
}
