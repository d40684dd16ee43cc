//! Quarantine of a master whose data is corrupt. Until it rejoins, a quarantined master does not
//! vote, serve or replicate.
//!
//! ```text
//!   corruption is detected ─▶ stop all tasks ─▶ sync <data_dir>/quarantine
//!                          ─▶ notify the peers ─▶ exit with 65
//!   `saltern-master run`    ─▶ finds the file, opens nothing, same message and exit code
//!   `saltern-master rejoin` ─▶ moves the suspect data aside, takes a fresh id,
//!                              and removes the file last
//! ```
//!
//! A quarantine file that cannot be parsed still quarantines the master. A master that cannot write
//! the file exits anyway. Corrupt data is never deleted.
//!
//! The notice to the peers is only information for operators, and no decision of the cluster
//! depends on it. A peer forgets the notice when that master responds again.

use crate::mesh::Mesh;
use crate::mesh::message::{Channel, Request};
use saltern_system::lock::Mutex;
use saltern_wire::io::Disk;
use saltern_wire::master::MasterList;
use saltern_wire::{Decoder, LogicalTime, MasterId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

/// The name of the file in the data directory whose presence prevents a master from starting.
pub const QUARANTINE_FILE: &str = "quarantine";

/// The exit code of a master whose data is corrupt (`EX_DATAERR` in sysexits.h).
pub const EXIT_CORRUPT: u8 = 65;

/// The maximum size of a quarantine file that is read, in bytes. The reason in the file names a
/// single row, so it is far smaller.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The maximum length of a quarantine reason that is stored or sent to peers, in bytes.
const CAUSE_BYTES_MAX: usize = 2_000;

/// The timeout for notifying the peers that this master has quarantined itself because of corrupt
/// data. It is short because the master has already stopped, and a dead peer must not delay its
/// exit.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The grace period after a peer has announced its quarantine, during which a response from it does
/// not count as a recovery. Such a response was probably already in flight when the peer stopped.
const IN_FLIGHT_GRACE: Duration = Duration::from_secs(2);

/// The maximum number of quarantine notices that are buffered for a slow subscriber.
const NOTICES_BUFFERED_MAX: usize = 16;

/// The content of the quarantine file, which records why and since when a master is quarantined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The id of the quarantined master.
    pub master: MasterId,
    /// The name of the quarantined master.
    pub name: String,
    /// A description of the corruption that was detected.
    pub cause: String,
    /// The time at which the quarantine began, by this machine's clock.
    pub since: LogicalTime,
}

impl Quarantine {
    /// Reads the quarantine file in the data directory `dir`. Returns `None` if there is no such
    /// file. A file that cannot be parsed yields a placeholder record, so that the master stays
    /// quarantined.
    ///
    /// Fails if reading from the disk fails.
    pub fn read(disk: &dyn Disk, dir: &Path) -> std::io::Result<Option<Self>> {
        let Some(bytes) = disk.read(&dir.join(QUARANTINE_FILE), FILE_BYTES_MAX)? else {
            return Ok(None);
        };

        let unreadable = |error: saltern_wire::DecodeError| Self {
            master: MasterId(0),
            name: String::new(),
            cause: format!(
                "its quarantine marker {QUARANTINE_FILE} exists but cannot be read: {error}"
            ),
            since: LogicalTime::ZERO,
        };
        Ok(Some(Decoder::RECORD.json(&bytes).unwrap_or_else(unreadable)))
    }

    /// Writes and syncs the quarantine file in `dir`, unless one exists already. The first record
    /// is retained because later errors are consequences of the first.
    ///
    /// Fails if the file cannot be read or written.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        if Self::read(disk, dir)?.is_some() { Ok(()) } else { self.replace(disk, dir) }
    }

    /// Writes and syncs the quarantine file in `dir`, replacing any existing one.
    ///
    /// Fails if the file cannot be written.
    pub fn replace(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        let text = serde_json::to_string_pretty(self).map_err(std::io::Error::other)?;
        disk.replace(&dir.join(QUARANTINE_FILE), format!("{text}\n").as_bytes())
    }
}

/// Turns `text` into a quarantine reason that is safe to store and send: a single line of at most
/// 2,000 bytes.
pub fn sanitize_reason(text: &str) -> String {
    let mut reason = text.replace(['\n', '\r'], " ");
    reason.truncate(reason.floor_char_boundary(CAUSE_BYTES_MAX));
    reason
}

/// Notifies all other masters in `master_list` that master `own_id` has quarantined itself. Makes
/// one attempt for each peer, with a short timeout.
///
/// Returns the number of peers that confirmed the notice.
pub async fn notify_peers(
    mesh: &Arc<Mesh>,
    master_list: &MasterList,
    own_id: MasterId,
    reason: &str,
) -> usize {
    let request = Request::Quarantined(sanitize_reason(reason));
    let others = master_list.masters.iter().map(|master| master.id).filter(|id| *id != own_id);
    let notifications = others.map(|id| mesh.call(id, Channel::Work, &request, NOTIFY_TIMEOUT));
    futures::future::join_all(notifications).await.into_iter().filter(Result::is_ok).count()
}

/// The quarantine notices that this master has received from its peers.
///
/// The notices are held only in memory. After a restart, a quarantined peer is shown as merely
/// unreachable.
#[derive(Debug)]
pub struct PeerQuarantines {
    notices: Mutex<BTreeMap<MasterId, QuarantineNotice>>,
    subscribers: broadcast::Sender<(MasterId, String)>,
}

/// A peer's report that it has quarantined itself.
#[derive(Debug, Clone)]
struct QuarantineNotice {
    cause: String,
    /// The monotonic time at which the notice arrived.
    received_at: Duration,
}

impl Default for PeerQuarantines {
    fn default() -> Self {
        Self {
            notices: Mutex::default(),
            subscribers: broadcast::Sender::new(NOTICES_BUFFERED_MAX),
        }
    }
}

impl PeerQuarantines {
    /// Records and logs that `master` has quarantined itself, and notifies the subscribers. `now`
    /// is the monotonic time.
    pub fn handle_notice(&self, master: MasterId, cause: String, now: Duration) {
        let cause = sanitize_reason(&cause);
        tracing::error!(
            %master,
            cause,
            "a master found its data corrupt and has quarantined itself; run `saltern-master \
             rejoin` on that master"
        );

        let notice = QuarantineNotice { cause: cause.clone(), received_at: now };
        self.notices.lock().insert(master, notice);

        // There may be no subscriber.
        let _ = self.subscribers.send((master, cause));
    }

    /// Clears the quarantine notice of `master`, which has responded to a request at monotonic time
    /// `now`. A response that arrives right after the notice is ignored, since it may have been
    /// sent earlier.
    pub fn handle_response(&self, master: MasterId, now: Duration) {
        let mut notices = self.notices.lock();
        let Some(notice) = notices.get(&master) else { return };
        if now.saturating_sub(notice.received_at) > IN_FLIGHT_GRACE {
            notices.remove(&master);
        }
    }

    /// Returns the reason that `master` gave for its quarantine, or `None` if there is no notice
    /// from it.
    pub fn cause(&self, master: MasterId) -> Option<String> {
        self.notices.lock().get(&master).map(|notice| notice.cause.clone())
    }

    /// Subscribes to future quarantine notices. Each item is the id of a master and its reason.
    pub fn subscribe(&self) -> broadcast::Receiver<(MasterId, String)> {
        self.subscribers.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::disk::SystemDisk;

    fn quarantine(cause: &str) -> Quarantine {
        let since = LogicalTime::from_unix_micros(1_795_392_390_000_000);
        Quarantine { master: MasterId(3), name: "m3".into(), cause: cause.into(), since }
    }

    #[test]
    fn the_first_reason_is_retained_and_a_torn_file_still_quarantines() {
        let home = tempfile::tempdir().expect("a directory");
        assert_eq!(Quarantine::read(&SystemDisk, home.path()).expect("readable"), None);
        quarantine("log entry 7 is corrupt").write(&SystemDisk, home.path()).expect("written");
        quarantine("a consequence").write(&SystemDisk, home.path()).expect("written");
        let read =
            Quarantine::read(&SystemDisk, home.path()).expect("readable").expect("a quarantine");
        assert_eq!(read, quarantine("log entry 7 is corrupt"));

        std::fs::write(home.path().join(QUARANTINE_FILE), "{\"master\": 3, \"na").expect("torn");
        let torn = Quarantine::read(&SystemDisk, home.path())
            .expect("readable")
            .expect("still a quarantine");
        assert!(torn.cause.contains("cannot be read"), "{}", torn.cause);
    }

    #[test]
    fn a_notice_lasts_until_the_master_responds_again() {
        let quarantines = PeerQuarantines::default();
        let second = Duration::from_secs(1);
        let mut notices = quarantines.subscribe();
        quarantines.handle_notice(MasterId(2), "the vote\nis corrupt".into(), 10 * second);
        assert_eq!(quarantines.cause(MasterId(2)).as_deref(), Some("the vote is corrupt"));
        assert_eq!(
            notices.try_recv().expect("a notice"),
            (MasterId(2), "the vote is corrupt".into())
        );

        // A response that was already in flight when the notice was sent does not clear it.
        quarantines.handle_response(MasterId(2), 11 * second);
        assert!(quarantines.cause(MasterId(2)).is_some());

        quarantines.handle_response(MasterId(2), 13 * second);
        assert_eq!(quarantines.cause(MasterId(2)), None);
    }

    #[test]
    fn a_long_reason_is_truncated_at_a_character_boundary() {
        let cause = sanitize_reason(&"é".repeat(5_000));
        assert!(cause.len() <= CAUSE_BYTES_MAX && cause.chars().all(|character| character == 'é'));
    }
}
