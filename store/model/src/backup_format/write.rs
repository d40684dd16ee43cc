//! Writes an archive incrementally. The caller adds rows one by one and gets back each section when
//! it is full.

use super::{
    ArchiveEnd, ArchiveHead, ArchiveSeal, KIND_END, KIND_HEAD, KIND_ROWS, MAGIC, SECTION_BYTES,
    SUM_BYTES, encode_header, initial_checksum, section_checksum,
};
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::id::ClusterId;
use saltern_wire::master::Certificate;
use std::collections::BTreeMap;

/// An incremental writer of an archive. It does no I/O, but returns the bytes for the caller to
/// store.
pub struct Writer {
    cluster: ClusterId,
    /// The number of the next section.
    next_section: u64,
    /// The checksum of the previous section.
    previous_checksum: [u8; SUM_BYTES],
    /// The table of the rows in `body`.
    table: &'static str,
    /// The body of the section that is being filled.
    body: Vec<u8>,
    /// The number of rows added so far, by table name.
    rows: BTreeMap<String, u64>,
}

impl Writer {
    /// Starts an archive. Returns the writer and the first bytes of the file, which are the magic
    /// string and the head section.
    pub fn new(head: &ArchiveHead) -> (Self, Vec<u8>) {
        let cluster = head.cluster;
        let before = initial_checksum();
        let mut writer = Self {
            cluster,
            next_section: 0,
            previous_checksum: before,
            table: "",
            body: Vec::new(),
            rows: BTreeMap::new(),
        };
        let mut bytes = MAGIC.to_vec();
        bytes.extend(writer.encode_section(KIND_HEAD, &saltern_wire::encode(head)));
        (writer, bytes)
    }

    /// Adds a row. Returns the bytes of the previous section if this row starts a new one.
    ///
    /// The caller must add all rows of a table together, in ascending key order.
    pub fn add_row(&mut self, table: &'static str, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let full =
            self.body.len() >= SECTION_BYTES || (self.table != table && !self.body.is_empty());
        let section = full.then(|| self.flush());

        // The body of a section begins with the table's name.
        if self.body.is_empty() {
            self.table = table;
            self.body.push(cast::saturating::<u8>(table.len()));
            self.body.extend_from_slice(table.as_bytes());
        }

        for part in [key, value] {
            self.body.extend_from_slice(&cast::saturating::<u32>(part.len()).to_be_bytes());
            self.body.extend_from_slice(part);
        }

        *self.rows.entry(table.to_owned()).or_default() += 1;
        section
    }

    /// Completes the archive and returns its remaining bytes.
    ///
    /// `counts` are totals to show to operators, such as the number of jobs. `sign` receives the
    /// archive's final checksum and totals, and must sign them with the master's key that
    /// `certificate` names.
    pub fn finish(
        mut self,
        counts: BTreeMap<String, u64>,
        certificate: Signed<Certificate>,
        sign: impl FnOnce(&ArchiveSeal) -> Signed<ArchiveSeal>,
    ) -> Vec<u8> {
        let mut bytes = if self.body.is_empty() { Vec::new() } else { self.flush() };
        let rows = std::mem::take(&mut self.rows);
        let seal = ArchiveSeal {
            cluster: self.cluster,
            sum: self.previous_checksum,
            rows: rows.clone(),
            counts: counts.clone(),
        };

        let end = ArchiveEnd { rows, counts, seal: sign(&seal), certificate };
        bytes.extend(self.encode_section(KIND_END, &saltern_wire::encode(&end)));
        bytes
    }

    /// Returns the buffered rows as an encoded section, and empties the buffer.
    fn flush(&mut self) -> Vec<u8> {
        let body = std::mem::take(&mut self.body);
        self.encode_section(KIND_ROWS, &body)
    }

    /// Wraps `body` in a header and a checksum, and advances the checksum chain.
    fn encode_section(&mut self, kind: u8, body: &[u8]) -> Vec<u8> {
        let header = encode_header(kind, self.next_section, cast::saturating::<u32>(body.len()));
        let sum = section_checksum(&self.previous_checksum, &header, body);
        self.next_section += 1;
        self.previous_checksum = sum;
        [header.as_slice(), body, &sum].concat()
    }
}
