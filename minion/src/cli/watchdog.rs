//! Sends systemd a status line and watchdog pings while the minion runs.
//!
//! A ping is sent only after the agent's main loop has responded to a probe. If the loop hangs, the
//! pings stop, even though the rest of the process may still work. A minion without a master counts
//! as alive, because restarting it would not help it to find one.

use crate::agent::{AgentHandle, Status};
use saltern_wire::session::KeyStatus;
use sd_notify::NotifyState;
use std::time::Duration;

/// The time between status updates if no watchdog is configured. A watchdog can only shorten it.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Sends systemd a watchdog ping and a status line periodically, as long as the agent responds.
/// Never returns, and does nothing if the minion was not started by systemd.
pub(super) async fn feed(agent: &AgentHandle) -> ! {
    feed_with(|| async move {
        agent.ping_loop().await;
        status_line(&agent.status())
    })
    .await
}

/// Sends systemd a watchdog ping periodically, each time after `probe` has returned a status line.
/// Never returns, and does nothing if the minion was not started by systemd.
pub(super) async fn feed_with<F: Future<Output = String>>(probe: impl Fn() -> F) -> ! {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        std::future::pending::<!>().await;
    }

    // Ping twice as often as required, so that one late response does not trigger the watchdog.
    let interval = sd_notify::watchdog_enabled()
        .map_or(STATUS_INTERVAL, |timeout| (timeout / 2).min(STATUS_INTERVAL));
    loop {
        let status = probe().await;
        // If notifications do not arrive, systemd kills this process. Nothing better can be done
        // here.
        let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
        tokio::time::sleep(interval).await;
    }
}

/// Formats the minion's status as one line for `systemctl status`.
fn status_line(status: &Status) -> String {
    let connection = match (&status.attached, status.key_status) {
        (None, _) => "connecting to a master".to_owned(),
        (Some(master), Some(KeyStatus::Accepted { .. })) => {
            format!("connected to {}", master.name)
        }
        (Some(master), _) => format!(
            "connected to {}, but the minion's key is not accepted (fingerprint {})",
            master.name, status.fingerprint
        ),
    };
    format!("{connection}; running jobs: {}, unsent results: {}", status.running, status.waiting)
}
