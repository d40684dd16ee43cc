//! The event stream workload. One listener per master records the new jobs that each stream
//! announced, from the moment it was opened until it ended.

use super::WorkloadContext;
use crate::real::client_context::OpOutcome;
use saltern_api_types::endpoints::StreamEvents;
use saltern_history::Op;
use std::time::Duration;

/// The pause before a failed attempt to open a stream is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of jobs in one history record. A longer stream continues in the next record.
const JOBS_MAX: usize = 2_000;

/// Listens to the event stream of master `number` until the run stops, and records the announced
/// jobs in the history. Reopens the stream whenever it ends.
///
/// Records nothing while the clients are paused. A restore loses the jobs of that time, and gives
/// their log indexes to other jobs.
pub(super) async fn run(context: WorkloadContext, number: usize) {
    let client_context = &context.client_context;
    let process = format!("events-{}", number + 1);
    while !client_context.stop.is_cancelled() {
        drop(client_context.operation_permit().await);
        let mut client = client_context.client_of(number);
        let opened = tokio::time::timeout(OPEN_TIMEOUT, client.events(StreamEvents, None)).await;
        let Ok(Ok(mut events)) = opened else {
            tokio::select! {
                () = client_context.stop.cancelled() => return,
                () = tokio::time::sleep(RETRY_PAUSE) => continue,
            }
        };

        // Collect the revision and jid of every new job until the stream ends.
        let mut started_at = client_context.now();
        let mut jobs = Vec::new();
        let mut lagged = false;
        loop {
            let message = tokio::select! {
                () = client_context.stop.cancelled() => break,
                message = events.next() => message,
            };
            if client_context.is_paused() {
                break;
            }

            let Ok(message) = message else { break };
            let Ok(event) = message.decode() else {
                tracing::error!(data = message.data, "this is no event");
                break;
            };

            // A stream that reports a lag or a gap is allowed to miss jobs.
            lagged |= matches!(event.tag.as_str(), "salt/lag" | "salt/gap");
            if let Some(jid) =
                event.tag.strip_prefix("salt/job/").and_then(|rest| rest.strip_suffix("/new"))
            {
                jobs.push((event.revision.0, jid.to_owned()));
            }

            // Split a long stream into several records.
            if jobs.len() >= JOBS_MAX {
                let op = Op::Stream {
                    master: context.endpoints[number].master.clone(),
                    lagged,
                    jobs: std::mem::take(&mut jobs),
                };
                client_context.record(&process, op, OpOutcome::Done(0), started_at);
                started_at = client_context.now();
            }
        }

        let op = Op::Stream { master: context.endpoints[number].master.clone(), lagged, jobs };
        client_context.record(&process, op, OpOutcome::Done(0), started_at);
    }
}
