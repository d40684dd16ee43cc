//! Writing a backup archive.
//!
//! An archive contains this master's replicated state and the usable revisions of files and pillar.
//! It is streamed in pieces, so it never has to fit in memory.

use saltern_consensus::pki::Credentials;
use saltern_fileserver::Files;
use saltern_fileserver::backup::Export;
use saltern_model::backup_format::{ArchiveHead, ArchiveMember, FORMAT, Writer};
use saltern_repository::RepositoryError;
use saltern_store::StoreError;
use saltern_wire::crypto::Signed;
use saltern_wire::files::TreeKind;
use saltern_wire::master::MasterRecord;
use saltern_wire::{LogIndex, LogicalTime};
use std::ops::ControlFlow;

/// The reason why an archive was not written completely.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveWriteError {
    /// The replicated tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A revision of files or pillar cannot be read.
    #[error(transparent)]
    Files(#[from] RepositoryError),
    /// This master has no replicated state yet, so there is nothing to back up.
    #[error(
        "cannot make a backup: this master has not caught up with its cluster yet; try again, or \
         use another master"
    )]
    NotBootstrapped,
    /// The receiver stopped reading.
    #[error(
        "the backup was aborted because its receiver stopped reading; run `saltern backup save` \
         again"
    )]
    ReceiverGone,
}

/// The summary of an archive that was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveSummary {
    /// The log index at which the archive was taken.
    pub revision: LogIndex,
    /// The cluster's logical time at that index.
    pub time: LogicalTime,
    /// The size of the archive in bytes.
    pub bytes: u64,
    /// The number of environments whose current revision is missing from the archive, because no
    /// master has it or this master's copy is corrupt.
    pub incomplete_environments: u64,
}

/// Writes the current replicated state and the usable revisions of files and pillar as a backup
/// archive, and passes it to `sink` one section at a time. `credentials` sign the archive.
///
/// Blocks until the archive is complete. The master continues to apply log entries meanwhile.
///
/// Fails with `ReceiverGone` if `sink` returns `Break`, with `NotBootstrapped` if this master has
/// no replicated state yet, and otherwise if the tables or a repository cannot be read.
pub fn write(
    files: &Files,
    credentials: &Credentials,
    sink: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>,
) -> Result<ArchiveSummary, ArchiveWriteError> {
    // Take a consistent view of the file revisions and the tables.
    let machine = files.consensus().group().machine();
    let revisions = Export::begin(files);
    let export = machine.snapshots().export(machine.tables())?;
    let signed = export.master_list().ok_or(ArchiveWriteError::NotBootstrapped)?;
    let master_list = signed.verify(&credentials.ca).map_err(|error| StoreError::Corrupt {
        what: "the stored master list".into(),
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

    // Write the header, and then the rows of all tables.
    let mut bytes = 0;
    let mut emit = |piece: Vec<u8>| {
        bytes += piece.len() as u64;
        sink(piece)
    };
    let (mut writer, header) = Writer::new(&head);
    if emit(header).is_break() {
        return Err(ArchiveWriteError::ReceiverGone);
    }

    // The writer collects rows, and returns a section whenever one is full.
    let mut write_row =
        |table: &'static str, key: &[u8], value: &[u8]| match writer.add_row(table, key, value) {
            Some(section) => emit(section),
            None => ControlFlow::Continue(()),
        };

    let mut counts = export.visit_rows(&mut write_row)?.ok_or(ArchiveWriteError::ReceiverGone)?;

    // Append the usable revisions of each tree, and count the environments whose current revision
    // is missing.
    let mut incomplete_environments = 0;
    for tree in TreeKind::ALL {
        let usable = export.usable_revisions(tree);
        let commits = revisions.select(tree, &usable)?;
        for record in machine.tables().environments().iter().filter(|record| record.tree == tree) {
            if usable.contains(&record.current.commit) && !commits.contains(&record.current.commit)
            {
                tracing::error!(
                    %tree,
                    environment = %record.name,
                    "this backup is incomplete: the current revision of an environment is lost or \
                     corrupt; push its files again, then make a new backup"
                );
                incomplete_environments += 1;
                counts.insert("environments_lacking".into(), incomplete_environments);
            }
        }

        revisions
            .write_rows(tree, &commits, &mut write_row)?
            .continue_value()
            .ok_or(ArchiveWriteError::ReceiverGone)?;
        counts.insert(format!("{tree}_revisions"), commits.len() as u64);
    }

    // Finish with the counts and this master's signature.
    let certificate = credentials.certificate.clone();
    let trailer =
        writer.finish(counts, certificate, |seal| Signed::new(seal, &credentials.identity));
    if emit(trailer).is_break() {
        return Err(ArchiveWriteError::ReceiverGone);
    }

    Ok(ArchiveSummary { revision: head.revision, time: head.time, bytes, incomplete_environments })
}

fn member(record: &MasterRecord) -> ArchiveMember {
    ArchiveMember {
        id: record.id,
        name: record.name.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
    }
}
