//! The outbox: a directory of job outcomes that the masters have not committed yet.
//!
//! Each outcome is one file, `outbox/JID`, which holds a 32-byte BLAKE3 digest followed by the
//! encoded outcome. The file is written under a temporary name, synced and renamed, and then the
//! directory is synced.
//!
//! **Invariants.** A file is written once, by the process that ran the job (the supervisor or the
//! agent). It is removed only after the masters have committed the outcome and the journal has
//! recorded that. When the outbox is full, the minion refuses new jobs and never drops an outcome.
//! An outcome that the masters reject permanently, or that is corrupt on disk, is renamed to
//! `JID.aside` for an operator and never deleted.

use saltern_wire::codec::encode;
use saltern_wire::io::Disk;
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, Unexpanded, body_weight};
use saltern_wire::limits::{RETURN_BYTES_MAX, RETURN_PART_BYTES_MAX};
use saltern_wire::{JobId, Value, fault_point};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum size of an outbox file, in bytes: the largest allowed return plus its digest.
const FILE_BYTES_MAX: u64 = RETURN_BYTES_MAX as u64 + DIGEST_BYTES;

/// The length in bytes of the digest at the start of an outbox file.
const DIGEST_BYTES: u64 = 32;

/// An I/O error from reading or writing the outbox of job outcomes.
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub struct OutboxError {
    /// The path of the file or directory that could not be accessed.
    pub path: PathBuf,
    /// The error from the operating system.
    pub source: std::io::Error,
}

/// Writes the outcome of job `jid` to the outbox directory `dir`, and returns when it is on disk.
///
/// A state run above the size limit for returns is shortened. Any other outcome above the limit is
/// replaced by a failure that explains this.
///
/// Fails if the file cannot be written.
pub fn write(
    disk: &dyn Disk,
    dir: &Path,
    jid: JobId,
    outcome: &Outcome,
) -> Result<(), OutboxError> {
    let body = outcome.to_body().unwrap_or_else(|error| encode(&outcome.reduced(error.len)));

    let mut bytes = blake3::hash(&body).as_bytes().to_vec();
    bytes.extend_from_slice(&body);
    let path = dir.join(jid.to_string());
    let mut before_rename = || {
        fault_point!("outbox.rename.before", cause => return Err(std::io::Error::other(cause)));
        Ok(())
    };
    let written = disk.replace_after(&path, &bytes, &mut before_rename);
    written.map_err(|source| OutboxError { path, source })?;
    fault_point!("outbox.rename.after");
    Ok(())
}

/// The agent's index of the job outcomes that are stored on disk and not committed yet.
pub struct Outbox {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The length of each job's outcome file, in bytes. A packed state run counts with its
    /// [`body_weight`], as it does for flow control.
    files: BTreeMap<JobId, u64>,
    /// The sum of the lengths in `files`.
    bytes: u64,
}

impl Outbox {
    /// Opens the outbox directory `dir` and indexes every outcome file in it.
    ///
    /// Fails if the directory or one of its outcome files cannot be read.
    pub fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, OutboxError> {
        let names = disk.list(&dir).map_err(|source| OutboxError { path: dir.clone(), source })?;
        let mut outbox = Self { disk, dir, files: BTreeMap::new(), bytes: 0 };
        for jid in names.iter().filter_map(|name| name.parse().ok()) {
            outbox.discover(jid)?;
        }
        Ok(outbox)
    }

    /// Returns whether an outcome file exists for job `jid`, and adds it to the index if it is new.
    /// This is how the agent picks up files that a job's supervisor process has written.
    ///
    /// Fails if the file exists but cannot be read.
    pub fn discover(&mut self, jid: JobId) -> Result<bool, OutboxError> {
        if self.files.contains_key(&jid) {
            return Ok(true);
        }

        let path = self.dir.join(jid.to_string());
        let read =
            self.disk.read(&path, FILE_BYTES_MAX).map_err(|source| OutboxError { path, source })?;
        let Some(bytes) = read else { return Ok(false) };

        let (digest, body) = bytes.split_at(bytes.len().min(DIGEST_BYTES as usize));
        let weight = (digest.len() + body_weight(body)) as u64;
        self.files.insert(jid, weight);
        self.bytes += weight;
        Ok(true)
    }

    /// Writes an outcome that the agent itself has produced, and adds it to the index.
    ///
    /// Fails if the file cannot be written or read back.
    pub fn put(&mut self, jid: JobId, outcome: &Outcome) -> Result<(), OutboxError> {
        write(self.disk.as_ref(), &self.dir, jid, outcome)?;
        self.discover(jid).map(drop)
    }

    /// Returns whether the first part of job `jid`'s outcome has at most `bytes_max` bytes, judging
    /// by the length of its file.
    pub fn first_part_fits(&self, jid: JobId, bytes_max: usize) -> bool {
        let body_len = self.files.get(&jid).map_or(0, |len| len.saturating_sub(DIGEST_BYTES));
        body_len.min(RETURN_PART_BYTES_MAX as u64) <= bytes_max as u64
    }

    /// Reads the outcome of job `jid` and splits it into parts for sending. A corrupt file is set
    /// aside and replaced by an `Interrupted` outcome that explains this.
    ///
    /// Fails if the file cannot be read, or if a corrupt file cannot be replaced.
    pub fn load(&mut self, jid: JobId) -> Result<Vec<ReturnPart>, OutboxError> {
        let path = self.dir.join(jid.to_string());
        let failed = |source| OutboxError { path: path.clone(), source };
        let bytes = self.disk.read(&path, FILE_BYTES_MAX).map_err(failed)?.unwrap_or_default();
        if let Some(parts) = parts_of(jid, &bytes) {
            return Ok(parts);
        }

        tracing::error!(
            jid = %jid,
            path = %path.display(),
            "a saved job result is corrupt; it is kept as an .aside file and the job is reported \
             as interrupted, check the disk"
        );
        self.set_aside(jid)?;

        let outcome = Outcome {
            kind: OutcomeKind::Interrupted,
            success: false,
            retcode: 1,
            value: Value::String(
                "the job finished, but its saved result on the minion is corrupt; check the \
                 minion's disk, and check what the job did before you run it again"
                    .into(),
            ),
            duration_ms: 0,
        };

        self.put(jid, &outcome)?;
        Ok(ReturnPart::split(jid, &outcome).unwrap_or_default())
    }

    /// Deletes the outcome of job `jid`, after the masters have committed it.
    ///
    /// Fails if the file cannot be removed.
    pub fn remove(&mut self, jid: JobId) -> Result<(), OutboxError> {
        let path = self.dir.join(jid.to_string());
        self.disk.remove(&path).map_err(|source| OutboxError { path, source })?;
        self.forget(jid);
        Ok(())
    }

    /// Makes the outcome of `from` the outcome of the job `to`. After a crash, the outbox may have
    /// it under both jids.
    ///
    /// Fails if the file cannot be copied or removed.
    pub fn rename(&mut self, from: JobId, to: JobId) -> Result<(), OutboxError> {
        let path = self.dir.join(from.to_string());
        let read = self.disk.read(&path, FILE_BYTES_MAX);
        let bytes = read.map_err(|source| OutboxError { path, source })?.unwrap_or_default();

        let path = self.dir.join(to.to_string());
        self.disk.replace(&path, &bytes).map_err(|source| OutboxError { path, source })?;
        self.discover(to)?;
        self.remove(from)
    }

    /// Moves the outcome of job `jid` to `JID.aside`, where an operator can find it and the agent
    /// no longer sends it.
    ///
    /// Fails if the file cannot be copied or removed.
    pub fn set_aside(&mut self, jid: JobId) -> Result<(), OutboxError> {
        let path = self.dir.join(jid.to_string());
        let aside = self.dir.join(format!("{jid}.aside"));
        let read = self.disk.read(&path, FILE_BYTES_MAX);
        if let Some(bytes) = read.map_err(|source| OutboxError { path: path.clone(), source })? {
            self.disk
                .replace(&aside, &bytes)
                .map_err(|source| OutboxError { path: aside, source })?;
        }
        self.remove(jid)
    }

    /// Returns whether the outbox has an outcome for job `jid`.
    pub fn contains(&self, jid: JobId) -> bool {
        self.files.contains_key(&jid)
    }

    /// Returns the jobs that have an outcome in the outbox, oldest first.
    pub fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.files.keys().copied()
    }

    /// Returns the total size of all outcome files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn forget(&mut self, jid: JobId) {
        self.bytes -= self.files.remove(&jid).unwrap_or(0);
    }
}

/// Decodes the contents of an outbox file and splits the outcome into parts. Returns `None` if the
/// contents are corrupt.
fn parts_of(jid: JobId, bytes: &[u8]) -> Option<Vec<ReturnPart>> {
    let (digest, body) = bytes.split_at_checked(32)?;
    if blake3::hash(body).as_bytes() != digest {
        return None;
    }

    // The stored bytes are sent as they are, so the digest survives an upgrade of the compressor.
    Unexpanded::decode(body).ok()?;
    Some(ReturnPart::split_body(jid, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryDisk;
    use saltern_wire::LogicalTime;

    fn jid(number: u64) -> JobId {
        JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000 + number * 1000), 1)
    }

    fn outcome(text: &str) -> Outcome {
        Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::String(text.into()),
            duration_ms: 1,
        }
    }

    fn join_parts(parts: &[ReturnPart]) -> Outcome {
        let body: Vec<u8> = parts.iter().flat_map(|part| part.body.clone()).collect();
        Outcome::from_body(&body).expect("an outcome")
    }

    #[test]
    fn outcomes_survive_a_restart_until_they_are_removed() {
        let disk = Arc::new(MemoryDisk::default());
        let dir = Path::new("/outbox");
        write(disk.as_ref(), dir, jid(1), &outcome("a")).expect("written");
        write(disk.as_ref(), dir, jid(2), &outcome("b")).expect("written");
        disk.replace(&dir.join("half.tmp"), b"x").expect("written");
        let mut outbox = Outbox::open(disk.clone(), dir.into()).expect("opens");
        assert_eq!(outbox.jobs().collect::<Vec<_>>(), [jid(1), jid(2)]);
        assert_eq!(join_parts(&outbox.load(jid(2)).expect("read")), outcome("b"));

        let bytes = outbox.bytes();
        outbox.remove(jid(1)).expect("removed");
        assert!(outbox.bytes() < bytes && outbox.bytes() > 0);

        let again = Outbox::open(disk, dir.into()).expect("opens");
        assert_eq!(
            (again.jobs().collect::<Vec<_>>(), again.bytes()),
            (vec![jid(2)], outbox.bytes())
        );
    }

    #[test]
    fn a_packed_state_run_asks_for_as_much_credit_as_it_is_charged() {
        let entry = serde_json::json!({"result": true, "comment": "x".repeat(999), "changes": {}});
        let results = (0..20).map(|n| (format!("test_|-{n}_|-{n}_|-nop"), entry.clone()));
        let run = Outcome { value: results.collect(), ..outcome("") };
        let mut outbox = Outbox::open(Arc::new(MemoryDisk::default()), "/o".into()).expect("opens");

        outbox.put(jid(1), &run).expect("written");

        let parts = outbox.load(jid(1)).expect("read");
        assert_eq!(join_parts(&parts), run);
        assert!(parts[0].weight() > parts[0].body.len());
        assert_eq!(outbox.bytes(), parts[0].weight() as u64 + DIGEST_BYTES);
    }

    #[test]
    fn a_damaged_outcome_is_set_aside_and_reported() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = Outbox::open(disk.clone(), "/outbox".into()).expect("opens");
        outbox.put(jid(1), &outcome("a")).expect("written");
        let path = Path::new("/outbox").join(jid(1).to_string());
        let mut bytes = disk.read(&path, 1 << 20).expect("read").expect("the file exists");
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        disk.replace(&path, &bytes).expect("written");
        assert_eq!(join_parts(&outbox.load(jid(1)).expect("read")).kind, OutcomeKind::Interrupted);

        let aside = disk.read(&path.with_extension("aside"), 1 << 20).expect("read");
        assert_eq!(aside, Some(bytes), "the damaged file is saved for an operator");
    }

    #[test]
    fn an_oversized_state_run_keeps_every_result_with_shortened_diffs() {
        let diff = "é".repeat(RETURN_BYTES_MAX / 20);
        let entry = serde_json::json!({"result": true, "comment": "", "changes": {"diff": diff}});
        let results = (0..20).map(|n| (format!("file_|-{n}_|-{n}_|-managed"), entry.clone()));
        let mut outbox = Outbox::open(Arc::new(MemoryDisk::default()), "/o".into()).expect("opens");

        outbox.put(jid(1), &Outcome { value: results.collect(), ..outcome("") }).expect("written");

        let outcome = join_parts(&outbox.load(jid(1)).expect("read"));
        let results = outcome.value.as_object().expect("results");
        assert!(outcome.success && results.len() == 20);
        for entry in results.values() {
            let diff = entry["changes"]["diff"].as_str().expect("a diff");
            assert!(diff.starts_with("éé") && diff.ends_with("more bytes were omitted]"));
        }
    }

    #[test]
    fn an_oversized_return_becomes_a_failure_that_names_the_limit() {
        let disk = Arc::new(MemoryDisk::default());
        let mut outbox = Outbox::open(disk, "/outbox".into()).expect("opens");
        outbox.put(jid(1), &outcome(&"x".repeat(RETURN_BYTES_MAX))).expect("written");
        let outcome = join_parts(&outbox.load(jid(1)).expect("read"));
        assert!(!outcome.success);
        assert!(
            outcome.value.as_str().is_some_and(|text| text.contains("16777")),
            "{}",
            outcome.value
        );
    }
}
