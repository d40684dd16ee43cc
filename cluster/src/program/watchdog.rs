//! What systemd hears while a master runs: a line about how it is, and that it is alive.
//!
//! ```text
//!   asked in turn: the Raft core ─▶ the sessions' runtime ─▶ this loop ──▶ WATCHDOG=1, STATUS=…
//! ```
//!
//! **Invariants.** The sign of life comes from what could hang: it goes out only after the loop
//! that owns the group has answered a question and the threads of the sessions have run something.
//! A timer beside them would go on ticking in a master that does nothing any more. A master without
//! a quorum, or with a full disk, is alive: restarting it would make things worse.

use saltern_api::routes::Api;
use saltern_wire::LogicalTime;
use sd_notify::NotifyState;
use std::convert::Infallible;
use std::time::Duration;
use tokio::runtime::Handle;

/// How often the line is renewed where systemd's watchdog is off.
const STATUS_EVERY: Duration = Duration::from_secs(10);

/// Tells systemd for as long as this master runs; waits for ever outside systemd.
pub(super) async fn feed(api: &Api, sessions: Option<Handle>) -> Infallible {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }

    let watched = sd_notify::watchdog_enabled();

    // Twice as often as it has to be: one late answer is not yet the end.
    let every = watched.map_or(STATUS_EVERY, |within| (within / 2).min(STATUS_EVERY));
    let mut mute = None;
    loop {
        match tokio::time::timeout(every, alive(api, sessions.as_ref())).await {
            Ok(Ok(())) => {
                let status = status(api);
                // Systemd that hears nothing ends this process: there is nothing better to do about
                // it here.
                let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
                mute = None;
                tokio::time::sleep(every).await;
            }
            Ok(Err(cause)) => {
                // `run` ends this process in a moment.
                tracing::debug!(cause, "no sign of life");
                tokio::time::sleep(every).await;
            }
            Err(_) => {
                let since: LogicalTime = *mute.get_or_insert_with(|| api.consensus.tables().time());
                tracing::warn!(%since, within_ms = every.as_millis(), "a loop of this master does not answer: systemd is not told that it is alive");
            }
        }
    }
}

/// Asks the loops that would hang.
async fn alive(api: &Api, sessions: Option<&Handle>) -> Result<(), String> {
    api.consensus.group().pulse().await.map_err(|error| error.to_string())?;
    if let Some(sessions) = sessions {
        // A moment's work, which that runtime does or does not.
        sessions.spawn(async {}).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// One line for `systemctl status`.
fn status(api: &Api) -> String {
    let quorum = api.consensus.quorum();
    let role = match quorum.leader {
        _ if !quorum.contact => "no contact to a majority".to_owned(),
        Some(leader) if leader == api.consensus.id() => format!("leads in term {}", quorum.term),
        Some(leader) => format!("follows master {leader} in term {}", quorum.term),
        None => format!("no leader in term {}", quorum.term),
    };

    let minions = api.presence.sessions_of(api.consensus.id()).unwrap_or(0);
    format!("{role}; {minions} minions here; revision {}", api.consensus.revision())
}
