//! A master whose write met a full disk starts anew in the same process id, once there is room.
//!
//! The reserve ([`saltern_consensus::space`]) cannot prevent such a write when another program
//! fills the disk between two looks, or while the master is frozen. The engine remembers the
//! failure, also that of its own work in the background, and only opening the stores again tells
//! what reached the disk. The new program does the waiting, so that nothing is open meanwhile.

use saltern_config::Config;
use saltern_consensus::pki::Credentials;
use saltern_consensus::space::{self, Level, Watched};
use saltern_members::drill::down;
use saltern_pubsub::signals::exec_unless_stopping;
use std::time::Duration;

/// Pause between two looks at the disk, and between two signs of life for systemd.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Puts a program in the place of this one that waits for room and then runs. Returns only if that
/// fails.
pub fn start_anew() -> std::io::Error {
    exec_unless_stopping(down::same_program().env(down::FULL_VARIABLE, "1"))
}

/// Whether this program has taken the place of one that met a full disk.
pub fn was_met() -> bool {
    std::env::var_os(down::FULL_VARIABLE).is_some()
}

/// Waits until the whole reserve is free: opening the stores writes. A disk that does not tell its
/// room is left to the start.
pub async fn wait_for_room(config: &Config, credentials: &Credentials) {
    let watched = Watched {
        master: credentials.master,
        name: credentials.name.clone(),
        dir: config.data_dir.clone(),
        reserve_bytes: config.disk_reserve_mib.map(|mib| mib.saturating_mul(1024 * 1024)),
        quota: None,
    };

    let mut told = false;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(room) = space::look(&watched).ok().filter(|room| room.level() != Level::Normal)
        else {
            return;
        };
        if !std::mem::replace(&mut told, true) {
            tracing::warn!(reason = %room, "this master waits for room on its disk, and then goes on by itself");
        }

        // Outside systemd this does nothing.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
    }
}
