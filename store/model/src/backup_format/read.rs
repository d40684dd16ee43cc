//! Reads an archive incrementally. The caller pushes bytes in chunks of any size and gets back the
//! sections whose checksums were verified.

use super::{
    ArchiveEnd, ArchiveHead, FORMAT, HEADER_BYTES, KIND_END, KIND_HEAD, KIND_ROWS, MAGIC,
    SECTION_BYTES_MAX, SUM_BYTES, TABLE_BYTES_MAX, encode_header, initial_checksum,
    section_checksum,
};
use saltern_wire::codec::CodecError;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

/// The reason why a file is not a trustworthy archive. If the error names a position, everything
/// before that position is intact.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The file does not begin with the magic string.
    #[error(
        "the file is not a Saltern backup (it does not begin with \"saltern archive\"); use a file \
         written by `saltern backup save`"
    )]
    NotAnArchive,
    /// The archive was written by a newer program, in a format that this build cannot read.
    #[error(
        "the backup has format version {found}, but this program only reads up to version \
         {FORMAT}; use a newer version of Saltern"
    )]
    Newer {
        /// The format version found in the archive.
        found: u32,
    },
    /// A section is corrupt or out of place.
    #[error("the backup is corrupt in {place}: {reason}; use another backup")]
    Corrupt {
        /// The number of the section and its byte range in the file.
        place: SectionLocation,
        /// A description of the defect.
        reason: String,
    },
    /// The file ends before its end section is complete.
    #[error(
        "the backup is truncated at byte {at}, in {place}; copy it again or use another backup"
    )]
    Truncated {
        /// The length of the file, in bytes.
        at: u64,
        /// The incomplete section in which the file ends.
        place: SectionLocation,
    },
    /// Extra bytes follow the end section.
    #[error(
        "the backup has unexpected data after its end at byte {at}; copy it again or use another \
         backup"
    )]
    TrailingBytes {
        /// The offset in bytes at which the file should end.
        at: u64,
    },
    /// The checksums are correct, but the archive's signature does not prove that a master of the
    /// cluster wrote it.
    #[error(
        "the backup's signature is invalid: {0}; the file may have been tampered with, so use \
         another backup"
    )]
    Seal(String),
}

/// The location of a section in an archive file, for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SectionLocation {
    /// The number of the section. The head is section 0.
    pub section: u64,
    /// The section's byte range in the file. Without a valid header, the range covers only the
    /// bytes that were examined.
    pub bytes: Range<u64>,
}

impl fmt::Display for SectionLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "section {} (bytes {} to {})", self.section, self.bytes.start, self.bytes.end)
    }
}

/// A decoded section of an archive whose checksum was verified.
#[derive(Debug, Clone, PartialEq)]
pub enum ArchiveSection {
    /// The first section, which describes the archive.
    Head(Box<ArchiveHead>),
    /// A section with rows of one table.
    Rows {
        /// The table's name.
        table: String,
        /// The rows as (key, value) pairs, in key order.
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// The last section, with the totals and the signature.
    End(Box<ArchiveEnd>),
}

/// A summary of an archive that was read completely and whose signature is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedArchive {
    /// The first section, which describes the archive.
    pub head: ArchiveHead,
    /// The last section, with the row count of each table and the totals for operators.
    pub end: ArchiveEnd,
    /// The length of the archive, in bytes.
    pub bytes: u64,
    /// The number of sections, including the head and the end.
    pub sections: u64,
    /// The name of the master that wrote the archive, taken from its certificate.
    pub written_by: String,
}

/// An incremental reader that verifies an archive as its bytes arrive. After an error, every
/// further call returns the same error.
pub struct Reader {
    /// Received bytes that do not form a complete section yet.
    buffer: Vec<u8>,
    /// The offset in the file at which `buffer` begins.
    offset: u64,
    /// The number of the next section.
    next_section: u64,
    /// Whether the magic string has been read.
    has_read_magic: bool,
    /// The checksum of the previous section.
    previous_checksum: [u8; SUM_BYTES],
    head: Option<ArchiveHead>,
    /// The number of rows read so far, by table name.
    rows: BTreeMap<String, u64>,
    /// The table name and key of the last row, used to check the order of rows.
    last_row: Option<(String, Vec<u8>)>,
    /// The end section, once it has been read, and the checksum that its seal must name.
    end: Option<(ArchiveEnd, [u8; SUM_BYTES])>,
    failed: Option<ArchiveError>,
}

impl Default for Reader {
    fn default() -> Self {
        Self::new()
    }
}

impl Reader {
    /// Creates a reader that expects the start of an archive.
    pub fn new() -> Self {
        Self {
            buffer: Vec::new(),
            offset: 0,
            next_section: 0,
            has_read_magic: false,
            previous_checksum: initial_checksum(),
            head: None,
            rows: BTreeMap::new(),
            last_row: None,
            end: None,
            failed: None,
        }
    }

    /// Appends the next `bytes` of the file and returns the sections that they complete.
    ///
    /// Fails if the file is not an archive, has a newer format, has a corrupt section, or continues
    /// after its end section. The signature is only checked by [`Self::finish`].
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<ArchiveSection>, ArchiveError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        self.buffer.extend_from_slice(bytes);
        self.take_sections().inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Verifies and decodes all complete sections in the buffer, and removes them from it.
    ///
    /// An archive is a magic prefix followed by sections. Each section has a header, a body and a
    /// checksum that also covers the previous section's checksum.
    fn take_sections(&mut self) -> Result<Vec<ArchiveSection>, ArchiveError> {
        let mut sections = Vec::new();
        let mut used = 0;
        if !self.has_read_magic {
            let Some(magic) = self.buffer.get(..MAGIC.len()) else { return Ok(sections) };
            if magic != MAGIC {
                return Err(ArchiveError::NotAnArchive);
            }
            self.has_read_magic = true;
            used = MAGIC.len();
        }

        loop {
            // Nothing may follow the end section.
            if self.end.is_some() {
                if used < self.buffer.len() {
                    return Err(ArchiveError::TrailingBytes { at: self.offset + used as u64 });
                }
                break;
            }

            // Stop at the first incomplete section. Its bytes stay in the buffer.
            let rest = self.buffer.get(used..).unwrap_or_default();
            let Some((header_bytes, rest)) = rest.split_first_chunk::<HEADER_BYTES>() else {
                break;
            };
            let start = self.offset + used as u64;
            let (kind, len) = self.read_header(header_bytes, start)?;
            let section_len = HEADER_BYTES + len + SUM_BYTES;
            let Some(body) = rest.get(..len) else { break };
            let Some(stored_checksum) = rest.get(len..len + SUM_BYTES) else { break };

            // Verify the checksum before decoding the body.
            let location = SectionLocation {
                section: self.next_section,
                bytes: start..start + section_len as u64,
            };
            let expected = section_checksum(&self.previous_checksum, header_bytes, body);
            if expected != stored_checksum {
                return Err(ArchiveError::Corrupt {
                    place: location,
                    reason: "checksum mismatch".into(),
                });
            }

            let body = body.to_vec();
            sections.push(self.decode_section(kind, &body, &location)?);
            used += section_len;
            self.next_section += 1;
            self.previous_checksum = expected;
        }

        self.buffer.drain(..used);
        self.offset += used as u64;
        Ok(sections)
    }

    /// Verifies the header that begins at file offset `start`, and returns the section's kind and
    /// body length.
    fn read_header(
        &self,
        bytes: &[u8; HEADER_BYTES],
        start: u64,
    ) -> Result<(u8, usize), ArchiveError> {
        let corrupt = |reason: &str| {
            let place = SectionLocation {
                section: self.next_section,
                bytes: start..start + HEADER_BYTES as u64,
            };
            Err(ArchiveError::Corrupt { place, reason: reason.into() })
        };
        let [kind, .., l0, l1, l2, l3, _, _, _, _] = *bytes;
        let len = u32::from_be_bytes([l0, l1, l2, l3]);
        if encode_header(kind, self.next_section, len) != *bytes {
            return corrupt("the section header is damaged or belongs to another section");
        }
        if len as usize > SECTION_BYTES_MAX {
            return corrupt("the section exceeds the size limit");
        }
        Ok((kind, len as usize))
    }

    /// Decodes the body of a section, and checks that a section of this kind is allowed at this
    /// point.
    ///
    /// An archive has one head section, then sections with table rows, then an end section with the
    /// row counts and the signature.
    fn decode_section(
        &mut self,
        kind: u8,
        body: &[u8],
        location: &SectionLocation,
    ) -> Result<ArchiveSection, ArchiveError> {
        let corrupt = |reason: String| ArchiveError::Corrupt { place: location.clone(), reason };
        match (kind, &self.head) {
            (KIND_HEAD, None) => {
                let head: ArchiveHead = saltern_wire::decode(body)
                    .map_err(|error| from_codec_error(&error, corrupt))?;
                if head.format > FORMAT {
                    return Err(ArchiveError::Newer { found: head.format });
                }

                self.head = Some(head.clone());
                Ok(ArchiveSection::Head(Box::new(head)))
            }
            (KIND_ROWS, Some(_)) => {
                let (table, rows) =
                    parse_rows(body).ok_or_else(|| corrupt("the rows cannot be parsed".into()))?;
                self.count_rows(&table, &rows).map_err(corrupt)?;
                Ok(ArchiveSection::Rows { table, rows })
            }
            (KIND_END, Some(_)) => {
                let end: ArchiveEnd = saltern_wire::decode(body)
                    .map_err(|error| from_codec_error(&error, corrupt))?;
                if end.rows != self.rows {
                    return Err(corrupt(format!(
                        "the recorded row counts {:?} differ from the actual counts {:?}",
                        end.rows, self.rows
                    )));
                }

                // Keep the checksum of the preceding sections, which `finish` compares with the
                // signed one.
                self.end = Some((end.clone(), self.previous_checksum));
                Ok(ArchiveSection::End(Box::new(end)))
            }
            (kind, _) => Err(corrupt(format!("unexpected section of kind {kind}"))),
        }
    }

    /// Adds `rows` to the row count of `table`. Fails unless the row keys are strictly ascending
    /// and all rows of the table are contiguous in the archive.
    fn count_rows(&mut self, table: &str, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<(), String> {
        for (key, _) in rows {
            let in_order = match &self.last_row {
                Some((last_table, last_key)) if last_table == table => last_key < key,
                Some(_) | None => !self.rows.contains_key(table),
            };
            if !in_order {
                return Err(format!("a row of table {table} is out of order"));
            }

            self.last_row = Some((table.to_owned(), key.clone()));
            *self.rows.entry(table.to_owned()).or_default() += 1;
        }
        Ok(())
    }

    /// Completes reading after the last byte, verifies the signature, and returns a summary of the
    /// archive.
    ///
    /// Fails with the error of an earlier [`Self::push`], with `NotAnArchive` or `Truncated` if the
    /// file is incomplete, or with `Seal` unless a master of the archive's cluster signed it.
    pub fn finish(self) -> Result<VerifiedArchive, ArchiveError> {
        if let Some(failed) = self.failed {
            return Err(failed);
        }

        let length = self.offset + self.buffer.len() as u64;
        let (Some(head), Some((end, checksum))) = (self.head, self.end) else {
            let place = SectionLocation { section: self.next_section, bytes: self.offset..length };
            return Err(if self.has_read_magic {
                ArchiveError::Truncated { at: length, place }
            } else {
                ArchiveError::NotAnArchive
            });
        };

        // The CA must have certified the master that the head names as the writer.
        let seal_error = |reason: String| ArchiveError::Seal(reason);
        let certificate = end
            .certificate
            .verify(&head.ca)
            .map_err(|error| seal_error(format!("invalid certificate: {error}")))?;

        if (certificate.cluster, certificate.master) != (head.cluster, head.by) {
            return Err(seal_error(format!(
                "the signature was made by master {} of cluster {}, which is not the master that \
                 wrote the backup",
                certificate.master, certificate.cluster
            )));
        }

        // That master must have signed exactly the contents that were read.
        let seal = end
            .seal
            .verify(&certificate.public_key)
            .map_err(|error| seal_error(error.to_string()))?;
        if (seal.cluster, seal.sum) != (head.cluster, checksum)
            || seal.rows != end.rows
            || seal.counts != end.counts
        {
            return Err(seal_error("the signature was made for another backup".into()));
        }

        let written_by = certificate.name.clone();
        Ok(VerifiedArchive { head, end, bytes: length, sections: self.next_section, written_by })
    }
}

/// Converts a decoding error. A record from a newer build becomes `Newer`, and `corrupt` builds the
/// error for every other case.
fn from_codec_error(error: &CodecError, corrupt: impl Fn(String) -> ArchiveError) -> ArchiveError {
    match error {
        CodecError::Newer { found, .. } => ArchiveError::Newer { found: u32::from(*found) },
        CodecError::Short
        | CodecError::Kind { .. }
        | CodecError::Body { .. }
        | CodecError::Large { .. } => corrupt(error.to_string()),
    }
}

/// A table's name and its rows, as (key, value) pairs.
type Rows = (String, Vec<(Vec<u8>, Vec<u8>)>);

/// Parses the body of a section of rows. Returns `None` if the body is malformed or has no rows.
fn parse_rows(body: &[u8]) -> Option<Rows> {
    let (len, rest) = body.split_first()?;
    let (name, mut rest) = rest.split_at_checked(usize::from(*len))?;
    let name = std::str::from_utf8(name)
        .ok()
        .filter(|name| !name.is_empty() && name.len() <= TABLE_BYTES_MAX)?;

    let mut rows = Vec::new();
    while !rest.is_empty() {
        let (key, remaining) = split_field(rest)?;
        let (value, remaining) = split_field(remaining)?;
        rows.push((key.to_vec(), value.to_vec()));
        rest = remaining;
    }
    (!rows.is_empty()).then(|| (name.to_owned(), rows))
}

/// Splits off a field that is prefixed with its 4-byte length. Returns the field and the remaining
/// bytes, or `None` if `bytes` is too short.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)
}
