//! Gives a host to its stock minion or to its native minion, as the masters decide.
//!
//! No job can do that: the stock minion cannot report that it has stopped, and a minion in shadow
//! mode runs no commands. So a temporary service follows the masters. It gives the host to the
//! native minion while they answer that minion, and otherwise to the stock one. The service
//! survives a reboot and needs no operator, so the switch of the keys alone decides the outcome.
//!
//! **Invariant.** At most one minion may change the host. [`SHADOW_FILE`] decides which, and that
//! minion starts only after the other's jobs have ended.

use super::super::error::InstallError;
use super::super::service::{UNIT_NAME as NATIVE_UNIT, systemctl};
use super::super::{blocking, files};
use super::{data_dir, lock, program};
use saltern_states::masters::{Masters, SocketMasters};
use saltern_system::stdio::print_error;
use saltern_wire::adoption::SHADOW_FILE;
use saltern_wire::session::Call;
use saltern_wire::stock::MinionKind;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const STOCK_UNIT: &str = "salt-minion.service";

/// The service that runs [`follow`].
const HANDOVER_UNIT: &str = "saltern-handover.service";

/// The file that defines [`HANDOVER_UNIT`].
const HANDOVER_FILE: &str = "/etc/systemd/system/saltern-handover.service";

/// The drop-in that keeps states, package upgrades and reboots from starting the stock minion.
const GUARD_FILE: &str = "/etc/systemd/system/salt-minion.service.d/saltern-adopt.conf";

/// The time without an answer from the masters after which the stock minion gets the host. It
/// covers a restart of the native minion and a failover.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The time for which one attempt waits for a minion's jobs. Those of Salt 3007 linger for 30 s.
const JOBS_WAIT_MAX: Duration = Duration::from_secs(60);

/// The pause between two questions to the masters, and between two searches for jobs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the service that runs [`follow`], now and at every boot.
pub(super) async fn begin() -> Result<(), InstallError> {
    let _lock = lock().await?;

    let guard = format!(
        "# Written by `saltern migrate adopt`, and removed by its option --undo.\n\
         [Unit]\nConditionPathExists={SHADOW_FILE}\n"
    );
    let unit = format!(
        "[Unit]\nDescription=Handover between salt-minion and saltern-minion\n\
         After={NATIVE_UNIT}\n\n\
         [Service]\nType=simple\nExecStart={} adopt follow\nRestart=always\nRestartSec=5\n\n\
         [Install]\nWantedBy=multi-user.target\n",
        program()?.display()
    );
    files::put(Path::new(GUARD_FILE), guard.as_bytes(), 0o644)?;
    files::put(Path::new(HANDOVER_FILE), unit.as_bytes(), 0o644)?;

    // This also makes systemd read both files.
    systemctl(&["enable", "--now", HANDOVER_UNIT]).await.map(drop)
}

/// Stops and removes the service that runs [`follow`], if it exists. The caller holds the lock.
pub(super) async fn cancel() -> Result<(), InstallError> {
    if Path::new(HANDOVER_FILE).exists() {
        systemctl(&["disable", "--now", HANDOVER_UNIT]).await?;
        files::remove(Path::new(HANDOVER_FILE))?;
    }
    Ok(())
}

/// Keeps giving the host to the minion that the masters have chosen. Returns only with an error,
/// after which systemd starts it again.
pub(super) async fn follow() -> Result<(), InstallError> {
    let data_dir = data_dir()?;
    let mut active = None;
    loop {
        let is_answered = timeout(SILENCE_MAX, wait_for_masters(&data_dir)).await.is_ok();
        let chosen = if is_answered { MinionKind::Native } else { MinionKind::Stock };
        if active != Some(chosen) {
            let _lock = lock().await?;
            activate(chosen).await?;
            print_error(format_args!("the {chosen} minion manages this host"));
            active = Some(chosen);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Gives the host to the minion `kept`, ends the handover, and disables the other minion.
pub(super) async fn finish(kept: MinionKind) -> Result<(), InstallError> {
    let _lock = lock().await?;
    activate(kept).await?;
    cancel().await?;

    let other = match kept {
        MinionKind::Native => STOCK_UNIT,
        MinionKind::Stock => {
            files::remove(Path::new(GUARD_FILE))?;
            NATIVE_UNIT
        }
    };

    // The operator may have removed the other minion since an earlier run.
    if systemctl(&["is-enabled", other]).await.is_ok() || is_running(other).await {
        systemctl(&["disable", "--now", other]).await?;
    }
    systemctl(&["daemon-reload"]).await.map(drop)
}

/// Puts the native minion into shadow mode from its next start on.
pub(super) fn write_shadow_file() -> Result<(), InstallError> {
    let text = "# Written by `saltern migrate adopt` while salt-minion manages this host.\n\
                shadow: true\nstartup_states: ''\n";
    files::put(Path::new(SHADOW_FILE), text.as_bytes(), 0o600).map(drop)
}

/// Returns whether the process with the directory `process` in `/proc` belongs to the stock
/// minion's service.
pub(super) fn is_in_stock_service(process: &Path) -> bool {
    is_in_service(process, STOCK_UNIT)
}

/// Waits until a master answers the native minion, which it does only for an accepted key.
async fn wait_for_masters(data_dir: &Path) {
    loop {
        // This call changes nothing, and waits only briefly for a master.
        let call = Call::Freeze { at_start: false };
        let masters = SocketMasters::interactive(data_dir);
        if matches!(blocking(move || Ok(masters.send_and_wait(call))).await, Ok(Ok(_))) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets only the minion `kind` change the host. Does not restart that minion if it already may, so
/// its own job can call this. The caller holds the lock.
///
/// The native minion is stopped whenever [`SHADOW_FILE`] changes, so the two always agree.
async fn activate(kind: MinionKind) -> Result<(), InstallError> {
    let is_in_shadow = Path::new(SHADOW_FILE).exists();
    match kind {
        MinionKind::Native => {
            if is_in_shadow {
                systemctl(&["stop", STOCK_UNIT]).await?;
                wait_for_jobs(MinionKind::Stock).await?;
                systemctl(&["stop", NATIVE_UNIT]).await?;
                files::remove(Path::new(SHADOW_FILE))?;
            }
            start(NATIVE_UNIT).await?;
        }
        MinionKind::Stock => {
            if !is_in_shadow {
                systemctl(&["stop", NATIVE_UNIT]).await?;
                write_shadow_file()?;
            }

            // Only the native minion can tell that the masters have chosen it again. If it is
            // broken, the stock minion must start all the same.
            if Path::new(HANDOVER_FILE).exists() {
                let _ = start(NATIVE_UNIT).await;
            }
            if !is_running(STOCK_UNIT).await {
                wait_for_jobs(MinionKind::Native).await?;
                systemctl(&["enable", STOCK_UNIT]).await?;
                start(STOCK_UNIT).await?;
            }
        }
    }
    Ok(())
}

/// Starts `unit` unless it is running, however often it has failed before.
async fn start(unit: &str) -> Result<(), InstallError> {
    // This fails if systemd has not loaded the unit, which then has not failed either.
    let _ = systemctl(&["reset-failed", unit]).await;
    systemctl(&["start", unit]).await.map(drop)
}

async fn is_running(unit: &str) -> bool {
    systemctl(&["is-active", unit]).await.is_ok()
}

/// Waits until no job of the minion `kind` is left. Both services let jobs outlive them.
async fn wait_for_jobs(kind: MinionKind) -> Result<(), InstallError> {
    let has_jobs = || {
        let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        processes.any(|process| is_job_of(kind, &process.path()))
    };
    let ended = async {
        while has_jobs() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(JOBS_WAIT_MAX, ended).await.map_err(|_| InstallError::JobsRunning(kind))
}

/// Returns whether `process` runs a job of the minion `kind`. A daemon that a job has started is in
/// the same service, but has another command line.
fn is_job_of(kind: MinionKind, process: &Path) -> bool {
    let (unit, word) = match kind {
        MinionKind::Native => (NATIVE_UNIT, "\0supervise\0--data-dir\0"),
        MinionKind::Stock => (STOCK_UNIT, "salt-minion"),
    };
    let command_line = fs::read(process.join("cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&command_line).contains(word) && is_in_service(process, unit)
}

/// Returns whether `process` belongs to the service `unit` of this host, and not of a container.
fn is_in_service(process: &Path, unit: &str) -> bool {
    let groups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
    groups.lines().any(|line| line.rsplit('/').next() == Some(unit))
        && fs::read_link(process.join("ns/pid")).ok() == fs::read_link("/proc/self/ns/pid").ok()
}
