//! Test helpers: storage engines in temporary directories, builders of commands, and a replica that
//! applies them.

use saltern_model::access::Actor;
use saltern_store::command::{
    Applied, Command, JobCommand, KeyCommand, MasterCommand, MineAffirmation, MineCommand,
    MinionCommand, Proposal, Reply, SettingsCommand,
};
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::returns::ProposedReturn;
use saltern_store::{AppliedEntry, CommittedEntry, Payload, StoreHealth, Tables};
use saltern_wire::crypto::{Fingerprint, Identity, PublicKey, Signed};
use saltern_wire::excerpt::Excerpt;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::Address;
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart, ReturnVerdict};
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{
    ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A storage engine with a temporary directory.
pub struct TestStorage {
    pub name: &'static str,
    pub engine: Arc<dyn Engine>,
    dir: tempfile::TempDir,
}

impl TestStorage {
    pub fn rocks() -> Self {
        Self { name: "rocks", engine: Arc::new(RocksEngine), dir: tempfile::tempdir().unwrap() }
    }

    pub fn memory() -> Self {
        Self {
            name: "memory",
            engine: Arc::new(MemoryEngine::new()),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns fresh storage for each engine: in memory, and RocksDB.
    pub fn both() -> [Self; 2] {
        [Self::memory(), Self::rocks()]
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Opens the tables in this storage.
    pub fn open_tables(&self) -> Arc<Tables> {
        Tables::open(self.engine.clone(), &self.dir("state"), StoreHealth::new()).unwrap()
    }
}

/// A single replica without Raft. Tests apply commands directly to its tables.
pub struct TestReplica {
    pub tables: Arc<Tables>,
    /// The log index of the next entry.
    pub next_index: u64,
    /// The time that is stamped on the next proposal.
    pub now: LogicalTime,
}

/// The time at which tests start, 2026-11-23 00:00:00 UTC, in microseconds since the Unix epoch.
pub const START_MICROS: LogicalTimeMicros = 1_795_392_000_000_000;
type LogicalTimeMicros = u64;

impl TestReplica {
    pub fn new(storage: &TestStorage) -> Self {
        Self {
            tables: storage.open_tables(),
            next_index: 1,
            now: LogicalTime::from_unix_micros(START_MICROS),
        }
    }

    /// Builds the next log entry from `command`, without applying it.
    pub fn command_entry(&mut self, command: Command) -> CommittedEntry {
        self.request_entry(None, command)
    }

    /// Builds the next log entry from `command` with the id `request`, without applying it.
    pub fn request_entry(
        &mut self,
        request: Option<RequestId>,
        command: Command,
    ) -> CommittedEntry {
        self.entry_as(None, request, command)
    }

    /// Builds the next log entry from the `command` of `actor`, without applying it.
    pub fn entry_as(
        &mut self,
        actor: Option<Actor>,
        request: Option<RequestId>,
        command: Command,
    ) -> CommittedEntry {
        let proposal = Proposal {
            request,
            by: MasterId(1),
            stamp: self.now,
            command,
            actor,
            api_response: None,
        };
        self.entry(Payload::Proposal(Arc::new(proposal)))
    }

    /// Builds the next log entry from `payload`, without applying it.
    pub fn entry(&mut self, payload: Payload) -> CommittedEntry {
        let index = self.next_index;
        self.next_index += 1;
        CommittedEntry::unencoded(index, format!("1.{index}").into_bytes(), payload)
    }

    /// Applies `command` as the next log entry, and returns its reply and effects.
    pub fn apply(&mut self, command: Command) -> AppliedEntry {
        let item = self.command_entry(command);
        self.tables.apply(&[item]).unwrap().remove(0)
    }

    /// Applies `command` on behalf of `actor`, and returns its reply or rejection.
    pub fn run_as(&mut self, actor: Actor, command: Command) -> Applied {
        let proposal = Proposal {
            request: None,
            by: MasterId(1),
            stamp: self.now,
            command,
            actor: Some(actor),
            api_response: None,
        };

        let item = self.entry(Payload::Proposal(Arc::new(proposal)));
        self.tables.apply(&[item]).unwrap().remove(0).applied
    }

    /// Applies `command`, and returns its reply or rejection.
    pub fn run(&mut self, command: Command) -> Applied {
        self.apply(command).applied
    }

    /// Records `parts` of one return from the minion with the numeric id `ordinal` as a master
    /// does, with their summary. Returns the verdict for each.
    pub fn record(&mut self, ordinal: u32, parts: Vec<ReturnPart>) -> Vec<ReturnVerdict> {
        let jid = parts[0].jid;
        let items = self.tables.summarize_returns(Ordinal(ordinal), parts);
        let mut verdicts = self.record_items(ordinal, items);
        if let Some(summary) = self.tables.summarize_parts(jid, Ordinal(ordinal)).unwrap() {
            verdicts.pop();
            verdicts.extend(self.record_items(ordinal, vec![summary]));
        }
        verdicts
    }

    /// Applies one command with `items` from the minion with the numeric id `ordinal`.
    pub fn record_items(&mut self, ordinal: u32, items: Vec<ProposedReturn>) -> Vec<ReturnVerdict> {
        let returns = items.into_iter().map(|item| (Ordinal(ordinal), item)).collect();
        let reply = self.run(Command::Job(JobCommand::Record { returns })).unwrap();
        let Reply::Recorded(verdicts) = reply else { panic!("{reply:?}") };
        verdicts
    }

    /// Advances the clock that stamps the following proposals.
    pub fn advance_seconds(&mut self, seconds: u64) {
        self.now = self.now.plus(std::time::Duration::from_secs(seconds));
    }

    /// Submits and accepts the keys of the minions `names`, which get their ordinals (numeric ids)
    /// in that order.
    pub fn enrol(&mut self, names: &[&str]) {
        for name in names {
            self.run(submit_key(name)).unwrap();
            self.run(accept_key(name)).unwrap();
        }
    }

    /// Opens a `test.ping` job that can be accepted for a minute, for the minions with the numeric
    /// ids `ordinals`. `slot` is a number that distinguishes jids created at the same time.
    pub fn open_job(&mut self, slot: u64, ordinals: &[u32]) -> JobId {
        let job = job(self.now, slot, ordinals, 60_000);
        let jid = job.jid;
        self.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
        jid
    }
}

pub fn minion_id(name: &str) -> MinionId {
    MinionId::new(name).unwrap()
}

/// Returns a deterministic public key for `name`. Each `number` gives a different key.
pub fn public_key(name: &str, number: u8) -> PublicKey {
    identity(name, number).public_key()
}

/// Returns a deterministic key pair for `name`. Each `number` gives a different one.
pub fn identity(name: &str, number: u8) -> Identity {
    let mut seed = *blake3::hash(name.as_bytes()).as_bytes();
    seed[0] = number;
    Identity::from_seed(seed)
}

pub fn fingerprint(name: &str) -> Fingerprint {
    public_key(name, 0).fingerprint()
}

pub fn submit_key(name: &str) -> Command {
    Command::Key(KeyCommand::Submit {
        minion: minion_id(name),
        public_key: public_key(name, 0),
        source: None,
    })
}

pub fn accept_key(name: &str) -> Command {
    Command::Key(KeyCommand::Accept {
        keys: vec![(minion_id(name), fingerprint(name))],
        by: "ops".into(),
    })
}

pub fn delete_key(name: &str) -> Command {
    Command::Key(KeyCommand::Delete {
        keys: vec![(minion_id(name), fingerprint(name))],
        by: "ops".into(),
        whole_minions: false,
    })
}

pub fn reject_key(name: &str) -> Command {
    Command::Key(KeyCommand::Reject {
        keys: vec![(minion_id(name), fingerprint(name))],
        by: "ops".into(),
    })
}

/// Builds the command with which the minion `name` reports the grain `os`. `incarnation` identifies
/// the minion's installation, so a new value simulates a reinstall.
pub fn report_grains(name: &str, incarnation: u64, os: &str) -> Command {
    let mut facts = Map::new();
    facts.insert("os".into(), os.into());

    Command::Minion(MinionCommand::Facts {
        minion: minion_id(name),
        incarnation,
        version: "0.1.0".into(),
        facts: facts.into(),
    })
}

pub fn set_setting(name: &str, value: Value) -> Command {
    Command::Settings(SettingsCommand::Set { name: name.into(), value })
}

/// Builds a `test.ping` job for the minions with the numeric ids `ordinals`. `slot` is a number
/// that distinguishes jids created at the same time `opened`.
pub fn job(opened: LogicalTime, slot: u64, ordinals: &[u32], ttl_ms: u64) -> Job {
    Job {
        cluster: cluster(),
        generation: 1,
        jid: JobId::mint(opened, slot),
        master: MasterId(1),
        function: "test.ping".into(),
        arguments: Vec::new(),
        keywords: Map::new(),
        target: Target::new(TargetKind::Glob, "*"),
        targets: ordinals.iter().copied().collect(),
        user: "ops".into(),
        opened,
        ttl_ms,
        batched: false,
        cause: None,
        pillar_version: None,
        trace: None,
        nested: Vec::new(),
        excerpt: Excerpt::default(),
        by_admin: false,
        may_run_anything: false,
        revisions: None,
        unmatched: Vec::new(),
        follow: false,
        returners: Vec::new(),
        peer: None,
        scheduled: None,
    }
}

pub fn sign(job: &Job) -> Signed<Job> {
    job.clone().sign(&Identity::from_seed([9; 32]))
}

pub fn outcome(value: &str, success: bool) -> Outcome {
    Outcome {
        kind: OutcomeKind::Finished,
        success,
        retcode: i32::from(!success),
        value: Value::String(value.into()),
        duration_ms: 5,
    }
}

/// Splits `outcome` into the parts in which a minion sends its return.
pub fn return_parts(jid: JobId, outcome: &Outcome) -> Vec<ReturnPart> {
    ReturnPart::split(jid, outcome).unwrap()
}

/// Builds the command that records `parts` of a return from the minion with the numeric id
/// `ordinal`.
pub fn record_return(ordinal: u32, parts: Vec<ReturnPart>) -> Command {
    let returns = parts.into_iter().map(|part| (Ordinal(ordinal), part.into())).collect();
    Command::Job(JobCommand::Record { returns })
}

/// Builds the command that records that the minion with the numeric id `ordinal` has accepted the
/// job.
pub fn accept_job(jid: JobId, ordinal: u32) -> Command {
    Command::Job(JobCommand::Accept { accepted: vec![(jid, Ordinal(ordinal))] })
}

/// Builds one command that records two events of the job: an acceptance by the minion with the
/// numeric id `accepted`, and a return from the one with the id `returned`.
pub fn deliver(jid: JobId, accepted: u32, returned: u32) -> Command {
    let returns = return_parts(jid, &outcome("true", true))
        .into_iter()
        .map(|part| (Ordinal(returned), part.into()))
        .collect();
    Command::Job(JobCommand::Deliver { accepted: vec![(jid, Ordinal(accepted))], returns })
}

/// Builds the command that gives a minion's unchanged mine value a newer version: `stamp` replaces
/// `held`. A version is a pair of incarnation (the id of the minion's installation) and counter.
pub fn affirm(ordinal: u32, function: &str, held: (u64, u64), stamp: (u64, u64)) -> Command {
    let stamp_of = |(incarnation, counter)| saltern_wire::mine::MineStamp { incarnation, counter };
    let held = stamp_of(held);
    let stamp = stamp_of(stamp);
    let affirmed =
        vec![MineAffirmation { minion: Ordinal(ordinal), function: function.into(), held, stamp }];
    Command::Mine(MineCommand::Affirm { affirmed })
}

/// Builds the command that reports a mine value of the minion with the numeric id `ordinal`, or
/// deletes it if `value` is `None`.
///
/// `stamp` is the value's version, a pair of incarnation (the id of the minion's installation) and
/// counter.
pub fn report_mine(
    ordinal: u32,
    function: &str,
    value: Option<Value>,
    stamp: (u64, u64),
) -> Command {
    let stamp = saltern_wire::mine::MineStamp { incarnation: stamp.0, counter: stamp.1 };
    let report = saltern_wire::mine::MineReport { function: function.into(), value, stamp };
    Command::Mine(MineCommand::Report { minion: Ordinal(ordinal), reports: vec![report.into()] })
}

pub fn cluster() -> ClusterId {
    ClusterId::from_bytes([7; 16])
}

pub fn ca() -> Identity {
    Identity::from_seed([1; 32])
}

/// Builds a master list from pairs of id and name, signed by the test CA.
pub fn master_list(generation: u64, version: u64, masters: &[(u64, &str)]) -> Signed<MasterList> {
    let masters = masters.iter().map(|(id, name)| master(*id, name, generation)).collect();
    Signed::new(
        &MasterList {
            cluster: cluster(),
            generation,
            version,
            masters,
            succeeds: vec![],
            retired: vec![],
        },
        &ca(),
    )
}

fn master(id: u64, name: &str, generation: u64) -> MasterRecord {
    let public_key = public_key(name, 0);
    let certificate = Certificate {
        cluster: cluster(),
        master: MasterId(id),
        name: name.into(),
        public_key,
        generation,
    };

    let at = |port| Address::new("127.0.0.1", port);
    MasterRecord {
        id: MasterId(id),
        name: name.into(),
        state: MasterState::Active,
        endpoints: Endpoints { fanout: at(4505), session: at(4506), mesh: at(4510), api: at(4511) },
        region: "eu".into(),
        zone: "a".into(),
        weight: 100,
        certificate: Signed::new(&certificate, &ca()),
        public_key,
        role: saltern_wire::master::Role::Voter,
    }
}

pub fn bootstrap() -> Command {
    bootstrap_at(LEVEL)
}

/// Builds the command that bootstraps a cluster with the single master `alpha` at the feature level
/// `level`.
pub fn bootstrap_at(level: u32) -> Command {
    Command::Master(MasterCommand::Bootstrap {
        cluster: cluster(),
        ca: ca().public_key(),
        secret_check: vec![1, 2, 3],
        ca_certificate_pem: "-----BEGIN CERTIFICATE-----".into(),
        master_list: master_list(1, 1, &[(1, "alpha")]),
        settings: Box::default(),
        level,
    })
}

/// Returns the content of the `CURRENT` file that names `state-<number>` as the directory of the
/// live tables.
pub fn current_file_content(number: u64) -> Vec<u8> {
    let name = format!("state-{number}");
    format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes())).into_bytes()
}

/// Returns a hash of all rows in `tables`, for comparing replicas.
pub fn digest(tables: &Tables) -> [u8; 32] {
    tables.digest().unwrap()
}

/// Returns the absolute form of `path`, which is relative to this crate's `tests` directory.
pub fn test_data_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(path)
}
