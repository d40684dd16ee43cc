//! Helpers for this crate's unit tests: an in-memory disk, and the keys, master lists and jobs of a
//! small test cluster.

use crate::job_rules::Rules;
use crate::ledger::Ledger;
use crate::trust::Trust;
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fanout::Offer;
use saltern_wire::id::Ordinal;
use saltern_wire::io::{Address, Disk};
use saltern_wire::job::Job;
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::target::Target;
use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

/// An in-memory disk that can simulate a torn write.
#[derive(Default)]
pub(crate) struct MemoryDisk {
    files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    /// Whether the next write fails.
    tear: Mutex<bool>,
}

impl MemoryDisk {
    /// Makes the next write fail. An append then stores only half of its bytes, and a replacement
    /// changes nothing.
    pub(crate) fn tear_next_write(&self) {
        *self.tear.lock() = true;
    }

    fn take_tear(&self) -> bool {
        std::mem::take(&mut self.tear.lock())
    }
}

impl Disk for MemoryDisk {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        match self.files.lock().get(path) {
            Some(bytes) if bytes.len() as u64 > bytes_max => {
                Err(Error::new(ErrorKind::FileTooLarge, "too long"))
            }
            found => Ok(found.cloned()),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        if self.take_tear() {
            return Err(Error::other("the disk is gone"));
        }
        self.files.lock().insert(path.into(), bytes.into());
        Ok(())
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let torn = self.take_tear();
        let kept = if torn { &bytes[..bytes.len() / 2] } else { bytes };
        self.files.lock().entry(path.into()).or_default().extend_from_slice(kept);
        if torn { Err(Error::other("the disk is gone")) } else { Ok(()) }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let inside = |path: &PathBuf| {
            (path.parent() == Some(dir))
                .then(|| path.file_name().and_then(|name| name.to_str()).map(str::to_owned))
        };
        Ok(self.files.lock().keys().filter_map(inside).flatten().collect())
    }

    fn make_dir(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }
}

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
pub(crate) const ORDINAL: Ordinal = Ordinal(5);

pub(crate) fn ca() -> Identity {
    Identity::from_seed([1; 32])
}

/// Returns the key pair of the test master `id`.
pub(crate) fn master(id: u64) -> Identity {
    Identity::from_seed([10 + u8::try_from(id).expect("small"); 32])
}

/// Returns a master list of active voters with the IDs `masters`, signed by the test CA.
pub(crate) fn master_list(generation: u64, version: u64, masters: &[u64]) -> Signed<MasterList> {
    let address = |port| Address::new("m", port);
    let record = |id: &u64| {
        let public_key = master(*id).public_key();
        let master = MasterId(*id);
        let name = format!("m{id}");
        let certificate =
            Certificate { cluster: CLUSTER, master, name: name.clone(), public_key, generation };
        MasterRecord {
            id: master,
            name,
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout: address(1),
                session: address(2),
                mesh: address(3),
                api: address(4),
            },
            region: String::new(),
            zone: String::new(),
            weight: 100,
            certificate: Signed::new(&certificate, &ca()),
            public_key,
            role: saltern_wire::master::Role::Voter,
        }
    };

    let masters = masters.iter().map(record).collect();
    Signed::new(
        &MasterList {
            cluster: CLUSTER,
            generation,
            version,
            masters,
            succeeds: vec![],
            retired: vec![],
        },
        &ca(),
    )
}

/// Returns the job rules of an accepted minion that has `ledger` and trusts masters 1 and 2 of
/// cluster generation 3.
pub(crate) fn rules(ledger: Ledger) -> Rules {
    let mut trust = Trust::new(ca().public_key().fingerprint());
    trust
        .handle_master_list(ca().public_key(), &master_list(3, 1, &[1, 2]))
        .expect("genuine")
        .expect("newer");
    let mut rules = Rules::new(trust, ledger);
    rules.handle_ordinal(Some(ORDINAL));
    rules
}

/// Returns the logical time `number` seconds after a fixed start.
pub(crate) fn time(number: u64) -> LogicalTime {
    LogicalTime::from_unix_micros(1_795_392_390_000_000 + number * 1_000_000)
}

/// Returns a job from master 1 that targets the test minion. It is opened at `time(number)` and
/// expires a minute later.
pub(crate) fn job(number: u64, function: &str) -> Job {
    Job {
        cluster: CLUSTER,
        generation: 3,
        jid: JobId::mint(time(number), 1),
        master: MasterId(1),
        function: function.into(),
        arguments: Vec::new(),
        keywords: Map::new(),
        target: Target::new(Default::default(), "*"),
        targets: RoaringBitmap::from_iter([ORDINAL.0]),
        user: "root".into(),
        opened: time(number),
        ttl_ms: 60_000,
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

pub(crate) fn offer(job: &Job, signer: &Identity) -> Offer {
    Offer { job: Signed::new(job, signer), remaining_ms: 1000 }
}
