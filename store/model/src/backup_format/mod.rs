//! The archive format: a backup of a cluster's whole replicated state in one file.
//! `saltern backup` and `saltern-master restore` use it.
//!
//! An archive is a magic string followed by numbered sections:
//!
//! ```text
//!   "saltern archive\n"  16 bytes
//!   section 0    head    the cluster, its generation, the log index and the masters
//!   section 1…   rows    rows of one table, in key order; the tables follow each other
//!   last section end     the row count of each table, and the writing master's signature
//!
//!   section  = header │ body │ checksum (32 bytes)
//!   header   = kind (1) · zeros (3) · number (8) · body length (4) · CRC32C of these (4)
//!   checksum = BLAKE3 of the previous checksum, the header and the body
//! ```
//!
//! The checksums form a chain, which starts with the hash of the magic string. A section that was
//! changed, left out, moved or taken from another archive is therefore detected at its position,
//! and everything before it is known to be intact. A truncated file has no end section.
//!
//! The end section holds the seal, which is a master's signature over the last checksum, and that
//! master's certificate from the cluster's CA. So only a master of that cluster can have written
//! the file. Neither the writer nor the reader holds more than one section in memory.
//!
//! This module does not interpret rows, whose keys and values belong to the store. Data that is
//! encrypted in the replicated state (such as secrets) stays encrypted. Everything else in the file
//! is unencrypted.

mod read;
mod write;

pub use read::{ArchiveError, ArchiveSection, Reader, VerifiedArchive};
pub use write::Writer;

use saltern_wire::codec::Encoded;
use saltern_wire::crypto::identity::Statement;
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::id::{ClusterId, LogIndex, MasterId};
use saltern_wire::master::Certificate;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The magic string at the start of every archive.
pub const MAGIC: [u8; 16] = *b"saltern archive\n";

/// The version of the archive format that this build writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

/// The length of the header of a section in a backup archive, in bytes.
pub const HEADER_BYTES: usize = 20;

/// The length of the checksum that ends each section of a backup archive, in bytes.
pub const SUM_BYTES: usize = 32;

/// The target size of a section of table rows in a backup archive, in bytes. Each section has its
/// own checksum, so a corrupt byte can be located to within this size.
pub const SECTION_BYTES: usize = 256 * 1024;

/// The maximum length of a section's body in a backup archive, in bytes. It allows for a full
/// section plus one more table row of the largest size.
pub const SECTION_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum length of a table's name in a backup archive, in bytes.
pub const TABLE_BYTES_MAX: usize = 64;

/// The kind byte of the first section, which holds the [`ArchiveHead`].
const KIND_HEAD: u8 = 1;
/// The kind byte of a section that holds rows of one table.
const KIND_ROWS: u8 = 2;
/// The kind byte of the last section, which holds the [`ArchiveEnd`].
const KIND_END: u8 = 3;

/// The first section of an archive, which identifies the cluster and the point in its log that was
/// backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHead {
    /// The [`FORMAT`] of the program that wrote the archive. A reader checks it first, so that it
    /// can report a newer format as such.
    pub format: u32,
    /// The version of the program that wrote the archive.
    pub version: String,
    /// The id of the cluster that was backed up.
    pub cluster: ClusterId,
    /// The cluster's generation, a number that rises with every restore or recovery.
    pub generation: u64,
    /// The public key of the cluster's CA.
    pub ca: PublicKey,
    /// The log index of the backup. The archive reflects all entries up to this index and none
    /// after it.
    pub revision: LogIndex,
    /// The cluster's logical time at `revision`.
    pub time: LogicalTime,
    /// The master that wrote the archive.
    pub by: MasterId,
    /// The masters that were in the master list at that time.
    pub members: Vec<ArchiveMember>,
}

impl Encoded for ArchiveHead {
    const KIND: u8 = 90;
}

/// A master that belonged to the cluster when the archive was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveMember {
    /// The master's numeric id.
    pub id: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's region label.
    pub region: String,
    /// The master's zone label.
    pub zone: String,
}

/// The last section of an archive, with totals and the signature of the master that wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveEnd {
    /// The number of rows in the archive, by table name.
    pub rows: BTreeMap<String, u64>,
    /// Totals to show to operators: accepted and pending keys, jobs, returns, mine values, and so
    /// on.
    pub counts: BTreeMap<String, u64>,
    /// The writing master's signature, which covers the whole archive.
    pub seal: Signed<ArchiveSeal>,
    /// The certificate of the key that signed `seal`, issued by the cluster's CA.
    pub certificate: Signed<Certificate>,
}

impl Encoded for ArchiveEnd {
    const KIND: u8 = 91;
}

/// The statement that a master signs to vouch for the contents of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSeal {
    /// The id of the cluster that was backed up.
    pub cluster: ClusterId,
    /// The checksum of the last section before the end section. It depends on all earlier sections.
    #[serde(with = "serde_bytes")]
    pub sum: [u8; SUM_BYTES],
    /// The number of rows by table name, which must equal [`ArchiveEnd::rows`].
    pub rows: BTreeMap<String, u64>,
    /// The totals for operators, which must equal [`ArchiveEnd::counts`].
    pub counts: BTreeMap<String, u64>,
}

impl Encoded for ArchiveSeal {
    const KIND: u8 = 92;
}

impl Statement for ArchiveSeal {
    const CONTEXT: &'static str = "saltern archive";
}

/// Returns the checksum that the first section of an archive chains from, which is the hash of
/// [`MAGIC`].
fn initial_checksum() -> [u8; SUM_BYTES] {
    *blake3::hash(&MAGIC).as_bytes()
}

/// Computes a section's checksum from the previous section's checksum and its own header and body.
fn section_checksum(
    previous: &[u8; SUM_BYTES],
    header: &[u8; HEADER_BYTES],
    body: &[u8],
) -> [u8; SUM_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(previous).update(header).update(body);
    *hasher.finalize().as_bytes()
}

/// Encodes the header of section `number`, whose body is `len` bytes long.
fn encode_header(kind: u8, number: u64, len: u32) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[0] = kind;
    bytes[4..12].copy_from_slice(&number.to_be_bytes());
    bytes[12..16].copy_from_slice(&len.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[..16]);
    bytes[16..].copy_from_slice(&crc.to_be_bytes());
    bytes
}

#[cfg(test)]
mod tests;

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "wire-archive-head" => ArchiveHead,
    "wire-archive-end" => ArchiveEnd,
    "wire-archive-seal" => ArchiveSeal,
);
