//! Delivers one batch of rows to the receiver.
//!
//! Prometheus refuses a whole request for one bad sample. A refused batch is therefore split into
//! groups of hosts, a refused group by host, and a refused host by row, so that only the rows at
//! fault are dropped.

use super::protocol::{HostRow, Reply, Verdict, encode};
use saltern_model::remote_write::DropReason;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of hosts of a refused batch that are tried together. One host at fault then costs a
/// full batch about 40 requests instead of 300.
const GROUP_HOSTS_MAX: usize = 16;

/// A server that accepts remote write.
pub trait Receiver: Send + Sync {
    /// Posts `body` with the [`HEADERS`](super::HEADERS) of the protocol.
    ///
    /// Fails if no response arrives.
    fn post(&self, body: Vec<u8>) -> impl Future<Output = Result<Reply, PostError>> + Send;
}

/// The reason why a [`Receiver`] has no reply. Viewers can read the message, so it must quote no
/// credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PostError {
    /// The credentials cannot be read, so nothing was sent.
    #[error("{0}")]
    Credentials(String),
    /// No response has arrived. The server may still have received the request.
    #[error("{0}")]
    NoResponse(String),
}

/// The reason why a batch has to be sent again later.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    NoResponse(PostError),
    #[error("the receiver responded with HTTP status {}", .0.status)]
    Status(Reply),
    #[error("cannot compress the request: {0}")]
    Compress(#[from] snap::Error),
}

/// What became of the rows of a batch.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub sent: u64,
    pub dropped: BTreeMap<DropReason, u64>,
    /// The last row that the receiver has refused, and its response.
    pub last_refusal: Option<(HostRow, Reply)>,
    /// The time of the newest row that was too old for the receiver, in Unix milliseconds.
    too_old_ms: Option<u64>,
}

/// Sends `rows` with the label `job`. That takes one request, or about two for each row if the
/// receiver refuses some of them.
///
/// Fails if the receiver is unavailable. It may have stored a part of the rows by then.
pub(super) async fn deliver(
    receiver: &impl Receiver,
    mut rows: Vec<HostRow>,
    job: &str,
) -> Result<Outcome, DeliveryError> {
    rows.sort_by(|one, other| (&one.minion, one.time_ms).cmp(&(&other.minion, other.time_ms)));
    let mut outcome = Outcome::default();
    if rows.is_empty() {
        return Ok(outcome);
    }

    let reply = post(receiver, &rows, job).await?;
    if reply.verdict() == Verdict::Accepted {
        outcome.sent = rows.len() as u64;
        return Ok(outcome);
    }

    // VictoriaMetrics also responds with 400 to a wrong path. If even an empty request is refused,
    // the rows are not at fault, and they wait until the configuration is corrected.
    if reply.verdict() == Verdict::Refused(DropReason::Refused)
        && post(receiver, &[], job).await?.verdict() != Verdict::Accepted
    {
        return Err(DeliveryError::Status(reply));
    }

    // Begin with the newest hosts. Once a row is too old, all older ones need no request.
    let mut hosts: Vec<&[HostRow]> =
        rows.chunk_by(|one, other| one.minion == other.minion).collect();
    hosts.sort_by_key(|rows| Reverse(rows.last().map(|row| row.time_ms)));

    for group in hosts.chunks(GROUP_HOSTS_MAX) {
        let together: Vec<HostRow> = group.concat();
        let may_pass = group.len() > 1
            && together.len() < rows.len()
            && together.iter().all(|row| Some(row.time_ms) > outcome.too_old_ms);
        if may_pass && post(receiver, &together, job).await?.verdict() == Verdict::Accepted {
            outcome.sent += together.len() as u64;
            continue;
        }

        for host in group {
            deliver_host(receiver, host, job, &mut outcome).await?;
        }
    }
    Ok(outcome)
}

/// Sends the `rows` of one host, oldest first, and one by one if they are refused together.
async fn deliver_host(
    receiver: &impl Receiver,
    rows: &[HostRow],
    job: &str,
    outcome: &mut Outcome,
) -> Result<(), DeliveryError> {
    let too_old = rows.partition_point(|row| Some(row.time_ms) <= outcome.too_old_ms);
    outcome.count_dropped(DropReason::Late, too_old);
    let rows = &rows[too_old..];

    if rows.len() > 1 && post(receiver, rows, job).await?.verdict() == Verdict::Accepted {
        outcome.sent += rows.len() as u64;
        return Ok(());
    }

    for row in rows {
        let reply = post(receiver, std::slice::from_ref(row), job).await?;
        let reason = match reply.verdict() {
            Verdict::Accepted => {
                outcome.sent += 1;
                continue;
            }
            Verdict::Refused(reason) => reason,
            Verdict::TooOld => {
                outcome.too_old_ms = Some(row.time_ms);
                DropReason::Late
            }
            Verdict::Unavailable => return Err(DeliveryError::Status(reply)),
        };
        outcome.count_dropped(reason, 1);
        outcome.last_refusal = Some((row.clone(), reply));
    }
    Ok(())
}

/// Sends `rows` in one request, and returns the acceptance or the refusal.
async fn post(
    receiver: &impl Receiver,
    rows: &[HostRow],
    job: &str,
) -> Result<Reply, DeliveryError> {
    let body = encode(rows, job)?;
    let reply = receiver.post(body).await.map_err(DeliveryError::NoResponse)?;
    if reply.verdict() == Verdict::Unavailable {
        return Err(DeliveryError::Status(reply));
    }
    Ok(reply)
}

impl Outcome {
    fn count_dropped(&mut self, reason: DropReason, rows: usize) {
        if rows > 0 {
            *self.dropped.entry(reason).or_default() += rows as u64;
        }
    }
}
