//! The route that streams the live output of a job (ADR 70).
//!
//! Each stream polls the minions that run the job, through whichever master each is attached to. It
//! keeps only an offset for each minion, and so continues after a minion has failed over.
//!
//! Live output never enters the log, and no master stores it.
//!
//! **Invariant.** A stream requests a page only while its client reads, and has a limited number of
//! requests in flight. A client that stops reading therefore causes no work and no backlog.

use super::Api;
use super::event::sse_response;
use super::job::no_such_job;
use crate::http::json::{EventStream, with_json_data};
use crate::http::{HttpError, Operator, PathPart};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use axum::response::sse::Event as SentEvent;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::live::OutputEvent;
use saltern_consensus::admission::Client;
use saltern_consensus::mesh::message::{Channel, Request, Response as MeshResponse};
use saltern_delivery::sessions::output::READ_TIMEOUT;
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::live::{OutputPage, OutputRequest};
use saltern_wire::{JobId, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum number of requests that one stream has in flight. Their pages take at most 1 MiB.
const READS_MAX: usize = 32;

/// The pause before a minion is asked again, if it had nothing new or could not be reached.
const IDLE_PAUSE: Duration = Duration::from_millis(200);

/// The pause before a minion is asked again, if it had new output.
const BUSY_PAUSE: Duration = Duration::from_millis(25);

/// The time that is added to each pause for every running minion. It limits a stream to a thousand
/// requests per second, however many minions the job has.
const PAUSE_PER_MINION: Duration = Duration::from_millis(1);

/// The number of streams that a master polls for at full speed. Any more share that speed, so many
/// clients cause no more work than these.
const FULL_SPEED_STREAMS: u64 = 4;

/// The time that is added to the interval between two reads of the job's progress, for each of the
/// job's minions. Such a read visits every minion.
const REFRESH_PER_MINION: Duration = Duration::from_micros(200);

/// The time for which a stream tries to reach a minion that has returned, before it gives up on the
/// rest of its output. It is longer than a failover.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10);

/// The total time that the requests to a minion may take after it has returned. A hostile minion
/// could otherwise send pages for ever, and keep `saltern run` from printing the returns.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(40);

/// The least time that a request counts for in [`DRAIN_TIME_MAX`]. It allows 200 pages, which is
/// more than a minion keeps.
const DRAIN_READ_TIME_MIN: Duration = Duration::from_millis(200);

/// The time for which another master may take to respond, beyond its wait for the minion.
const MESH_MARGIN: Duration = Duration::from_secs(2);

/// The metrics of the streams of live output that this master serves.
#[derive(Default)]
pub(crate) struct OutputMetrics {
    /// The number of open streams.
    pub(crate) streams: AtomicU64,
    /// The number of bytes that clients were told are missing.
    pub(crate) dropped_bytes: AtomicU64,
}

/// Handles `GET /v1/jobs/{jid}/output`: streams the live output of the job's minions that the
/// operator may read, as server-sent events. Each stream begins with the oldest output that the
/// minions still have.
///
/// Fails with `NotFound` if there is no such job or the operator may read none of its minions, with
/// `Invalid` if the job records no output, and with `Busy` if too many streams are open.
pub async fn stream(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    _: Fresh,
) -> Result<EventStream<OutputEvent>, HttpError> {
    let jid: JobId = jid.parse()?;
    let slot = api.reserve_stream_slot(&client)?;
    let tables = api.consensus.tables();
    let record = tables.job(&jid)?.ok_or_else(|| no_such_job(jid))?;

    let mut minions = BTreeMap::new();
    for (ordinal, minion, _) in tables.progress(&jid)? {
        if operator.can_read(&minion) {
            minions.insert(ordinal, MinionReader::new(minion));
        }
    }
    if minions.is_empty() {
        return Err(no_such_job(jid));
    }
    if !record.job.follow {
        let message = format!(
            "job {jid} has no live output, because it was started without --follow; see its \
             returns with `saltern job show`"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    // The job's notices name the stock minions, which have no live output.
    minions.retain(|ordinal, _| !tables.is_stock(*ordinal));

    let next = |mut stream: OutputStream| async move {
        stream.next_event().await.map(|event| (event, stream))
    };
    let events = futures::stream::unfold(OutputStream::new(Arc::clone(&api), jid, minions), next);
    let sse_events = events.map(|event| {
        let event_name = match &event {
            OutputEvent::Output { .. } => "output",
            OutputEvent::Dropped { .. } => "dropped",
            OutputEvent::End { .. } => "end",
            OutputEvent::Done => "done",
        };
        with_json_data(SentEvent::default().event(event_name), &event)
    });

    Ok(sse_response(&api, slot, operator, sse_events))
}

/// The position of a stream in the output of one minion.
struct MinionReader {
    minion: MinionId,
    /// The offset up to which the client has been sent the output or told of its loss.
    offset: u64,
    /// Whether the minion has accepted the job, so that it is being polled.
    has_started: bool,
    /// Whether the job has ended on the minion, according to the replicated state.
    has_ended: bool,
    /// The monotonic time since which no request has succeeded, counted from the job's end.
    unreachable_since: Option<Duration>,
    /// The time that the requests since the job's end count for.
    drain_time: Duration,
}

impl MinionReader {
    fn new(minion: MinionId) -> Self {
        Self {
            minion,
            offset: 0,
            has_started: false,
            has_ended: false,
            unreachable_since: None,
            drain_time: Duration::ZERO,
        }
    }

    /// Returns the events for the result of a request. The last one is `End` if the minion need not
    /// be asked again.
    fn handle_read(&mut self, read: FinishedRead, now: Duration) -> Vec<OutputEvent> {
        let minion = self.minion.clone();
        if read.had_ended {
            // The upper limit applies if the client has stopped reading during the request.
            let read_time = now.saturating_sub(read.sent_at);
            self.drain_time += read_time.clamp(DRAIN_READ_TIME_MIN, READ_TIMEOUT);
            if self.drain_time > DRAIN_TIME_MAX {
                return vec![OutputEvent::End { minion, complete: false }];
            }
        }

        let Some(page) = read.page else {
            let is_lost = read.had_ended
                && now >= *self.unreachable_since.get_or_insert(now) + UNREACHABLE_MAX;
            return Vec::from_iter(is_lost.then_some(OutputEvent::End { minion, complete: false }));
        };
        self.unreachable_since = None;

        let is_last_page = page.chunks.is_empty() || page.end.is_some();
        let mut events = Vec::new();
        for chunk in page.chunks {
            events.extend(self.skip_to(chunk.offset));
            self.offset = chunk.end();
            events.push(OutputEvent::Output { minion: minion.clone(), chunk });
        }
        events.extend(page.end.and_then(|end| self.skip_to(end)));

        // A job that ended without marking the end of its output was interrupted, or its output
        // has been deleted.
        if read.had_ended && is_last_page {
            events.push(OutputEvent::End { minion, complete: page.end.is_some() });
        }
        events
    }

    /// Advances to `offset`, and returns the event for the gap if there is one.
    fn skip_to(&mut self, offset: u64) -> Option<OutputEvent> {
        let bytes = offset.checked_sub(self.offset).filter(|bytes| *bytes > 0)?;
        let start = std::mem::replace(&mut self.offset, offset);
        Some(OutputEvent::Dropped { minion: self.minion.clone(), offset: start, bytes })
    }
}

/// The result of one request for a page.
struct FinishedRead {
    ordinal: Ordinal,
    /// Whether the job had ended on the minion before the request was sent.
    had_ended: bool,
    /// The monotonic time at which the request was sent.
    sent_at: Duration,
    /// The page, or `None` if the minion could not be reached.
    page: Option<OutputPage>,
}

/// The state of one client's stream.
struct OutputStream {
    api: Arc<Api>,
    jid: JobId,
    /// The minions whose output has not ended.
    minions: BTreeMap<Ordinal, MinionReader>,
    /// The started minions without a request in flight, by the monotonic time of their next one.
    due: BTreeSet<(Duration, Ordinal)>,
    reads: FuturesUnordered<BoxFuture<'static, FinishedRead>>,
    /// The events that wait for the client.
    events: VecDeque<OutputEvent>,
    /// The monotonic time at which the job's progress is read again.
    next_refresh: Duration,
    is_done: bool,
}

impl OutputStream {
    fn new(api: Arc<Api>, jid: JobId, minions: BTreeMap<Ordinal, MinionReader>) -> Self {
        api.output.streams.fetch_add(1, Ordering::Relaxed);
        Self {
            api,
            jid,
            minions,
            due: BTreeSet::new(),
            reads: FuturesUnordered::new(),
            events: VecDeque::new(),
            next_refresh: Duration::ZERO,
            is_done: false,
        }
    }

    /// Waits for the next event. Returns `None` after `Done`, or if the job cannot be read.
    async fn next_event(&mut self) -> Option<OutputEvent> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }

            let now = self.api.io.clock.monotonic();
            if now >= self.next_refresh {
                self.refresh(now)?;
            }
            if self.minions.is_empty() {
                return (!std::mem::replace(&mut self.is_done, true)).then_some(OutputEvent::Done);
            }

            let wake_at = self.start_reads(now).unwrap_or(Duration::MAX).min(self.next_refresh);
            tokio::select! {
                biased;
                Some(read) = self.reads.next() => self.handle_read(read),
                () = tokio::time::sleep(wake_at.saturating_sub(now)) => {}
            }
        }
    }

    /// Reads which minions have started and ended the job. Returns `None` if the job is gone.
    fn refresh(&mut self, now: Duration) -> Option<()> {
        let progress = self.api.consensus.tables().progress(&self.jid).ok();
        let progress = progress.filter(|progress| !progress.is_empty())?;
        self.next_refresh = now + IDLE_PAUSE + REFRESH_PER_MINION * self.load(progress.len());

        // A minion whose key was deleted has no progress, and no more output.
        let is_listed = |ordinal: &Ordinal| {
            progress.binary_search_by_key(ordinal, |(listed, _, _)| *listed).is_ok()
        };
        self.minions.retain(|ordinal, _| is_listed(ordinal));

        for (ordinal, _, progress) in progress {
            let Some(reader) = self.minions.get_mut(&ordinal) else { continue };
            match progress {
                Progress::Waiting | Progress::Held => continue,
                Progress::Accepted => {}
                Progress::Returned
                | Progress::Failed
                | Progress::Interrupted
                | Progress::LeftOut => {
                    reader.has_ended = true;
                }
                Progress::Expired
                | Progress::Unreachable
                | Progress::Cancelled
                | Progress::GivenUp
                | Progress::Skipped
                | Progress::Killed
                | Progress::Superseded => {
                    reader.has_ended = true;
                    if !reader.has_started {
                        self.minions.remove(&ordinal);
                        continue;
                    }
                }
            }

            if !std::mem::replace(&mut reader.has_started, true) {
                self.due.insert((now, ordinal));
            }
        }
        Some(())
    }

    /// Returns the factor of a pause that grows with the number of `minions`, and with the number
    /// of this master's streams.
    fn load(&self, minions: usize) -> u32 {
        let shares = self.api.output.streams.load(Ordering::Relaxed).div_ceil(FULL_SPEED_STREAMS);
        cast::saturating::<u32>(minions).saturating_mul(cast::saturating::<u32>(shares))
    }

    /// Sends the requests that are due. Returns the time of the next one, or `None` if there is
    /// none or if it has to wait for a response.
    fn start_reads(&mut self, now: Duration) -> Option<Duration> {
        while self.reads.len() < READS_MAX {
            let (due, ordinal) = *self.due.first()?;
            if due > now {
                return Some(due);
            }
            self.due.pop_first();

            let Some(reader) = self.minions.get(&ordinal) else { continue };
            let request = OutputRequest { jid: self.jid, offset: reader.offset };
            let had_ended = reader.has_ended;
            let page = read_page(Arc::clone(&self.api), reader.minion.clone(), ordinal, request);
            let read =
                page.map(move |page| FinishedRead { ordinal, had_ended, sent_at: now, page });
            self.reads.push(read.boxed());
        }
        None
    }

    /// Queues the events for a finished request, and schedules the minion's next one.
    fn handle_read(&mut self, read: FinishedRead) {
        let now = self.api.io.clock.monotonic();
        let ordinal = read.ordinal;
        let Some(reader) = self.minions.get_mut(&ordinal) else { return };

        let events = reader.handle_read(read, now);
        if matches!(events.last(), Some(OutputEvent::End { .. })) {
            self.minions.remove(&ordinal);
        } else {
            let pause = if events.is_empty() { IDLE_PAUSE } else { BUSY_PAUSE };
            let load = self.load(self.due.len() + self.reads.len() + 1);
            self.due.insert((now + pause + PAUSE_PER_MINION * load, ordinal));
        }

        for event in events {
            if let OutputEvent::Dropped { bytes, .. } = &event {
                self.api.output.dropped_bytes.fetch_add(*bytes, Ordering::Relaxed);
            }
            self.events.push_back(event);
        }
    }
}

impl Drop for OutputStream {
    fn drop(&mut self) {
        self.api.output.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Requests a page from a minion, through the master that it is attached to. Returns `None` if the
/// minion cannot be reached now.
async fn read_page(
    api: Arc<Api>,
    minion: MinionId,
    ordinal: Ordinal,
    request: OutputRequest,
) -> Option<OutputPage> {
    let master = api.presence.where_is(&minion).master?;
    if master == api.consensus.id() {
        return api.sessions.read_output(ordinal, request).await;
    }

    // Requests to a frozen master would take the places of those to the other masters.
    if !api.presence.is_responsive(master) {
        return None;
    }
    let forwarded = Request::ReadOutput { minion: ordinal, request };
    let timeout = READ_TIMEOUT + MESH_MARGIN;
    let response = api.consensus.mesh().call(master, Channel::Output, &forwarded, timeout).await;
    let Ok(MeshResponse::Output(page)) = response else { return None };
    page.filter(|page| page.is_valid_from(request.offset))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::live::{OutputChunk, OutputSource};

    fn minion() -> MinionId {
        MinionId::new("web-1").expect("an id")
    }

    fn read(had_ended: bool, page: Option<OutputPage>) -> FinishedRead {
        FinishedRead { ordinal: Ordinal(1), had_ended, sent_at: Duration::ZERO, page }
    }

    #[test]
    fn gaps_are_reported_and_the_output_ends_only_with_the_job() {
        let mut reader = MinionReader::new(minion());
        let chunk = OutputChunk { offset: 10, source: OutputSource::Stdout, text: "a\n".into() };
        let page = OutputPage { chunks: vec![chunk.clone()], end: Some(15) };
        assert_eq!(
            reader.handle_read(read(false, Some(page)), Duration::ZERO),
            [
                OutputEvent::Dropped { minion: minion(), offset: 0, bytes: 10 },
                OutputEvent::Output { minion: minion(), chunk },
                OutputEvent::Dropped { minion: minion(), offset: 12, bytes: 3 },
            ]
        );

        let last = OutputPage { chunks: Vec::new(), end: Some(15) };
        assert_eq!(
            reader.handle_read(read(true, Some(last)), Duration::ZERO),
            [OutputEvent::End { minion: minion(), complete: true }]
        );
    }

    #[test]
    fn a_minion_that_has_returned_cannot_send_pages_for_ever() {
        for (read_time, expected_pages) in [(Duration::ZERO, 200), (Duration::from_secs(9), 4)] {
            let mut reader = MinionReader::new(minion());
            let accepts_page = |offset: &u64| {
                let source = OutputSource::Stdout;
                let chunk = OutputChunk { offset: *offset, source, text: "a".into() };
                let page = OutputPage { chunks: vec![chunk], end: None };
                reader.handle_read(read(true, Some(page)), read_time)
                    != [OutputEvent::End { minion: minion(), complete: false }]
            };
            assert_eq!((0..1000).take_while(accepts_page).count(), expected_pages);
        }
    }

    #[test]
    fn an_unreachable_minion_is_given_up_only_after_it_has_returned() {
        let mut reader = MinionReader::new(minion());
        let hour = Duration::from_secs(3600);
        assert!(reader.handle_read(read(false, None), Duration::ZERO).is_empty());
        assert!(reader.handle_read(read(false, None), hour).is_empty());
        assert!(reader.handle_read(read(true, None), hour).is_empty());
        assert_eq!(
            reader.handle_read(read(true, None), hour + UNREACHABLE_MAX),
            [OutputEvent::End { minion: minion(), complete: false }]
        );
    }
}
