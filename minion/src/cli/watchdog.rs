//! Notifies systemd while a minion runs: a status line, and watchdog pings.
//!
//! **Invariants.** The sign of life goes out only after the agent's loop has answered a question: a
//! loop that hangs gives none, whatever else the process still does. A minion without a master is
//! alive, and starting it anew would not find one.

use crate::agent::{AgentHandle, Status};
use saltern_wire::session::KeyStatus;
use sd_notify::NotifyState;
use std::convert::Infallible;
use std::time::Duration;

/// How often the status line is renewed when no watchdog is configured.
const STATUS_EVERY: Duration = Duration::from_secs(10);

/// Notifies systemd for as long as the agent runs; outside systemd it waits for ever.
pub(super) async fn feed(agent: &AgentHandle) -> Infallible {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }

    // Twice as often as it has to be: one late answer is not yet the end.
    let every =
        sd_notify::watchdog_enabled().map_or(STATUS_EVERY, |within| (within / 2).min(STATUS_EVERY));
    loop {
        agent.pulse().await;
        let status = line(&agent.status());
        // Systemd that hears nothing ends this process: there is nothing better to do about it
        // here.
        let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
        tokio::time::sleep(every).await;
    }
}

/// One line for `systemctl status`.
fn line(status: &Status) -> String {
    let place = match (&status.attached, status.standing) {
        (None, _) => "looking for a master".to_owned(),
        (Some(master), Some(KeyStatus::Accepted { .. })) => {
            format!("works through {}", master.name)
        }
        (Some(master), _) => format!(
            "at {}, its key is not accepted; fingerprint {}",
            master.name, status.fingerprint
        ),
    };
    format!("{place}; {} jobs running, {} results to be sent", status.running, status.waiting)
}
