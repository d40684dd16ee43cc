//! The destination `syslog`, which sends each event and each return to the leader's syslog daemon.
//!
//! The daemon does not confirm messages, so a record counts as written once its socket has taken
//! it.

use super::{Batch, Destination, Record, Setup, WriteError};
use saltern_model::automation::returner::plain::SyslogOptions;
use std::path::PathBuf;
use tokio::net::UnixDatagram;

/// The maximum size of a message, in bytes. Linux refuses a datagram that exceeds the socket's send
/// buffer, which has 208 KiB by default.
const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// A connection to a syslog daemon.
pub(super) struct Syslog {
    socket: UnixDatagram,
    path: PathBuf,
    /// The start of each message, with the priority and the tag.
    head: String,
}

impl Syslog {
    /// Connects to the daemon. Fails if the options are invalid or no daemon listens.
    pub(super) fn connect(setup: &Setup) -> Result<Self, String> {
        let SyslogOptions { socket: path, priority, tag, has_pid } =
            SyslogOptions::parse(&setup.options).map_err(|error| error.to_string())?;
        let pid = if has_pid { format!("[{}]", std::process::id()) } else { String::new() };

        let connected =
            UnixDatagram::unbound().and_then(|socket| socket.connect(&path).map(|()| socket));
        let socket = connected.map_err(|error| no_daemon(&path, &error))?;
        Ok(Self { socket, path, head: format!("<{priority}>{tag}{pid}: ") })
    }

    fn messages(&self, record: &Record) -> Vec<String> {
        record.documents().iter().map(|document| format!("{}{document}", self.head)).collect()
    }
}

fn no_daemon(path: &std::path::Path, error: &std::io::Error) -> String {
    format!("cannot send to {}: {error}; check that a syslog daemon runs there", path.display())
}

#[async_trait::async_trait]
impl Destination for Syslog {
    fn objection(&self, record: &Record) -> Option<String> {
        let is_too_long = self.messages(record).iter().any(|text| text.len() > MESSAGE_BYTES_MAX);
        is_too_long.then(|| format!("a syslog message may have at most {MESSAGE_BYTES_MAX} bytes"))
    }

    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        for record in batch.records {
            for message in self.messages(record) {
                let sent = self.socket.send(message.as_bytes()).await;
                sent.map_err(|error| WriteError::Unavailable(no_daemon(&self.path, &error)))?;
            }
        }
        Ok(())
    }
}
