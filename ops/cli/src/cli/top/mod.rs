//! `saltern top`: the cluster on one terminal screen, anew every second or two.
//!
//! ```text
//!   masters ── status, newest jobs, active jobs ─▶ Sight ─▶ frame (pure) ─▶ terminal
//!   keyboard ─ q, Ctrl-C: leave · r: look now · ↑ ↓: scroll ──┘
//! ```
//!
//! **Invariants.** The terminal is given back as it was, however it ends but by SIGKILL. A master
//! that does not answer leaves the last picture standing, with its age. **It refuses** to start
//! without a terminal on both ends.

mod frame;
mod terminal;

use super::{CliError, Session};
use crate::ending::asked_to_end;
use frame::{Rate, Sight};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::{ClusterStatus, JobPage};
use saltern_wire::io::Clock;
use std::io::IsTerminal;
use std::time::Duration;
use terminal::{Key, Terminal};
use tokio::time::sleep;

/// Jobs that the rate is counted over, the newest ones: at 1,000 a second this is half a second,
/// enough for a rate.
const JOBS_LOOKED: &str = "500";

/// How often the keyboard is asked.
const KEYS_EVERY: Duration = Duration::from_millis(50);

/// What `top` takes.
#[derive(Debug, Clone, clap::Args)]
#[command(
    after_help = "Keys: q leaves, r looks now, arrows scroll\n\nExample:\n  saltern top --every 5s"
)]
pub struct TopArguments {
    /// How often it looks
    #[arg(long, value_name = "SPAN", default_value = "2s", value_parser = super::duration::parse)]
    every: Duration,
}

/// Shows the cluster until `q`.
pub async fn run(arguments: TopArguments, session: &mut Session) -> Result<u8, CliError> {
    if !(std::io::stdin().is_terminal() && std::io::stdout().is_terminal()) {
        let message = "saltern top needs a terminal; without one use `saltern cluster status -o \
                       table` and `saltern job active`";
        return Err(CliError::Usage(message.into()));
    }

    tokio::select! {
        end = watch(arguments, session) => end,
        // The terminal is given back as the watching is dropped.
        code = asked_to_end() => Ok(code),
    }
}

/// Shows what there is until the operator quits.
async fn watch(arguments: TopArguments, session: &mut Session) -> Result<u8, CliError> {
    let clock = SystemClock::new();

    // The first look is before the screen is taken: what is wrong stands on the terminal
    // afterwards.
    let mut sight = look(session).await?;
    let mut seen_at = clock.monotonic();

    let mut trouble = None;
    let mut scrolled = 0_usize;
    let mut terminal = Terminal::take(session.screen.colors())?;
    loop {
        let age = clock.monotonic().saturating_sub(seen_at);
        let (width, height) = terminal.size();
        let lines = frame::frame(&sight, trouble.as_deref(), age, (width, height), &mut scrolled);
        terminal.draw(&lines)?;

        let until = clock.monotonic() + arguments.every;
        loop {
            match terminal.key()? {
                Some(Key::Leave) => return Ok(0),
                Some(Key::Look) => break,
                Some(Key::Up) => scrolled = scrolled.saturating_sub(1),
                Some(Key::Down) => scrolled = scrolled.saturating_add(1),
                None if terminal.size() != (width, height) => {}
                None if clock.monotonic() < until => {
                    sleep(KEYS_EVERY).await;
                    continue;
                }
                None => break,
            }

            let lines =
                frame::frame(&sight, trouble.as_deref(), age, terminal.size(), &mut scrolled);
            terminal.draw(&lines)?;
        }

        // A master that is silent must not hold the keyboard up for long: the last picture stays,
        // with its age.
        let looked = tokio::select! {
            looked = look(session) => Some(looked),
            () = pressed_leave(&mut terminal) => None,
        };

        match looked {
            None => return Ok(0),
            Some(Ok(new)) => (sight, seen_at, trouble) = (new, clock.monotonic(), None),
            Some(Err(error)) => {
                trouble = Some(error.to_string().lines().next().unwrap_or_default().to_owned())
            }
        }
    }
}

/// Ends when the operator wants to leave.
async fn pressed_leave(terminal: &mut Terminal) {
    while !matches!(terminal.key(), Ok(Some(Key::Leave)) | Err(_)) {
        sleep(KEYS_EVERY).await;
    }
}

/// Asks a master for everything on the screen.
async fn look(session: &mut Session) -> Result<Sight, CliError> {
    let answer = session.client.get::<ClusterStatus>("/v1/cluster/status", "").await?;
    let as_of = answer.as_of;
    let master = answer.master.clone();

    let stale_ms = answer.stale_ms;
    let newest =
        session.client.get::<JobPage>("/v1/jobs", &format!("limit={JOBS_LOOKED}")).await?.value;
    let active = session.client.get::<JobPage>("/v1/jobs", "active=true&limit=1000").await?.value;
    Ok(Sight {
        status: answer.value,
        master,
        stale_ms,
        as_of,
        rate: Rate::of(&newest.jobs, as_of),
        active: active.jobs,
    })
}
