//! Measures the memory, descriptors, threads, children and disk use of a process.

use crate::check::usage::SAMPLE_INTERVAL;
use crate::real::client_context::ClientContext;
use anyhow::Context;
use saltern_history::Op;
use saltern_wire::cast;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A process that runs for the whole test.
pub(super) struct Measured {
    pub(super) name: String,
    pub(super) pid: u32,
    /// The process's data directory, if it has one.
    pub(super) data: Option<PathBuf>,
    /// The subdirectories that are measured separately, so that they cannot hide a leak in the
    /// smaller rest.
    pub(super) parts: &'static [&'static str],
}

impl Measured {
    /// Records samples in the history until the run stops.
    ///
    /// Fails if the process exits, because a restart would hide a leak.
    pub(super) async fn run(self, context: ClientContext) -> anyhow::Result<()> {
        let mut interval = tokio::time::interval(SAMPLE_INTERVAL);
        while context.stop.run_until_cancelled(interval.tick()).await.is_some() {
            let sample = self.sample().with_context(|| format!("cannot measure {}", self.name))?;
            context.history.note(&self.name, sample, 0, context.now());
        }
        Ok(())
    }

    fn sample(&self) -> anyhow::Result<Op> {
        let process = procfs::process::Process::new(self.pid.cast_signed())?;
        let status = process.status()?;

        // Pages of files are left out, because they come and go with the machine's other work.
        let resident_kib = status.rssanon.context("the process has exited")?;
        let memory_kib = resident_kib + status.vmswap.unwrap_or_default();
        let mut sizes_kib = BTreeMap::from([("memory".to_owned(), memory_kib)]);
        if let Some(data) = &self.data {
            sizes_kib.insert("disk".into(), disk_kib(data, self.parts));
            for part in self.parts {
                sizes_kib.insert(format!("disk for {part}"), disk_kib(&data.join(part), &[]));
            }
        }

        let others = procfs::process::all_processes()?.flatten();
        let children =
            others.filter(|other| other.stat().is_ok_and(|stat| stat.ppid == process.pid));
        let counts = BTreeMap::from([
            ("descriptors".to_owned(), cast::saturating::<u64>(process.fd_count()?)),
            ("threads".to_owned(), status.threads),
            ("children".to_owned(), cast::saturating::<u64>(children.count())),
        ]);
        Ok(Op::Usage { sizes_kib, counts })
    }
}

/// Returns the space that is allocated below `dir`, without its entries named in `excluded`. Files
/// that disappear meanwhile count as empty.
fn disk_kib(dir: &Path, excluded: &[&str]) -> u64 {
    let mut kib = 0;
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if excluded.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        let Ok(metadata) = entry.metadata() else { continue };

        // A block has 512 bytes.
        kib += metadata.blocks() / 2;
        if metadata.is_dir() {
            kib += disk_kib(&entry.path(), &[]);
        }
    }
    kib
}
