//! A decoder for server-sent events.
//!
//! The format is defined in section 9.2.6 of the HTML standard. Each line is `field: value`, and an
//! empty line ends an event. Lines that begin with a colon are keepalives. Only the fields `data`
//! and `id` are used, because the API puts the type of an event inside its data.

/// The maximum size of one event, in bytes. It must hold the largest job return as JSON.
pub const EVENT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One server-sent event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Event {
    /// The event's `data` lines, joined by newlines.
    pub data: String,
    /// The event's id, if the server sent one.
    pub id: Option<String>,
}

/// The reason why an event stream cannot be read any further.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EventsError {
    /// The stream ended, broke or fell silent. The caller may resume it on another server.
    #[error("the event stream from the master was interrupted: {0}")]
    Broken(String),
    /// An event is larger than [`EVENT_BYTES_MAX`].
    #[error(
        "an event from the master exceeds the limit of {EVENT_BYTES_MAX} bytes, so the event \
         stream cannot be read any further"
    )]
    Large,
}

/// An incremental parser for server-sent events. It buffers at most one unfinished event.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The bytes of the unfinished line.
    buffer: Vec<u8>,
    /// The fields of the unfinished event.
    event: Event,
    /// Whether the unfinished event has had a `data` line, which may have been empty.
    has_data: bool,
    /// The id of the first message that had an id but no data.
    start_id: Option<String>,
}

impl Decoder {
    /// Feeds `bytes` to the decoder and returns the events that they complete.
    ///
    /// Fails with `Large` if the unfinished event exceeds [`EVENT_BYTES_MAX`].
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Event>, EventsError> {
        let mut events = Vec::new();
        let mut searched = self.buffer.len();
        self.buffer.extend_from_slice(bytes);

        let mut start = 0;
        while let Some(length) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
            let end = searched + length;
            let line = String::from_utf8_lossy(&self.buffer[start..end]).into_owned();
            events.extend(self.process_line(line.strip_suffix('\r').unwrap_or(&line)));
            start = end + 1;
            searched = start;
        }

        self.buffer.drain(..start);
        if self.buffer.len() + self.event.data.len() > EVENT_BYTES_MAX {
            Err(EventsError::Large)
        } else {
            Ok(events)
        }
    }

    /// Returns the id of the first message that had an id but no data, if there was one.
    pub fn start_id(&self) -> Option<&str> {
        self.start_id.as_deref()
    }

    /// Processes one line. Returns the finished event if the line is empty and the event has data.
    fn process_line(&mut self, line: &str) -> Option<Event> {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if std::mem::take(&mut self.has_data) {
                return Some(event);
            }
            self.start_id = self.start_id.take().or(event.id);
            return None;
        }

        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "data" => {
                if self.has_data {
                    self.event.data.push('\n');
                }
                self.event.data.push_str(value);
                self.has_data = true;
            }
            "id" => self.event.id = Some(value.to_owned()),
            _ => {}
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(data: &str, id: Option<&str>) -> Event {
        Event { data: data.into(), id: id.map(str::to_owned) }
    }

    #[test]
    fn events_are_the_same_however_the_bytes_are_cut() {
        let text = ": hello\n\n\
                    event: return\n\
                    data: {\"a\":1}\n\
                    id: 7\n\n\
                    data: two\r\n\
                    data:  lines\r\n\
                    \r\n\
                    data\n\n\
                    id: 8\n\n\
                    retry: 5\n\n";

        let expect =
            vec![event("{\"a\":1}", Some("7")), event("two\n lines", None), event("", None)];
        for size in 1..=text.len() {
            let mut decoder = Decoder::default();
            let mut events = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                events.extend(decoder.push(chunk).expect("small"));
            }
            assert_eq!(events, expect, "cut every {size} bytes");
            assert_eq!(decoder.start_id.as_deref(), Some("8"));
        }
    }

    #[test]
    fn an_endless_event_is_refused() {
        let mut decoder = Decoder::default();
        let piece = vec![b'x'; 1024 * 1024];
        let pieces =
            (0..=EVENT_BYTES_MAX / piece.len()).map(|_| decoder.push(&piece)).collect::<Vec<_>>();
        assert_eq!(pieces.last(), Some(&Err(EventsError::Large)));
        assert!(pieces[..10].iter().all(Result::is_ok));
    }
}
