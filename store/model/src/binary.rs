//! The records of the minion binaries that the masters store. [`saltern_wire::binary`] explains how
//! they are stored.

use crate::environment::EnvironmentRecord;
use saltern_wire::LogicalTime;
use saltern_wire::binary::{Architecture, BinaryId};
use saltern_wire::files::{ObjectId, Source, SourceKind, TreeKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A minion binary that the masters store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BinaryRecord {
    /// The SHA-256 of the binary.
    pub sha256: BinaryId,
    /// The processor architecture that the binary was built for.
    pub architecture: Architecture,
    /// The description that was given with the upload, such as the version.
    pub description: String,
    /// The cluster time of the upload.
    pub uploaded: LogicalTime,
    /// The admin who uploaded the binary.
    pub by: String,
    /// The git commit that holds the binary on the masters.
    pub commit: ObjectId,
}

/// A minion binary, with the masters that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BinaryView {
    /// The binary.
    pub binary: BinaryRecord,
    /// The names of the reachable masters that have the binary on disk.
    pub masters: Vec<String>,
}

impl BinaryRecord {
    /// Returns the binary that the environment `record` holds, or `None` if it is an environment of
    /// another tree.
    pub fn of(record: &EnvironmentRecord) -> Option<Self> {
        if record.tree != TreeKind::Binaries {
            return None;
        }

        let revision = &record.current;
        Some(Self {
            sha256: record.name.as_str().parse().ok()?,
            architecture: architecture_of(&revision.sources)?,
            description: revision.subject.clone(),
            uploaded: revision.time,
            by: revision.by.clone(),
            commit: revision.commit,
        })
    }
}

/// Returns the source of the revision `commit`, which holds a binary for this architecture.
pub fn source_of(architecture: Architecture, commit: ObjectId) -> Source {
    Source {
        kind: SourceKind::Directory,
        name: architecture.as_str().into(),
        rank: 0,
        layer: commit,
        commit: None,
        master: None,
        top_file: None,
    }
}

/// Returns the architecture of a revision with `sources`, or `None` if they are not those of a
/// binary.
pub fn architecture_of(sources: &[Source]) -> Option<Architecture> {
    let [source] = sources else { return None };
    Architecture::ALL.into_iter().find(|known| known.as_str() == source.name)
}
