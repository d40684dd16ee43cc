//! Prints the live output of a job, for `saltern run --follow` and `saltern job follow`.
//!
//! If the stream breaks, the printer opens a new one on the next master. That stream begins with
//! the oldest output that the minions still have, so the printer skips what it has already shown.

use super::{CliError, Session, lookup};
use crate::output::{Format, Screen, ndjson, style};
use crate::termination::termination_signal;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::endpoints::StreamJobOutput;
use saltern_api_types::live::OutputEvent;
use saltern_client::Client;
use saltern_client::sse::EventStream;
use saltern_wire::live::OutputSource;
use saltern_wire::text::plural;
use saltern_wire::{JobId, MinionId};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a broken stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The number of consecutive failures to open a stream after which the printer gives up. They take
/// at least a minute.
const FAILURES_MAX: u32 = 240;

/// The time without an event after which `saltern run` stops waiting for the rest of the output of
/// a finished job. It is longer than a master tries to reach a minion.
const DRAIN_SILENCE_MAX: Duration = Duration::from_secs(20);

/// Runs `saltern job follow`: prints the live output of job `jid` to stdout until the job has
/// ended. Returns the exit code, which does not depend on the job's result.
///
/// Fails if the job does not exist or records no output, or if the format cannot be streamed.
pub(super) async fn run(jid: JobId, session: &mut Session) -> Result<u8, CliError> {
    let format = session.screen.format();
    if !matches!(format, Format::Text | Format::Ndjson) {
        return Err(CliError::Usage(
            "live output is printed line by line; use --output ndjson, or remove --output".into(),
        ));
    }

    // Fail at once if no master responds.
    lookup::fetch_job_outline(jid, session).await?;

    let screen = &mut session.screen;
    let print = |event: &OutputEvent| match format {
        Format::Ndjson => screen.write_data(&ndjson::line(&json!(event))),
        Format::Text | Format::Json | Format::Yaml | Format::Table => {
            screen.write_data(&lines(event))
        }
    };
    let has_news = AtomicBool::new(false);
    tokio::select! {
        result = stream(jid, session.client.clone(), &has_news, print) => result.map(|()| 0),
        code = termination_signal() => Ok(code),
    }
}

/// Prints the live output of job `jid` to the stderr of `screen` while `wait` waits for the job's
/// returns. If `is_finished` holds for the result of `wait`, also prints the rest of the output.
///
/// Returns the result of `wait`. A failure to follow the output is only a warning.
pub(super) async fn print_during<T>(
    jid: JobId,
    client: Client,
    mut screen: Screen,
    wait: impl Future<Output = T>,
    is_finished: impl FnOnce(&T) -> bool,
) -> T {
    let has_news = AtomicBool::new(false);
    let print_all = async {
        let print = |event: &OutputEvent| screen.note(lines(event).trim_end_matches('\n'));
        if let Err(error) = stream(jid, client, &has_news, print).await {
            // If stderr is broken, the command's next message reports that.
            let _ = screen.warn(&format!("cannot show the live output: {error}"));
        }
    };

    let mut print_all = Box::pin(print_all);
    let mut wait = Box::pin(wait);
    let result = tokio::select! {
        result = &mut wait => result,
        () = &mut print_all => return wait.await,
    };
    if !is_finished(&result) {
        return result;
    }

    // Ctrl-C skips the rest of the output, and goes on to the returns.
    let mut interrupt = termination_signal();
    loop {
        tokio::select! {
            () = &mut print_all => return result,
            _ = &mut interrupt => break,
            () = sleep(DRAIN_SILENCE_MAX) => {}
        }
        if !has_news.swap(false, Ordering::Relaxed) {
            break;
        }
    }

    drop(print_all);
    let _ = screen.warn("the rest of the live output is not shown");
    result
}

/// Passes each new event of the job's live output to `print`, until the output has ended on all
/// minions. Sets `has_news` after every event.
///
/// Fails if `print` fails, if a master refuses the stream, or if no master responds for long.
async fn stream(
    jid: JobId,
    mut client: Client,
    has_news: &AtomicBool,
    mut print: impl FnMut(&OutputEvent) -> std::io::Result<()>,
) -> Result<(), CliError> {
    let mut shown = Shown::default();
    loop {
        let mut events = open(jid, &mut client).await?;
        while let Ok(event) = events.next().await {
            // A newer master may send other kinds of events.
            let Ok(event) = event.decode() else { continue };
            if event == OutputEvent::Done {
                return Ok(());
            }
            if let Some(event) = shown.new_part(event) {
                print(&event)?;
            }
            has_news.store(true, Ordering::Relaxed);
        }

        client.skip_current_server();
        sleep(RECONNECT_PAUSE).await;
    }
}

/// Opens the stream of the job's live output on any master, and retries while none responds.
async fn open(jid: JobId, client: &mut Client) -> Result<EventStream<OutputEvent>, CliError> {
    let mut failures = 0;
    loop {
        let error = match client.events(StreamJobOutput { jid }, None).await {
            Ok(events) => return Ok(events),
            Err(error) => CliError::from(error),
        };

        failures += 1;
        let is_refused = matches!(
            error.api_error_code(),
            Some(
                ApiErrorCode::Denied
                    | ApiErrorCode::Forbidden
                    | ApiErrorCode::Invalid
                    | ApiErrorCode::NotFound
            )
        );
        if is_refused || failures >= FAILURES_MAX {
            return Err(error);
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

/// The record of how much of each minion's output has been printed.
#[derive(Default)]
struct Shown {
    offsets: BTreeMap<MinionId, u64>,
    ended: BTreeSet<MinionId>,
}

impl Shown {
    /// Returns the part of `event` that has to be printed, or `None` if there is none.
    fn new_part(&mut self, event: OutputEvent) -> Option<OutputEvent> {
        match event {
            OutputEvent::Output { minion, chunk } => {
                self.advance(&minion, chunk.end())?;
                Some(OutputEvent::Output { minion, chunk })
            }
            OutputEvent::Dropped { minion, offset, bytes } => {
                let end = offset.saturating_add(bytes);
                let offset = self.advance(&minion, end)?.max(offset);
                Some(OutputEvent::Dropped { minion, offset, bytes: end - offset })
            }
            OutputEvent::End { minion, complete } => {
                let is_new = self.ended.insert(minion.clone());
                (is_new && !complete).then_some(OutputEvent::End { minion, complete })
            }
            OutputEvent::Done => None,
        }
    }

    /// Records that the output of `minion` is shown up to `end`, and returns the previous offset.
    /// Returns `None` if that much was already shown.
    fn advance(&mut self, minion: &MinionId, end: u64) -> Option<u64> {
        let offset = self.offsets.entry(minion.clone()).or_default();
        (end > *offset).then(|| std::mem::replace(offset, end))
    }
}

/// Formats `event` as lines that each begin with the minion's id. The character after the id shows
/// the source, so that a command cannot imitate another source or a notice.
fn lines(event: &OutputEvent) -> String {
    let line = |minion: &MinionId, marker: char, text: &str| {
        let minion = style::paint(style::KEY, minion.as_str());
        format!("{minion} {marker} {}\n", style::sanitize(text))
    };

    match event {
        OutputEvent::Output { minion, chunk } => {
            let marker = match chunk.source {
                OutputSource::Stdout => '|',
                OutputSource::Stderr => '!',
                OutputSource::State => '*',
            };
            // A progress bar separates its updates with carriage returns.
            let texts = chunk.text.lines().flat_map(|text| text.trim_matches('\r').split('\r'));
            texts.map(|text| line(minion, marker, text)).collect()
        }
        OutputEvent::Dropped { minion, bytes, .. } => {
            let bytes = plural(*bytes, "byte");
            line(minion, '~', &format!("{bytes} of output dropped"))
        }
        OutputEvent::End { minion, complete: false } => {
            line(minion, '~', "the rest of the output is not available")
        }
        OutputEvent::End { .. } | OutputEvent::Done => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::live::OutputChunk;

    fn minion() -> MinionId {
        MinionId::new("web-1").expect("an id")
    }

    fn output(offset: u64, text: &str) -> OutputEvent {
        let chunk = OutputChunk { offset, source: OutputSource::Stdout, text: text.into() };
        OutputEvent::Output { minion: minion(), chunk }
    }

    fn printed(events: impl IntoIterator<Item = OutputEvent>) -> String {
        let mut shown = Shown::default();
        let new_parts = events.into_iter().filter_map(|event| shown.new_part(event));
        style::strip_colors(&new_parts.map(|event| lines(&event)).collect::<String>())
    }

    #[test]
    fn a_second_stream_repeats_nothing_and_shows_its_gap() {
        let first_stream = [output(0, "a\n"), output(2, "b\n")];
        let second_stream = [
            output(0, "a\n"),
            OutputEvent::Dropped { minion: minion(), offset: 2, bytes: 8 },
            output(10, "f\n"),
            OutputEvent::End { minion: minion(), complete: false },
        ];
        assert_eq!(
            printed(first_stream.into_iter().chain(second_stream)),
            "web-1 | a\nweb-1 | b\nweb-1 ~ 6 bytes of output dropped\nweb-1 | f\n\
             web-1 ~ the rest of the output is not available\n"
        );
    }

    #[test]
    fn output_cannot_control_the_terminal_or_hide_its_minion() {
        assert_eq!(
            printed([output(0, "\u{1b}[2Jx\rdb-1 | y\r\n")]),
            "web-1 | ?[2Jx\nweb-1 | db-1 | y\n"
        );
    }
}
