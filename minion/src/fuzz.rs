//! Fuzz targets for the minion. They feed it arbitrary contents of its data directory, and
//! arbitrary sequences of events.

use crate::delivery::{Delivery, DeliveryResult, LoadedOutcome, OutcomeLocation};
use crate::dir::{IncarnationRecord, MinionDataDir, ReportedFacts, StoredMasterList};
use crate::event_outbox::EventOutbox;
use crate::executor::JobSpec;
use crate::job_rules::{Action, JobCapacity, Rules, interrupted_outcome};
use crate::journal::{Journal, JournalHealth};
use crate::ledger::{Entry, Ledger};
use crate::mine::MineFile;
use crate::outbox::{self, Outbox};
use crate::record_file;
use crate::testing::{self, MemoryDisk};
use crate::trust::Trust;
use saltern_system::clock::SystemClock;
use saltern_wire::codec::{Encoded, decode, encode};
use saltern_wire::fanout::Offer;
use saltern_wire::io::Disk;
use saltern_wire::job::{Outcome, OutcomeKind, ReturnVerdict};
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::{JobId, LogicalTime, Map, MinionId};
use std::path::Path;
use std::sync::Arc;

fn jid(number: u64) -> JobId {
    JobId::mint(testing::time(number), 1)
}

/// Fuzzes the journal, the file in which a minion records the jobs that it has accepted. The ledger
/// is the journal's content in memory. The fuzz target returns whether its input was valid.
#[test]
fn fuzz_journal() {
    let path = Path::new("/journal");
    let entries = [
        Entry::Floor { generation: 3, expires: testing::time(1), opened: LogicalTime::ZERO },
        Entry::Accepted {
            jid: jid(2),
            generation: 3,
            opened: testing::time(2),
            expires: testing::time(9),
            function: "cmd.run".into(),
        },
        Entry::Settled { jid: jid(2) },
        Entry::Refused {
            jid: jid(3),
            generation: 3,
            opened: testing::time(3),
            expires: testing::time(9),
            reason: "full".into(),
        },
    ];

    // Save a journal with one to four records as seed inputs.
    let disk = Arc::new(MemoryDisk::default());
    let (mut journal, mut ledger, _) = Journal::open(disk.clone(), path.into()).expect("opens");
    for (count, entry) in entries.iter().enumerate() {
        ledger.apply(entry);
        journal.append(std::slice::from_ref(entry), &ledger).expect("written");
        let bytes = disk.read(path, 1 << 20).expect("read").expect("the file exists");
        saltern_wire::keep!("journal", &format!("records-{count}"), bytes);
    }

    // Any bytes must open as a journal, and rewriting it must give an intact journal with the same
    // contents.
    saltern_wire::fuzz!("journal", |bytes: &[u8]| {
        let disk = Arc::new(MemoryDisk::default());
        disk.replace(path, bytes).expect("written");
        let (mut journal, ledger, health) =
            Journal::open(disk.clone(), path.into()).expect("opens");
        let damaged_copy = disk.read(&path.with_extension("damaged"), 1 << 20).expect("read");
        assert_eq!(
            damaged_copy.is_some(),
            health == JournalHealth::Damaged,
            "a copy is saved only of a damaged journal"
        );
        assert!(
            health != JournalHealth::Damaged || ledger.is_lost(),
            "damage marks the ledger as lost"
        );

        journal.rewrite(&ledger).expect("written");
        let (_, reopened, reopened_health) = Journal::open(disk, path.into()).expect("opens");
        assert_eq!(
            (reopened, reopened_health),
            (ledger, JournalHealth::Intact),
            "a rewritten journal is intact and has the same contents"
        );
        health == JournalHealth::Intact
    });
}

/// Fuzzes a file of the outbox, the on-disk queue of job outcomes for the masters. The fuzz target
/// returns whether its input was valid.
#[test]
fn fuzz_outbox_file() {
    let path = Path::new("/outbox").join(jid(1).to_string());
    for (name, outcome) in
        [("interrupted", interrupted_outcome("cmd.run")), ("finished", finished_outcome())]
    {
        let disk = MemoryDisk::default();
        outbox::write(&disk, Path::new("/outbox"), jid(1), &outcome).expect("written");
        saltern_wire::keep!(
            "outbox_file",
            name,
            disk.read(&path, 1 << 20).expect("read").expect("the file exists")
        );
    }

    // Any file must load as a valid outcome. A damaged file is set aside unchanged, and the job is
    // reported as interrupted.
    saltern_wire::fuzz!("outbox_file", |bytes: &[u8]| {
        let disk = Arc::new(MemoryDisk::default());
        disk.replace(&path, bytes).expect("written");
        let mut outbox = Outbox::open(disk.clone(), "/outbox".into()).expect("opens");
        let parts = outbox.load(jid(1)).expect("read");
        let body: Vec<u8> = parts.iter().flat_map(|part| part.body.clone()).collect();
        let outcome = Outcome::from_body(&body).expect("whatever is sent is an outcome");
        assert_eq!(outbox.load(jid(1)).expect("read"), parts, "the same each time");
        let aside = disk.read(&path.with_extension("aside"), 1 << 20).expect("read");
        assert!(aside.as_deref().is_none_or(|aside| aside == bytes), "kept as it was");
        assert!(aside.is_none() || outcome.kind == OutcomeKind::Interrupted);
        aside.is_none()
    });
}

/// Fuzzes the event outbox, the file with the events that wait for the masters. The fuzz target
/// returns whether its input had an event.
#[test]
fn fuzz_event_outbox() {
    // Save a file with one event that has a number and one that has none.
    let disk = Arc::new(MemoryDisk::default());
    let mut outbox = open_event_outbox(&disk);
    outbox.handle_committed(7);
    outbox.push(MinionEvent::new("numbered", finished_outcome().value)).expect("written");
    outbox.handle_session_over();
    outbox.push(MinionEvent::new("waiting", "text".into())).expect("written");
    let bytes = disk.read(Path::new("/events"), 1 << 20).expect("read").expect("the file exists");
    saltern_wire::keep!("event_outbox", "two-events", bytes);

    saltern_wire::fuzz!("event_outbox", |bytes: &[u8]| {
        drain_event_outbox(&with_valid_checksums(bytes));
        drain_event_outbox(bytes) > 0
    });
}

fn open_event_outbox(disk: &Arc<MemoryDisk>) -> EventOutbox {
    EventOutbox::open(disk.clone(), Arc::new(SystemClock::new()), "/events".into()).expect("opens")
}

/// Opens `bytes` as an event outbox, and returns the number of its events. Asserts that a further
/// event survives a restart, and that all events can then be delivered in order.
fn drain_event_outbox(bytes: &[u8]) -> usize {
    let disk = Arc::new(MemoryDisk::default());
    disk.replace(Path::new("/events"), bytes).expect("written");
    let mut outbox = open_event_outbox(&disk);
    let loaded = outbox.len();
    outbox.push(MinionEvent::new("last", 1.into())).expect("written");

    let mut outbox = open_event_outbox(&disk);
    assert_eq!(outbox.len(), loaded + 1, "a restart loses no event");
    outbox.handle_committed(0);
    let mut sent = Vec::new();
    while let Some(events) = outbox.next_call().expect("written") {
        outbox.handle_committed(events.last().expect("a call has an event").number);
        sent.extend(events);
    }

    assert!(sent.is_sorted_by_key(|event| event.number));
    assert_eq!(sent.last().expect("an event").event.tag, "last");
    assert!(open_event_outbox(&disk).is_empty(), "delivered events leave the file");
    loaded
}

/// Repairs the headers in a file of records, so that changed bodies reach the decoder.
fn with_valid_checksums(mut bytes: &[u8]) -> Vec<u8> {
    let mut repaired = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk::<{ record_file::HEADER_BYTES }>() {
        let len = usize::from(u16::from_le_bytes([header[2], header[3]]));
        let (body, rest) = rest.split_at(len.min(rest.len()));
        record_file::append(&mut repaired, body);
        bytes = rest;
    }
    repaired
}

fn finished_outcome() -> Outcome {
    let value = serde_json::json!({"b": [1, -1.5, null], "a": "text"});
    Outcome { kind: OutcomeKind::Finished, success: true, retcode: 0, value, duration_ms: 12 }
}

/// Returns whether `bytes` decode as a `T`. If they do, asserts that the value survives another
/// round of encoding and decoding.
fn decodes_and_round_trips<T: Encoded + PartialEq + std::fmt::Debug>(bytes: &[u8]) -> bool {
    let Ok(record) = decode::<T>(bytes) else { return false };
    let again: T = decode(&encode(&record)).expect("what was encoded decodes");
    assert_eq!(again, record);
    true
}

/// Fuzzes the readers of the small files in a minion's data directory. The fuzz target returns
/// whether its input was valid as any of these files.
#[test]
fn fuzz_dir_files() {
    // Save one valid example of each file in the data directory as a seed input.
    let spec = JobSpec {
        jid: jid(1),
        generation: 3,
        minion: MinionId::new("web-1").expect("an id"),
        function: "cmd.run".into(),
        arguments: vec!["ls".into(), 5.into()],
        keywords: Map::new(),
        user: "root".into(),
        target: testing::job(1, "cmd.run").target,
        output_bytes_max: 1 << 20,
        pid: 7,
        runs_after: None,
        is_startup: false,
        source: saltern_wire::freeze::RunSource::Operator,
        pillar_version: None,
        revisions: None,
        host: None,
        follow: false,
        scheduled: None,
    };

    let master_list = StoredMasterList {
        ca: testing::ca().public_key(),
        master_list: testing::master_list(3, 1, &[1, 2]),
    };
    saltern_wire::keep!("dir_files", "incarnation", encode(&IncarnationRecord { incarnation: 7 }));
    saltern_wire::keep!("dir_files", "facts", encode(&ReportedFacts::default()));
    saltern_wire::keep!(
        "dir_files",
        "mine",
        encode(&MineFile { reserved: 9, names: ["a".into()].into() })
    );
    saltern_wire::keep!("dir_files", "started", encode(&spec));
    saltern_wire::keep!("dir_files", "master_list", encode(&master_list));

    // Read the same arbitrary bytes as each kind of file. No reader may panic.
    saltern_wire::fuzz!("dir_files", |bytes: &[u8]| {
        let disk = Arc::new(MemoryDisk::default());
        for name in ["incarnation", "facts", "master_list", "grains"] {
            disk.replace(&Path::new("/data").join(name), bytes).expect("written");
        }
        let dir = MinionDataDir::at(disk, "/data");
        let stored = dir.master_list();
        let decodes_as = [
            decodes_and_round_trips::<IncarnationRecord>(bytes),
            decodes_and_round_trips::<ReportedFacts>(bytes),
            decodes_and_round_trips::<MineFile>(bytes),
            decodes_and_round_trips::<JobSpec>(bytes),
            stored.is_ok(),
        ];

        // Whatever the file contains, a master list is trusted only if the pinned CA signed it.
        if let Ok(Some(stored)) = stored {
            let mut trust = Trust::new(testing::ca().public_key().fingerprint());
            if trust.handle_master_list(stored.ca, &stored.master_list).is_ok() {
                assert_eq!(trust.generation(), 3, "only the signed master list is trusted");
            }
        }

        // These two readers only have to return without a panic.
        let _ = (dir.grains(), dir.reported_facts());
        decodes_as.contains(&true)
    });
}

/// The number of distinct valid jobs that a fuzz input can refer to.
const JOBS: usize = 6;

/// A model of one minion: its decision logic, its journal as a crash would leave it, and how often
/// each job has started and finished.
struct MinionModel {
    rules: Rules,
    delivery: Delivery,
    /// The journal entries that would survive a crash.
    disk: Vec<Entry>,
    running: [bool; JOBS],
    starts: [u32; JOBS],
    outcomes: [u32; JOBS],
}

/// All job offers that a fuzz input can choose from, signed in advance. Each offer is paired with
/// its job's number, or with `JOBS` if the job must never be started by the executor.
struct Offers(Vec<(usize, Offer)>);

impl Offers {
    fn new() -> Self {
        let mut all = Vec::new();

        // Each valid job can be offered by either of two masters.
        for number in 0..JOBS {
            for master in [1, 2] {
                let mut job = testing::job(number as u64, "cmd.run");
                job.master = saltern_wire::MasterId(master);
                all.push((number, testing::offer(&job, &testing::master(master))));
            }
        }

        // Add a job for another minion, a job from an old cluster generation, and a job without
        // side effects.
        let mut other = testing::job(7, "cmd.run");
        other.targets = roaring::RoaringBitmap::from_iter([6]);
        let mut old = testing::job(8, "cmd.run");
        old.generation = 2;
        let pure = testing::job(9, "test.ping");
        for job in [&other, &old, &pure] {
            all.push((JOBS, testing::offer(job, &testing::master(1))));
        }

        // Add a job with a forged signature.
        all.push((JOBS, testing::offer(&testing::job(0, "cmd.run"), &testing::master(99))));
        Self(all)
    }
}

impl MinionModel {
    fn new() -> Self {
        let rules = testing::rules(Ledger::default());
        let disk = Vec::new();
        let delivery = Delivery::default();
        Self {
            rules,
            delivery,
            disk,
            running: [false; JOBS],
            starts: [0; JOBS],
            outcomes: [0; JOBS],
        }
    }

    /// Returns the number of the valid job `jid`, or `None` for any other job.
    fn job_number(jid: JobId) -> Option<usize> {
        (0..JOBS).find(|number| self::jid(*number as u64) == jid)
    }

    /// Carries out `actions` as the agent would.
    ///
    /// If `writable` is false, writes to the journal fail. If `failed_write_persists` is set too,
    /// the entries of a failed write still reach the disk.
    fn perform(&mut self, actions: Vec<Action>, writable: bool, failed_write_persists: bool) {
        for action in actions {
            match action {
                Action::Journal(entries) if writable => {
                    // After a failed write, the real journal rewrites the whole file, so model
                    // every write that way.
                    let _ = entries;
                    self.disk = self.rules.ledger().entries();
                }
                Action::Journal(entries) => {
                    let refusals = self.rules.handle_unwritable(&entries, "full");
                    if failed_write_persists {
                        self.disk.extend(entries);
                    }
                    self.perform(refusals, false, false);
                    return;
                }
                Action::Start(job) => {
                    let number =
                        Self::job_number(job.jid).expect("only genuine jobs for this minion start");
                    self.starts[number] += 1;
                    self.running[number] = true;
                }
                Action::SendOutcome(jid, outcome) => {
                    assert_eq!(outcome.kind, OutcomeKind::Refused);
                    let parts =
                        saltern_wire::job::ReturnPart::split(jid, &outcome).expect("it is small");
                    self.delivery.add(jid, OutcomeLocation::Memory(Arc::new(parts)));
                }

                // A pure job has no side effects and no journal entry. In this model it ends at
                // once.
                Action::RunPure(job) => self.rules.handle_pure_done(job.jid),
                Action::RunInAgent(_)
                | Action::Accept(_)
                | Action::Claim(_)
                | Action::Conclude(..)
                | Action::Ignore(..) => {}
            }
        }
    }

    /// Simulates a restart of the agent. Running jobs continue, and everything in memory is rebuilt
    /// from the journal.
    fn restart(&mut self) {
        let mut ledger = Ledger::default();
        self.disk.iter().for_each(|entry| ledger.apply(entry));
        self.rules = testing::rules(ledger);
        self.delivery = Delivery::default();
    }

    /// Lets job `number` finish, if it is running, and queues its outcome.
    fn finish(&mut self, number: usize) {
        if std::mem::take(&mut self.running[number]) {
            self.outcomes[number] += 1;
            self.delivery.add(jid(number as u64), OutcomeLocation::Disk);
        }
    }

    /// Simulates a master that commits all queued outcomes.
    fn commit(&mut self) {
        let load = |jid, _| {
            let parts = saltern_wire::job::ReturnPart::split(jid, &interrupted_outcome("cmd.run"));
            parts.map_or(LoadedOutcome::Unreadable, LoadedOutcome::Parts)
        };

        while let Some((parts, flight)) = self.delivery.next_call(usize::MAX, load) {
            let verdicts = vec![ReturnVerdict::Committed; parts.len()];
            let settled = self.delivery.handle_recorded(&flight, &verdicts);
            let jids: Vec<JobId> = settled
                .iter()
                .map(|settled| match settled {
                    DeliveryResult::Done(jid, ..) | DeliveryResult::Invalid(jid, ..) => *jid,
                })
                .collect();
            let entries = self.rules.handle_settled(&jids);
            self.disk.extend(entries);
        }
    }

    /// Simulates one event. The fuzz byte `event` selects the kind of event, and `operand` selects
    /// its offer, job or other parameter.
    fn step(&mut self, offers: &Offers, event: u8, operand: u8) {
        let full_outbox = JobCapacity {
            refusal_reason: Some("the outbox is full".into()),
            too_many_running: None,
        };
        let (_, offer) = &offers.0[usize::from(operand) % offers.0.len()];

        // The two flags of `perform` are `writable` and `failed_write_persists`.
        match event % 12 {
            // A job is offered.
            0..=2 => {
                let actions = self.rules.handle_offer(offer, &JobCapacity::default());
                self.perform(actions, true, false);
            }

            // A job is offered while the outbox is full.
            3 => {
                let actions = self.rules.handle_offer(offer, &full_outbox);
                self.perform(actions, true, false);
            }

            // A job is offered while the journal cannot be written.
            4 => {
                let actions = self.rules.handle_offer(offer, &JobCapacity::default());
                self.perform(actions, false, operand.is_multiple_of(2));
            }
            5 => self.finish(usize::from(operand) % JOBS),
            6 => self.commit(),
            7 => self.restart(),
            // Time passes, so old jobs may be forgotten.
            8 => {
                let actions = self.rules.handle_time(testing::time(u64::from(operand) * 2_000));
                self.perform(actions, true, false);
                self.disk = self.rules.ledger().entries();
            }

            // A new master list arrives, with or without master 1.
            9 => {
                let masters: &[u64] = if operand.is_multiple_of(2) { &[1, 2] } else { &[2] };
                let signed = testing::master_list(3, u64::from(operand), masters);
                let result =
                    self.rules.trust.handle_master_list(testing::ca().public_key(), &signed);
                result.expect("it is signed by the pinned CA");
            }

            // The minion's key is accepted, which assigns its ordinal (its number in target
            // bitmaps), or is withdrawn.
            10 => {
                self.rules.handle_ordinal((!operand.is_multiple_of(4)).then_some(testing::ORDINAL))
            }
            // The journal is lost, and the agent restarts.
            _ => {
                let entries = self.rules.handle_journal_lost();
                self.disk.extend(entries);
                self.restart();
            }
        }
    }
}

#[test]
fn fuzz_agent_rules() {
    let offers = Offers::new();
    saltern_wire::keep!("agent_rules", "once", [0, 0, 5, 0, 6, 0, 0, 1, 7, 0, 0, 0]);
    saltern_wire::keep!("agent_rules", "full", [4, 2, 4, 2, 0, 2, 7, 0, 0, 2, 3, 5, 0, 0]);
    saltern_wire::keep!("agent_rules", "lost", [0, 0, 11, 0, 0, 0, 8, 9, 0, 0, 9, 3, 0, 4]);

    saltern_wire::fuzz!("agent_rules", |bytes: &[u8]| {
        let mut minion = MinionModel::new();
        // Limit the run to 24 steps. More steps would repeat the same cases, and each step costs a
        // signature check.
        for step in bytes.as_chunks::<2>().0.iter().take(24) {
            minion.step(&offers, step[0], step[1]);
        }

        // No job starts twice, and no job has an outcome without having started.
        assert!(
            minion.starts.iter().all(|starts| *starts <= 1),
            "started more than once: {:?}",
            minion.starts
        );
        assert!(
            minion.outcomes.iter().zip(minion.starts).all(|(outcomes, starts)| *outcomes <= starts)
        );
        minion.starts.contains(&1)
    });
}
