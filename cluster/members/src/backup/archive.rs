//! Writes the truth of this master, with its usable revisions of files and pillar, as an archive,
//! piece by piece.

use saltern_consensus::pki::Credentials;
use saltern_fileserver::Files;
use saltern_fileserver::backup::Export;
use saltern_repository::RepositoryError;
use saltern_store::StoreError;
use saltern_wire::archive::{ArchiveHead, ArchiveMember, FORMAT, Writer};
use saltern_wire::crypto::Signed;
use saltern_wire::files::TreeKind;
use saltern_wire::master::MasterRecord;
use saltern_wire::{LogIndex, LogicalTime};
use std::ops::ControlFlow;

/// Why an archive was not written to its end.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveWriteError {
    /// The truth cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A revision cannot be read.
    #[error(transparent)]
    Files(#[from] RepositoryError),
    /// There is nothing to back up.
    #[error("this master has not caught up with its cluster yet: try again, or ask another one")]
    NotBootstrapped,
    /// The receiver stopped reading.
    #[error("the archive's receiver has gone away")]
    Unwanted,
}

/// What was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The point in the log.
    pub revision: LogIndex,
    /// The truth's time at that point.
    pub time: LogicalTime,
    /// Length, in bytes.
    pub bytes: u64,
    /// Environments whose current revision is not in it: no master has it, or this one's copy is
    /// corrupt.
    pub environments_lacking: u64,
}

/// Writes the truth as it is now to `sink`, a section at a time, and stops when `sink` says so.
/// Blocks for as long as it takes; entries are applied meanwhile.
pub fn write(
    files: &Files,
    credentials: &Credentials,
    sink: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>,
) -> Result<Written, ArchiveWriteError> {
    let machine = files.consensus().group().machine();
    let revisions = Export::begin(files);
    let export = machine.snapshots().export(machine.tables())?;
    let signed = export.master_list().ok_or(ArchiveWriteError::NotBootstrapped)?;
    let master_list = signed.verify(&credentials.ca).map_err(|error| StoreError::Corrupt {
        what: "the master list in the tables".into(),
        cause: error.to_string(),
    })?;

    let head = ArchiveHead {
        format: FORMAT,
        version: env!("CARGO_PKG_VERSION").into(),
        cluster: master_list.cluster,
        generation: master_list.generation,
        ca: credentials.ca,
        revision: export.revision(),
        time: export.time(),
        by: credentials.master,
        members: master_list.masters.iter().map(member).collect(),
    };

    let mut bytes = 0;
    let mut pass = |piece: Vec<u8>| {
        bytes += piece.len() as u64;
        sink(piece)
    };
    let (mut writer, begin) = Writer::new(&head);
    if pass(begin).is_break() {
        return Err(ArchiveWriteError::Unwanted);
    }

    let mut row =
        |table: &'static str, key: &[u8], value: &[u8]| match writer.row(table, key, value) {
            Some(section) => pass(section),
            None => ControlFlow::Continue(()),
        };

    let mut counts = export.rows(&mut row)?.ok_or(ArchiveWriteError::Unwanted)?;
    let mut environments_lacking = 0;
    for tree in TreeKind::ALL {
        let usable = export.usable(tree);
        let commits = revisions.select(tree, &usable)?;
        for record in machine.tables().environments().iter().filter(|record| record.tree == tree) {
            if usable.contains(&record.current.commit) && !commits.contains(&record.current.commit)
            {
                tracing::error!(%tree, environment = %record.name, "this archive lacks a current revision that is lost or corrupt");
                environments_lacking += 1;
                counts.insert("environments_lacking".into(), environments_lacking);
            }
        }

        revisions
            .rows(tree, &commits, &mut row)?
            .continue_value()
            .ok_or(ArchiveWriteError::Unwanted)?;
        counts.insert(format!("{tree}_revisions"), commits.len() as u64);
    }

    let certificate = credentials.certificate.clone();
    let end = writer.finish(counts, certificate, |seal| Signed::new(seal, &credentials.identity));
    if pass(end).is_break() {
        return Err(ArchiveWriteError::Unwanted);
    }

    Ok(Written { revision: head.revision, time: head.time, bytes, environments_lacking })
}

fn member(record: &MasterRecord) -> ArchiveMember {
    ArchiveMember {
        id: record.id,
        name: record.name.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
    }
}
