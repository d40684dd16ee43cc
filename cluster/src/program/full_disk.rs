//! Restarts a master, under the same process id, after one of its writes has hit a full disk.
//!
//! The disk reserve ([`saltern_consensus::space`]) cannot prevent such a write if another program
//! fills the disk between two checks, or while the master is frozen. The storage engine remembers
//! the failure, even one from its own background work. Only reopening the stores reveals what
//! reached the disk.
//!
//! The restarted program waits for free space before it opens the stores, so nothing is open in the
//! meantime.

use saltern_config::Config;
use saltern_consensus::pki::Credentials;
use saltern_consensus::space::{self, SpaceLevel, SpaceMonitorConfig};
use saltern_members::drill::outage;
use saltern_system::signals::exec_unless_stopping;
use std::time::Duration;

/// The interval between checks of the free disk space, and between notifications of systemd's
/// watchdog.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces this process with a new run of the master, which waits for free disk space before it
/// starts. Returns only if that fails.
pub fn restart() -> std::io::Error {
    exec_unless_stopping(outage::same_program().env(outage::DISK_FULL_VARIABLE, "1"))
}

/// Returns whether this process was restarted because a write hit a full disk.
pub fn caused_restart() -> bool {
    std::env::var_os(outage::DISK_FULL_VARIABLE).is_some()
}

/// Waits until half of the master's reserve (`disk_reserve_mib`) is free, because opening the
/// stores writes to the disk. The whole reserve may never become free: the cluster's own data grows
/// until it reaches the reserve, and expires only while the masters run.
///
/// Also returns if the free space cannot be measured, and leaves any error to the normal startup.
pub async fn wait_for_free_space(config: &Config, credentials: &Credentials) {
    let monitor_config = SpaceMonitorConfig {
        master: credentials.master,
        name: credentials.name.clone(),
        dir: config.data_dir.clone(),
        reserve_bytes: config.disk_reserve_mib.map(|mib| mib.saturating_mul(1024 * 1024)),
        quota: None,
    };
    wait_for_half_of_reserve(&monitor_config).await;
}

/// Does the work of [`wait_for_free_space`] for the disk that `monitor_config` describes.
async fn wait_for_half_of_reserve(monitor_config: &SpaceMonitorConfig) {
    let mut has_warned = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(disk_space) = space::measure_disk(monitor_config)
            .ok()
            .filter(|disk_space| disk_space.level() > SpaceLevel::Low)
        else {
            return;
        };
        if !has_warned {
            has_warned = true;
            tracing::warn!(
                reason = %disk_space,
                "the disk is full, so this master is waiting to start; free up space, and it will \
                 continue automatically"
            );
        }

        // Keep systemd's watchdog from killing the waiting process. Outside systemd this does
        // nothing.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MasterId;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    #[tokio::test]
    async fn a_master_whose_own_data_has_reached_the_reserve_starts_again() {
        let free_sixteenths = Arc::new(AtomicU64::new(12));
        let config = SpaceMonitorConfig {
            master: MasterId(1),
            name: "m1".into(),
            dir: std::env::temp_dir(),
            reserve_bytes: Some(1600),
            quota: Some(space::Quota(free_sixteenths)),
        };

        let wait = wait_for_half_of_reserve(&config);

        assert!(tokio::time::timeout(Duration::from_secs(15), wait).await.is_ok());
    }
}
