//! Copies the audit log to a file or to syslog, as one JSON object per entry. An attacker who takes
//! over the master cannot retract entries that were exported.
//!
//! Entries are exported in order and at least once. The number of the last exported entry is
//! written to a cursor file in the data directory after the export. An unavailable destination does
//! not block writes to the cluster. It later receives the entries that it missed, unless they are
//! older than `audit_keep_seconds`.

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

/// The pause when there are no more entries to export or the destination is unavailable. It is also
/// the write timeout for syslog.
const PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of audit entries that are exported between two writes of the cursor file.
const ENTRIES_MAX: usize = 1000;

/// The syslog priority for the facility authpriv (10) and the severity notice (5), computed as in
/// RFC 5424, section 6.2.1.
const SYSLOG_PRIORITY: u8 = 10 * 8 + 5;

/// Exports the audit log to `destination` until the future is dropped. Resumes from the cursor file
/// in `data_dir`, and retries after errors.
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

    // The cursor file holds the position of the last exported entry, as a decimal number. If it
    // is missing or unreadable, the export starts from the beginning.
    let cursor_bytes_max = 32;
    let stored_cursor = disk
        .read(&cursor, cursor_bytes_max)
        .ok()
        .flatten()
        .and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());

    // Track the position in memory too. Otherwise the same entries would be exported again and
    // again while the disk is too full to write the cursor file.
    let last_exported = Arc::new(AtomicU64::new(stored_cursor.unwrap_or(0)));
    let export_step =
        move || export_batch(&target, consensus.tables(), &last_exported, disk.as_ref(), &cursor);

    let mut was_failing = false;
    while let Ok(result) = tokio::task::spawn_blocking(export_step.clone()).await {
        // Log only the first failure and the recovery, not every retry.
        match &result {
            Err(error) if !was_failing => {
                let (AuditDestination::File(path) | AuditDestination::Syslog(path)) = &destination;
                let error = explain_write_error(path.parent().unwrap_or(path), error);
                tracing::error!(?destination, %error, "cannot copy the audit log to audit_file or \
                                                       audit_syslog; retrying, check the \
                                                       destination if this persists")
            }
            Ok(_) if was_failing => {
                tracing::info!(?destination, "copying the audit log works again")
            }
            Ok(_) | Err(_) => {}
        }

        was_failing = result.is_err();

        // A full batch means that more entries may be waiting.
        if !matches!(result, Ok(ENTRIES_MAX)) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Exports one batch of the audit entries after the number `last_exported`. Then advances that
/// number, in memory and in the file `cursor`. Returns how many entries were exported.
fn export_batch(
    destination: &AuditDestination,
    tables: &Tables,
    last_exported: &AtomicU64,
    disk: &dyn Disk,
    cursor: &Path,
) -> io::Result<usize> {
    let after = last_exported.load(Ordering::Relaxed);
    let entries =
        tables.audit(Some(after), None, ENTRIES_MAX, &|_| true).map_err(io::Error::other)?.entries;
    let Some(last) = entries.last() else { return Ok(0) };
    let lines = entries.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
    send(destination, &lines)?;

    if after > 0 && entries[0].number > after + 1 {
        tracing::error!(
            after,
            before = entries[0].number,
            "some audit log entries expired before they could be copied, so the copy in \
             audit_file or audit_syslog has a gap that cannot be filled; check earlier log lines \
             for why copying failed"
        );
    }

    last_exported.store(last.number, Ordering::Relaxed);
    disk.replace(cursor, last.number.to_string().as_bytes())?;
    Ok(entries.len())
}

/// Appends `lines` to the destination file and syncs it, or sends each line as a syslog datagram.
fn send(destination: &AuditDestination, lines: &[String]) -> io::Result<()> {
    match destination {
        AuditDestination::File(path) => {
            let mut file =
                std::fs::File::options().append(true).create(true).mode(0o640).open(path)?;
            let previous_len = file.metadata()?.len();
            let written = file
                .write_all((lines.join("\n") + "\n").as_bytes())
                .and_then(|()| file.sync_data());

            // Undo a partial write, because half a line would corrupt the next line too.
            written.inspect_err(|_| drop(file.set_len(previous_len)))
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
