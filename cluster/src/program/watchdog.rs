//! Sends systemd the watchdog notifications and the status line of a running master.
//!
//! ```text
//!   probe the Raft core ─▶ probe the sessions' runtime ─▶ send WATCHDOG=1, STATUS=…
//! ```
//!
//! **Invariants.** A notification proves that the parts that could hang are working. The master
//! sends one only after the Raft core has answered a probe, and the runtime of the minions'
//! sessions has run a task. An independent timer would keep firing in a master that is stuck.
//!
//! A master without a quorum, or with a full disk, counts as alive, because a restart would make
//! things worse.

use saltern_api::routes::Api;
use saltern_wire::LogicalTime;
use sd_notify::NotifyState;
use std::time::Duration;
use tokio::runtime::Handle;

/// The longest interval between updates of the status line. A short watchdog timeout in systemd
/// makes the updates more frequent.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Periodically sends systemd a watchdog notification and a status line, as long as this master is
/// responsive.
///
/// `sessions` is the runtime that serves the minions' sessions. This function never returns, and
/// does nothing if systemd did not start the process.
pub(super) async fn notify_systemd(api: &Api, sessions: Option<Handle>) -> ! {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        std::future::pending::<!>().await;
    }

    let watchdog_timeout = sd_notify::watchdog_enabled();

    // Notify twice per watchdog timeout, so that one late probe does not get the master killed.
    let interval =
        watchdog_timeout.map_or(STATUS_INTERVAL, |timeout| (timeout / 2).min(STATUS_INTERVAL));
    let mut unresponsive_since = None;
    loop {
        match tokio::time::timeout(interval, probe_liveness(api, sessions.as_ref())).await {
            Ok(Ok(())) => {
                let status = status_line(api);
                // A failure is ignored. If notifications keep failing, systemd stops this process,
                // and nothing better can be done here.
                let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
                unresponsive_since = None;
                tokio::time::sleep(interval).await;
            }
            Ok(Err(cause)) => {
                // A probed task has exited, so the master's `run` function is about to exit too.
                tracing::debug!(
                    cause,
                    "a monitored task has exited, so the systemd watchdog is not notified"
                );
                tokio::time::sleep(interval).await;
            }

            // The probe timed out. Withhold the notification, so that systemd restarts a master
            // that stays stuck.
            Err(_) => {
                let since: LogicalTime =
                    *unresponsive_since.get_or_insert_with(|| api.consensus.tables().time());
                tracing::warn!(
                    %since,
                    within_ms = interval.as_millis(),
                    "an internal task of this master is not responding; systemd's watchdog will \
                     restart the master if this continues, so check whether the host is \
                     overloaded or its disk is slow"
                );
            }
        }
    }
}

/// Waits until the Raft core and the runtime of the minions' sessions have both responded.
///
/// Fails if either has shut down. Does not return while either hangs.
async fn probe_liveness(api: &Api, sessions: Option<&Handle>) -> Result<(), String> {
    api.consensus.group().ping_core().await.map_err(|error| error.to_string())?;
    if let Some(sessions) = sessions {
        // An empty task completes only if that runtime still schedules tasks.
        sessions.spawn(async {}).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Returns the line that `systemctl status` shows: this master's Raft role, its number of connected
/// minions, and the log index that it has applied.
fn status_line(api: &Api) -> String {
    let quorum = api.consensus.quorum();
    let role = match quorum.leader {
        _ if !quorum.contact => "no quorum".to_owned(),
        Some(leader) if leader == api.consensus.id() => format!("leader in term {}", quorum.term),
        Some(leader) => format!("following master {leader} in term {}", quorum.term),
        None => format!("no leader (term {})", quorum.term),
    };

    let minions = api.presence.sessions_of(api.consensus.id()).unwrap_or(0);
    format!("{role}; minions connected: {minions}; log index {}", api.consensus.revision())
}
