//! Copies the audit log to a file or to syslog, one JSON object an entry, where a master that is
//! broken into cannot take it back.
//!
//! **Invariants.** Entries leave in order and at least once: the number of the last one that left
//! is written to the data directory after it. A destination that is away holds up no write; it gets
//! what it missed, as far as `audit_keep_seconds` reaches.

use saltern_config::AuditDestination;
use saltern_consensus::handle::Consensus;
use saltern_consensus::space::explain_write_error;
use saltern_store::Tables;
use saltern_wire::io::Disk;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Pause when there is nothing to send, or the destination is away.
const PAUSE: Duration = Duration::from_secs(1);

/// Entries between two writes of the cursor.
const ENTRIES_MAX: usize = 1000;

/// Facility authpriv (10) and severity notice (5), as RFC 5424 section 6.2.1 counts them.
const SYSLOG_PRIORITY: u8 = 10 * 8 + 5;

/// Copies the audit log for as long as it is polled. How far it got stands in `data_dir`.
pub async fn run(
    destination: AuditDestination,
    consensus: Consensus,
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
) {
    let cursor = data_dir.join(match destination {
        AuditDestination::File(_) => "audit-file.cursor",
        AuditDestination::Syslog(_) => "audit-syslog.cursor",
    });
    let target = destination.clone();
    let kept = disk
        .read(&cursor, 32)
        .ok()
        .flatten()
        .and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());

    // In memory too: a data directory without room must not make the same entries leave again and
    // again.
    let sent = Arc::new(AtomicU64::new(kept.unwrap_or(0)));
    let step = move || copy(&target, consensus.tables(), &sent, disk.as_ref(), &cursor);
    let mut is_away = false;
    while let Ok(copied) = tokio::task::spawn_blocking(step.clone()).await {
        match &copied {
            Err(error) if !is_away => {
                let (AuditDestination::File(path) | AuditDestination::Syslog(path)) = &destination;
                let error = explain_write_error(path.parent().unwrap_or(path), error);
                tracing::error!(?destination, %error, "the audit log is not copied; trying again")
            }
            Ok(_) if is_away => tracing::info!(?destination, "the audit log is copied again"),
            Ok(_) | Err(_) => {}
        }

        is_away = copied.is_err();
        if !matches!(copied, Ok(ENTRIES_MAX)) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Sends the entries behind number `sent`, and keeps the new number in `cursor`; how many those
/// were.
fn copy(
    destination: &AuditDestination,
    state: &Tables,
    sent: &AtomicU64,
    disk: &dyn Disk,
    cursor: &Path,
) -> io::Result<usize> {
    let after = sent.load(Ordering::Relaxed);
    let entries =
        state.audit(Some(after), None, ENTRIES_MAX, &|_| true).map_err(io::Error::other)?.entries;
    let Some(last) = entries.last() else { return Ok(0) };
    send(destination, &entries.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?)?;

    if after > 0 && entries[0].number > after + 1 {
        tracing::error!(
            after,
            before = entries[0].number,
            "entries of the audit log expired before they were copied"
        );
    }

    sent.store(last.number, Ordering::Relaxed);
    disk.replace(cursor, last.number.to_string().as_bytes())?;
    Ok(entries.len())
}

fn send(destination: &AuditDestination, lines: &[String]) -> io::Result<()> {
    match destination {
        AuditDestination::File(path) => {
            let mut file =
                std::fs::File::options().append(true).create(true).mode(0o640).open(path)?;
            let before = file.metadata()?.len();
            let written = file
                .write_all((lines.join("\n") + "\n").as_bytes())
                .and_then(|()| file.sync_data());

            // Half a line would spoil the next one, too.
            written.inspect_err(|_| drop(file.set_len(before)))
        }
        AuditDestination::Syslog(path) => {
            let socket = UnixDatagram::unbound()?;
            socket.set_write_timeout(Some(PAUSE))?;
            socket.connect(path)?;
            let send = |line| {
                socket
                    .send(format!("<{SYSLOG_PRIORITY}>saltern-audit: {line}").as_bytes())
                    .map(drop)
            };
            lines.iter().try_for_each(send)
        }
    }
}
