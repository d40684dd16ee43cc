//! The event outbox: the file with the events that the masters have not committed yet.
//!
//! The cluster skips an event unless its number is above that of the minion's previous event. So
//! the minion can send an event any number of times, as long as it always has the same number
//! (ADR 74).
//!
//! **Invariants.** An event is on disk before its sender is told so, and its number is on disk
//! before the event is sent. Events are numbered only after the current master has named the
//! cluster's highest number, so a minion whose disk was replaced by an older copy is still heard.
//! An event leaves the outbox only when it is committed. A full outbox refuses new events.
//!
//! Beacons are the exception, because they cannot wait and a newer report is worth more. Their
//! events may fill half of the outbox. Beyond that the oldest are dropped, and one event counts
//! them. A beacon's event gets its number only when it is about to be sent. Until then it may be
//! dropped, and other events go ahead of it (ADR 80). Beacons take turns and have equal shares, so
//! one that floods the outbox neither delays nor displaces the events of the others.
//!
//! Committed events stay in the file until it is rewritten. After a restart, the master's first
//! response removes them again.

use crate::outbox::OutboxError;
use crate::record_file;
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::codec::{Encoded, decode, encode};
use saltern_wire::fault_point;
use saltern_wire::io::{Clock, Disk};
use saltern_wire::limits::EVENT_BYTES_MAX;
use saltern_wire::minion_event::{CALL_BYTES_MAX, CALL_EVENTS_MAX, MinionEvent, NumberedEvent};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The maximum total size of the waiting events, in bytes. They are also held in memory.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The maximum total size of the waiting events of beacons, in bytes.
const BEACON_BYTES_MAX: usize = WAITING_BYTES_MAX / 2;

/// The additional size of the beacon events that are dropped when there are too many, in bytes.
/// Dropping rewrites the file, which must not happen for every new event.
const BEACON_BYTES_SLACK: usize = BEACON_BYTES_MAX / 8;

/// The size of the committed events up to which a file that still has waiting events is not
/// rewritten, in bytes.
const COMMITTED_BYTES_KEPT: usize = 1 << 20;

/// The maximum size of the file, in bytes. It has space for the waiting events and as many
/// committed ones. With its headers and its number, a tiny event takes about twice its own size.
const FILE_BYTES_MAX: u64 = 5 * WAITING_BYTES_MAX as u64;

/// The maximum size of a record's body, in bytes. An event's limit applies to its JSON, and a short
/// decimal number takes more space in the file.
const RECORD_BYTES_MAX: usize = 4 * EVENT_BYTES_MAX;

/// The body of one record in the file.
#[derive(Serialize, Deserialize)]
enum Record {
    /// A new event.
    Event {
        /// The identifier of the event within the file.
        id: u64,
        /// The time at which the event was queued, on this host's wall clock.
        queued_unix_us: u64,
        event: Box<MinionEvent>,
    },
    /// The number of the event `id`.
    Number { id: u64, number: u64 },
}

impl Encoded for Record {
    const KIND: u8 = 147;
}

/// An event that the masters have not committed yet.
struct WaitingEvent {
    id: u64,
    number: Option<u64>,
    origin: Origin,
    /// The name of the beacon that has sent the event, if one has.
    beacon: Option<Box<str>>,
    /// The event's encoded [`Record::Event`], which takes far less memory than the decoded data.
    body: Vec<u8>,
    /// The monotonic time at which this process queued or loaded the event.
    since: Duration,
    /// The event's age at that time.
    earlier_age: Duration,
}

/// The sender of an event, which decides whether the event may be dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A function or the agent.
    Function,
    Beacon,
    /// The outbox itself, which has dropped this number of beacon events.
    Dropped(u64),
}

/// The reason why the outbox did not take an event.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    /// The outbox is full. Contains the number of waiting events.
    #[error(
        "the event was not sent, because the minion's event outbox is full with {0} events; check \
         that the minion is connected, and that `saltern doctor` does not report it for sending \
         too many events"
    )]
    Full(usize),
    /// The file could not be written.
    #[error("cannot save the event in the minion's data directory: {0}; check the disk")]
    Write(#[from] io::Error),
}

/// The events that wait for the masters. Those that have a number come first, and those of beacons
/// last. The events of each beacon, and those of all other senders, have the oldest first.
pub struct EventOutbox {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    path: PathBuf,
    waiting: VecDeque<WaitingEvent>,
    waiting_bytes: usize,
    /// The part of `waiting_bytes` that belongs to beacons.
    beacon_bytes: usize,
    /// Whether the beacon events without a number are in the order in which beacons take turns.
    are_beacons_interleaved: bool,
    /// The size of the committed events that are still in the file.
    committed_bytes: usize,
    next_id: u64,
    /// The highest number of a committed event, once the current master has named it.
    committed_number: Option<u64>,
    /// Whether the file may differ from `waiting`, so that the next write must replace it.
    needs_rewrite: bool,
}

impl EventOutbox {
    /// Opens the outbox at `path`, which need not exist. Damaged events are logged and left out.
    ///
    /// Fails if the file cannot be read.
    pub fn open(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        path: PathBuf,
    ) -> Result<Self, OutboxError> {
        let bytes = disk
            .read(&path, FILE_BYTES_MAX)
            .map_err(|source| OutboxError { path: path.clone(), source })?;

        // The monotonic clock does not survive a reboot, so the wall clock gives the ages.
        let mut by_id: BTreeMap<u64, WaitingEvent> = BTreeMap::new();
        let load = |record: Record| match record {
            Record::Event { id, queued_unix_us, ref event } => {
                let age_us = clock.wall_unix_micros().saturating_sub(queued_unix_us);
                let event = WaitingEvent {
                    id,
                    number: None,
                    origin: Origin::of(event),
                    beacon: beacon_of(event),
                    body: encode(&record),
                    since: clock.monotonic(),
                    earlier_age: Duration::from_micros(age_us),
                };
                by_id.insert(id, event);
            }
            Record::Number { id, number } => {
                by_id.entry(id).and_modify(|event| event.number = Some(number));
            }
        };
        let scanned = record_file::scan(&bytes.unwrap_or_default(), RECORD_BYTES_MAX, load);
        if scanned.damaged {
            tracing::error!(
                path = %path.display(),
                "the event outbox is corrupt, so some events may be lost or sent twice; check the \
                 disk"
            );
        }

        // An event whose number was damaged gets a new one, so it must go behind the others.
        let next_id = by_id.last_key_value().map_or(0, |(id, _)| id.saturating_add(1));
        let mut waiting: Vec<WaitingEvent> = by_id.into_values().collect();
        waiting.sort_by_key(|event| (event.number.unwrap_or(u64::MAX), event.is_droppable()));

        Ok(Self {
            disk,
            clock,
            path,
            waiting_bytes: waiting.iter().map(|event| event.body.len()).sum(),
            beacon_bytes: waiting.iter().map(WaitingEvent::beacon_bytes).sum(),
            are_beacons_interleaved: false,
            waiting: waiting.into(),
            committed_bytes: 0,
            next_id,
            committed_number: None,
            needs_rewrite: !scanned.clean,
        })
    }

    /// Adds the valid `event` of a function, and returns when it is on disk.
    ///
    /// Fails if the outbox is full or cannot be written.
    pub fn push(&mut self, event: MinionEvent) -> Result<(), QueueError> {
        let mut event = self.prepare(MinionEvent { is_beacon: false, ..event });
        let bytes = event.body.len();
        if self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            return Err(QueueError::Full(self.waiting.len()));
        }

        // Writing the number together with the event saves a sync.
        let index = self.first_droppable();
        event.number = self.next_number(index);
        let mut records = Vec::new();
        event.append_to(&mut records);
        self.waiting.insert(index, event);

        if let Err(error) = self.write(&records) {
            self.waiting.remove(index);
            return Err(error.into());
        }
        fault_point!("event.save.after");
        self.waiting_bytes += bytes;
        Ok(())
    }

    /// Adds an event of the agent itself, even if the outbox is full or the disk is not writable
    /// now. The event is written before it is sent.
    pub fn push_own(&mut self, event: MinionEvent) {
        let event = self.prepare(event);
        self.waiting_bytes += event.body.len();
        self.waiting.insert(self.first_droppable(), event);
        self.needs_rewrite = true;
    }

    /// Adds valid events of the beacons of `minion`, and returns when they are on disk. If beacons
    /// then exceed their share of the outbox, their oldest events are dropped.
    ///
    /// Fails if the file cannot be written. The events stay in memory, and are sent once it can.
    pub fn push_beacon_events(
        &mut self,
        minion: &MinionId,
        events: Vec<MinionEvent>,
    ) -> Result<(), QueueError> {
        let mut records = Vec::new();
        for event in events {
            let event = WaitingEvent { origin: Origin::Beacon, ..self.prepare(event) };
            event.append_to(&mut records);
            self.waiting_bytes += event.body.len();
            self.beacon_bytes += event.body.len();
            self.waiting.push_back(event);
        }
        self.are_beacons_interleaved = false;

        // Beacons keep a small share even if other events have filled the outbox.
        let unused = WAITING_BYTES_MAX.saturating_sub(self.waiting_bytes - self.beacon_bytes);
        let share = unused.clamp(2 * BEACON_BYTES_SLACK, BEACON_BYTES_MAX);
        let excess = self.beacon_bytes.saturating_sub(share);
        if excess > 0 {
            self.drop_beacon_events(minion, excess + BEACON_BYTES_SLACK);
        }
        Ok(self.write(&records)?)
    }

    /// Returns the events for the next call to the master, or `None` if no event is waiting. The
    /// list is empty if the master must first name the cluster's highest number.
    ///
    /// Fails if the events' numbers cannot be written.
    pub fn next_call(&mut self) -> io::Result<Option<Vec<NumberedEvent>>> {
        if self.waiting.is_empty() {
            return Ok(None);
        }

        let mut events = Vec::new();
        let mut bytes = 0;
        let mut records = Vec::new();
        for index in 0..self.waiting.len().min(CALL_EVENTS_MAX) {
            let Some(number) = self.waiting[index].number.or_else(|| self.next_number(index))
            else {
                break;
            };
            if self.waiting[index].is_droppable() && !self.are_beacons_interleaved {
                self.interleave_beacons();
            }

            let waiting = &mut self.waiting[index];
            let Ok(Record::Event { event, .. }) = decode::<Record>(&waiting.body) else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            bytes += event.bytes();
            if bytes > CALL_BYTES_MAX && !events.is_empty() {
                break;
            }

            if waiting.number.replace(number).is_none() {
                waiting.append_number_to(&mut records);
            }
            let age = waiting.earlier_age + self.clock.monotonic().saturating_sub(waiting.since);
            events.push(NumberedEvent { number, age_ms: cast::millis(age), event: *event });
        }

        if !events.is_empty() && (self.needs_rewrite || !records.is_empty()) {
            self.write(&records)?;
        }
        Ok(Some(events))
    }

    /// Records that the highest number among the committed events is `number`, and removes the
    /// events up to that number.
    pub fn handle_committed(&mut self, number: u64) {
        self.committed_number = Some(number);
        self.remove_through(number);
    }

    /// Forgets the number that the master has named, because its session has ended.
    pub fn handle_session_over(&mut self) {
        self.committed_number = None;
    }

    /// Removes the events up to `number`, and shortens the file if that is worthwhile.
    pub fn remove_through(&mut self, number: u64) {
        let is_done = |event: &mut WaitingEvent| event.number.is_some_and(|own| own <= number);
        while let Some(event) = self.waiting.pop_front_if(is_done) {
            fault_point!("event.remove.before");
            self.waiting_bytes -= event.body.len();
            self.beacon_bytes -= event.beacon_bytes();
            self.committed_bytes += event.body.len();
        }

        let bytes_kept =
            if self.waiting.is_empty() { 0 } else { self.waiting_bytes.max(COMMITTED_BYTES_KEPT) };
        if self.committed_bytes > bytes_kept
            && let Err(error) = self.rewrite()
        {
            tracing::warn!(
                %error,
                "cannot remove delivered events from the event outbox, but none is lost or \
                 repeated; check that the data directory is writable"
            );
        }
    }

    /// Returns the number of waiting events.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether no event is waiting.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the index from which all events are beacon events without a number.
    fn first_droppable(&self) -> usize {
        self.waiting.partition_point(|event| !event.is_droppable())
    }

    /// Sorts the beacon events that have no number so that the beacons take turns: first the oldest
    /// event of each beacon, then the second oldest of each, and so on.
    fn interleave_beacons(&mut self) {
        let first = self.first_droppable();
        let mut counts: BTreeMap<Option<Box<str>>, usize> = BTreeMap::new();
        let mut by_turn = Vec::new();
        for event in self.waiting.drain(first..) {
            let count = counts.entry(event.beacon.clone()).or_default();
            *count += 1;
            by_turn.push((*count, event));
        }

        by_turn.sort_by_key(|(turn, _)| *turn);
        self.waiting.extend(by_turn.into_iter().map(|(_, event)| event));
        self.are_beacons_interleaved = true;
    }

    /// Drops the oldest beacon events that have no number, until `bytes` are free or none is left.
    /// A beacon loses events only while it has more than an equal share of those that are kept.
    /// Queues one event that counts them. The next write makes both changes at once.
    fn drop_beacon_events(&mut self, minion: &MinionId, bytes: usize) {
        let mut sizes: BTreeMap<Option<Box<str>>, usize> = BTreeMap::new();
        for event in self.waiting.iter().filter(|event| event.is_droppable()) {
            *sizes.entry(event.beacon.clone()).or_default() += event.body.len();
        }
        let share = sizes.values().sum::<usize>().saturating_sub(bytes) / sizes.len().max(1);

        let mut count = 0;
        let mut freed = 0;
        self.waiting.retain(|event| match event.origin {
            Origin::Beacon if event.number.is_none() && freed < bytes => {
                let Some(size) = sizes.get_mut(&event.beacon).filter(|size| **size > share) else {
                    return true;
                };
                *size -= event.body.len();
                count += 1;
                freed += event.body.len();
                self.waiting_bytes -= event.body.len();
                self.beacon_bytes -= event.body.len();
                false
            }
            // An earlier count that has never been sent becomes part of the new one.
            Origin::Dropped(earlier) if event.number.is_none() => {
                count += earlier;
                self.waiting_bytes -= event.body.len();
                false
            }
            Origin::Function | Origin::Beacon | Origin::Dropped(_) => true,
        });

        tracing::warn!(
            dropped = count,
            "dropping the oldest beacon events, because too many are waiting; check that the \
             minion is connected, and raise the interval of beacons that report often"
        );
        self.push_own(MinionEvent::of_dropped_beacon_events(minion, count));
    }

    /// Encodes `event` under a new id.
    fn prepare(&mut self, event: MinionEvent) -> WaitingEvent {
        let id = self.next_id;
        self.next_id = id.saturating_add(1);

        let queued_unix_us = self.clock.wall_unix_micros();
        WaitingEvent {
            id,
            number: None,
            origin: Origin::of(&event),
            beacon: beacon_of(&event),
            body: encode(&Record::Event { id, queued_unix_us, event: Box::new(event) }),
            since: self.clock.monotonic(),
            earlier_age: Duration::ZERO,
        }
    }

    /// Returns the number for an event at `index` of the queue. Returns `None` if the master has
    /// not named a number yet, or if the previous event has none.
    fn next_number(&self, index: usize) -> Option<u64> {
        let previous = match index.checked_sub(1) {
            Some(previous) => self.waiting.get(previous)?.number?,
            None => 0,
        };
        Some(previous.max(self.committed_number?).saturating_add(1))
    }

    /// Appends `records`, whose changes must already be in `waiting`. Rewrites the whole file
    /// instead if its contents are not known.
    fn write(&mut self, records: &[u8]) -> io::Result<()> {
        if self.needs_rewrite {
            return self.rewrite();
        }

        self.needs_rewrite = true;
        self.disk.append(&self.path, records)?;
        self.needs_rewrite = false;
        Ok(())
    }

    /// Replaces the file with one that has only the waiting events.
    fn rewrite(&mut self) -> io::Result<()> {
        let mut records = Vec::new();
        for event in &self.waiting {
            event.append_to(&mut records);
        }

        self.needs_rewrite = true;
        self.disk.replace(&self.path, &records)?;
        self.needs_rewrite = false;
        self.committed_bytes = 0;
        Ok(())
    }
}

impl Origin {
    fn of(event: &MinionEvent) -> Self {
        match event.dropped_beacon_events() {
            Some(count) => Self::Dropped(count),
            None if event.is_beacon => Self::Beacon,
            None => Self::Function,
        }
    }
}

impl WaitingEvent {
    /// Returns whether the event is a beacon's and has never been sent. An event with a number may
    /// already be committed, so it can neither be counted as dropped nor give its number away.
    fn is_droppable(&self) -> bool {
        self.origin == Origin::Beacon && self.number.is_none()
    }

    /// Returns the size that the event counts towards the share of beacons, in bytes.
    fn beacon_bytes(&self) -> usize {
        if self.origin == Origin::Beacon { self.body.len() } else { 0 }
    }

    /// Appends the records of the event and of its number to `out`.
    fn append_to(&self, out: &mut Vec<u8>) {
        record_file::append(out, &self.body);
        self.append_number_to(out);
    }

    /// Appends the record of the event's number to `out`, if the event has a number.
    fn append_number_to(&self, out: &mut Vec<u8>) {
        if let Some(number) = self.number {
            record_file::append(out, &encode(&Record::Number { id: self.id, number }));
        }
    }
}

/// Returns `NAME` for a beacon's event with the tag `salt/beacon/ID/NAME/…`.
fn beacon_of(event: &MinionEvent) -> Option<Box<str>> {
    event.tag.split('/').nth(3).filter(|_| event.is_beacon).map(Into::into)
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-event-outbox-record" => Record);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryDisk;
    use saltern_system::clock::SystemClock;
    use serde_json::json;
    use std::path::Path;

    const PATH: &str = "/events";

    fn open(disk: &Arc<MemoryDisk>) -> EventOutbox {
        EventOutbox::open(disk.clone(), Arc::new(SystemClock::new()), PATH.into()).expect("opens")
    }

    fn push(outbox: &mut EventOutbox, tag: &str) {
        outbox.push(MinionEvent::new(tag, json!({}))).expect("written");
    }

    /// Returns the events of the next call, each as its tag followed by its number.
    fn next_call(outbox: &mut EventOutbox) -> Vec<String> {
        let events = outbox.next_call().expect("written").expect("events are waiting");
        events.iter().map(|sent| format!("{}{}", sent.event.tag, sent.number)).collect()
    }

    fn contents(disk: &MemoryDisk) -> Vec<u8> {
        disk.read(Path::new(PATH), FILE_BYTES_MAX).expect("read").unwrap_or_default()
    }

    #[test]
    fn an_event_keeps_its_number_after_a_restart() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        push(&mut outbox, "a");
        assert!(next_call(&mut outbox).is_empty(), "the first call asks for the number");
        outbox.handle_committed(7);
        assert_eq!(next_call(&mut outbox), ["a8"]);
        push(&mut outbox, "b");

        let mut outbox = open(&disk);
        push(&mut outbox, "c");
        assert_eq!(next_call(&mut outbox), ["a8", "b9"]);
        outbox.handle_committed(9);
        assert_eq!(next_call(&mut outbox), ["c10"]);

        outbox.handle_committed(10);
        assert!(outbox.next_call().expect("nothing to write").is_none());
        assert!(contents(&disk).is_empty());
    }

    #[test]
    fn an_older_copy_of_the_file_neither_repeats_events_nor_hides_new_ones() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        outbox.handle_committed(0);
        push(&mut outbox, "a");

        // The cluster has since committed this event and 99 others.
        let mut restored = open(&disk);
        push(&mut restored, "b");
        assert_eq!(next_call(&mut restored), ["a1"]);
        restored.handle_committed(100);
        assert_eq!(next_call(&mut restored), ["b101"]);
    }

    #[test]
    fn a_new_session_asks_for_the_number_again() {
        let mut outbox = open(&Arc::new(MemoryDisk::default()));
        outbox.handle_committed(3);
        outbox.handle_session_over();

        outbox.push_own(MinionEvent::new("a", json!(1)));

        assert!(next_call(&mut outbox).is_empty());
    }

    #[test]
    fn no_torn_or_damaged_byte_loses_more_than_one_event() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        outbox.handle_committed(0);
        ["a", "b", "c"].into_iter().for_each(|tag| push(&mut outbox, tag));
        let intact = contents(&disk);

        for position in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[position] ^= 1;
            disk.replace(Path::new(PATH), &damaged).expect("written");
            let mut outbox = open(&disk);
            outbox.handle_committed(0);

            let events = outbox.next_call().expect("written").expect("events are waiting");
            assert!(events.len() >= 2, "{position}");
            assert!(events.is_sorted_by(|first, second| first.number < second.number));

            // An event that is appended to a torn file must be readable.
            disk.replace(Path::new(PATH), &intact[..position]).expect("written");
            let mut outbox = open(&disk);
            push(&mut outbox, "d");
            assert_eq!(open(&disk).len(), outbox.len(), "{position}");
        }
    }

    #[test]
    fn a_full_outbox_refuses_new_events_and_a_call_stays_within_its_limit() {
        let mut outbox = open(&Arc::new(MemoryDisk::default()));
        let large = MinionEvent::new("a", json!("x".repeat(60_000)));
        let error = (0..1000).find_map(|_| outbox.push(large.clone()).err()).expect("it fills up");
        let expected = "the event was not sent, because the minion's event outbox is full with";
        assert!(error.to_string().contains(expected), "{error}");

        outbox.handle_committed(0);
        assert_eq!(next_call(&mut outbox), ["a1", "a2"]);
        outbox.handle_committed(2);
        outbox.push(large).expect("there is space again");
    }

    /// Queues an event of 60 kB for each of `numbers`, with the tag `salt/beacon/m/b/NUMBER-`.
    fn push_beacon_events(outbox: &mut EventOutbox, numbers: std::ops::Range<u64>) {
        let minion = MinionId::new("m").expect("an id");
        let event = |number| {
            let data = json!({"tag": format!("{number}-"), "raw": "x".repeat(60_000)});
            MinionEvent::of_beacon(&minion, "b", data)
        };
        outbox.push_beacon_events(&minion, numbers.map(event).collect()).expect("written");
    }

    #[test]
    fn other_events_go_ahead_of_the_beacon_events_that_have_not_been_sent() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        outbox.handle_committed(0);
        push_beacon_events(&mut outbox, 0..3);
        assert_eq!(next_call(&mut outbox), ["salt/beacon/m/b/0-1", "salt/beacon/m/b/1-2"]);

        push(&mut outbox, "a");
        outbox.handle_session_over();
        push(&mut outbox, "b");

        for mut outbox in [open(&disk), outbox] {
            outbox.handle_committed(2);
            assert_eq!(next_call(&mut outbox), ["a3", "b4", "salt/beacon/m/b/2-5"]);
        }
    }

    #[test]
    fn the_oldest_beacon_events_are_dropped_and_one_event_counts_them() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        outbox.handle_committed(0);
        push_beacon_events(&mut outbox, 0..1);
        assert_eq!(next_call(&mut outbox), ["salt/beacon/m/b/0-1"]);

        push_beacon_events(&mut outbox, 1..150);
        let mut outbox = open(&disk);
        push_beacon_events(&mut outbox, 150..200);
        assert!(outbox.beacon_bytes <= BEACON_BYTES_MAX);
        push(&mut outbox, "a");

        let mut outbox = open(&disk);
        outbox.handle_committed(0);
        let mut sent = Vec::new();
        while let Some(events) = outbox.next_call().expect("written") {
            outbox.handle_committed(events.last().expect("an event").number);
            sent.extend(events.into_iter().map(|sent| sent.event));
        }

        let dropped = sent[1].dropped_beacon_events().expect("a count");
        let mut expected =
            ["salt/beacon/m/b/0-", "salt/beacon/m/_dropped", "a"].map(String::from).to_vec();
        expected.extend((dropped + 1..200).map(|number| format!("salt/beacon/m/b/{number}-")));
        assert_eq!(sent.into_iter().map(|event| event.tag).collect::<Vec<_>>(), expected);
        assert_eq!(outbox.beacon_bytes, 0);
    }

    #[test]
    fn a_flood_of_one_beacon_neither_displaces_nor_delays_the_events_of_another() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = open(&disk);
        let minion = MinionId::new("m").expect("an id");
        let quiet = |tag: &str| vec![MinionEvent::of_beacon(&minion, "q", json!({"tag": tag}))];
        outbox.push_beacon_events(&minion, quiet("old-")).expect("written");
        push_beacon_events(&mut outbox, 0..200);
        outbox.push_beacon_events(&minion, quiet("new-")).expect("written");

        for mut outbox in [open(&disk), outbox] {
            outbox.handle_committed(0);
            let sent = next_call(&mut outbox);
            assert_eq!(sent[..2], ["salt/beacon/m/_dropped1", "salt/beacon/m/q/old-2"]);
            assert_eq!(sent[4], "salt/beacon/m/q/new-5");
        }
    }

    #[test]
    fn an_event_that_cannot_be_written_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = Arc::new(saltern_system::disk::SystemDisk);
        let path = dir.path().join("missing/events");
        let mut outbox =
            EventOutbox::open(disk, Arc::new(SystemClock::new()), path).expect("opens");

        let error = outbox.push(MinionEvent::new("a", json!(1))).expect_err("no directory");

        let expected = "cannot save the event in the minion's data directory";
        assert!(error.to_string().contains(expected), "{error}");
        assert!(outbox.is_empty());
    }
}
