//! Measures a pack from a client before git processes it (see gitformat-pack(5)).
//!
//! A delta of 200 bytes can describe an object of gigabytes, which git would build in memory and
//! hash. Every object and every delta declares its size, and git rejects a wrong declaration. One
//! pass over the pack, in constant memory, therefore shows how far the pack expands.

use crate::engine::RepositoryError;
use crate::stream::BUFFER_BYTES;
use flate2::{Decompress, FlushDecompress, Status};
use saltern_wire::files::FormatError;
use saltern_wire::limits::{OBJECT_BYTES_MAX, REPOSITORY_BYTES_MAX};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::time::Duration;

/// The maximum number of objects in one pack. Git needs about 250 bytes of memory for each.
const OBJECTS_MAX: u32 = 1_000_000;

/// The maximum size of a delta, of its base and of its result, in bytes. Git keeps all three in
/// memory whenever it reads the object.
const DELTA_BYTES_MAX: u64 = 128 << 20;

/// The number of bytes to which the deltas of any pack may expand. A pack gets [`EXPANSION_FACTOR`]
/// times its own size in addition.
const EXPANSION_BYTES_MIN: u64 = 1 << 30;
/// The additional bytes to which deltas may expand, per byte of the pack.
const EXPANSION_FACTOR: u64 = 100;

/// The time that git gets to index any pack. It gets one more second for every [`BYTES_PER_SECOND`]
/// bytes that the pack expands to.
const INDEX_TIMEOUT_MIN: Duration = Duration::from_secs(300);
/// The slowest speed at which git is assumed to index a pack, for computing its timeout.
const BYTES_PER_SECOND: u64 = 4 << 20;

/// The maximum length of a delta's header, which is two sizes of at most ten bytes each.
const DELTA_HEADER_BYTES: usize = 20;

// The type codes of pack entries.
const COMMIT: u8 = 1;
const TREE: u8 = 2;
const BLOB: u8 = 3;
const TAG: u8 = 4;
const OFFSET_DELTA: u8 = 6;
const ID_DELTA: u8 = 7;

/// A git pack from a client whose cost in memory and time has been checked against the limits.
pub struct UntrustedPack {
    pub(super) file: File,
    file_bytes: u64,
    /// The total uncompressed size of the objects that are not deltas.
    plain_bytes: u64,
    /// The total size of the deltas, their results, and the bases that git may have to copy from
    /// the repository into the pack.
    delta_bytes: u64,
}

impl UntrustedPack {
    /// Reads the whole pack in `file` and computes how far it expands.
    ///
    /// Fails with [`RepositoryError::Refused`] if the pack is malformed, or would cost git too much
    /// memory or time.
    pub fn measure(mut file: File) -> Result<Self, RepositoryError> {
        file.rewind()?;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, file.try_clone()?);
        let mut pack =
            Self { file_bytes: file.metadata()?.len(), file, plain_bytes: 0, delta_bytes: 0 };

        let [signature, _version, count] =
            [read_bytes(&mut input)?, read_bytes(&mut input)?, read_bytes(&mut input)?];
        let count = u32::from_be_bytes(count);
        if signature != *b"PACK" {
            return Err(malformed());
        }

        if count > OBJECTS_MAX {
            return Err(RepositoryError::Refused(format!(
                "the push has {count} git objects, which exceeds the limit of {OBJECTS_MAX} for \
                 one push; push older commits first"
            )));
        }

        // Add up the entries. Each one fails as soon as a limit is exceeded.
        let mut inflater = Inflater { state: Decompress::new(true), buffer: vec![0; BUFFER_BYTES] };
        for _ in 0..count {
            pack.add_entry(&mut input, &mut inflater)?;
        }

        pack.file.rewind()?;
        Ok(pack)
    }

    /// Returns the maximum number of bytes that the pack's objects can take on a master's disk.
    /// Deltas count as expanded, because git does not keep every delta when it repacks.
    pub fn stored_bytes_max(&self) -> u64 {
        self.file_bytes + self.delta_bytes
    }

    /// Returns the time limit for git to index this pack.
    pub(super) fn index_timeout(&self) -> Duration {
        INDEX_TIMEOUT_MIN
            + Duration::from_secs((self.plain_bytes + self.delta_bytes) / BYTES_PER_SECOND)
    }

    /// Reads one pack entry from `input` and adds its size to the totals. Fails if it is malformed
    /// or exceeds a limit.
    fn add_entry(
        &mut self,
        input: &mut impl BufRead,
        inflater: &mut Inflater,
    ) -> Result<(), RepositoryError> {
        // The first byte has a continuation bit, three bits of type and the low four bits of size.
        let [first] = read_bytes::<1>(input)?;
        let kind = (first >> 4) & 7;
        let high_bits = if first & 0x80 == 0 { 0 } else { read_varint(input)? };
        let size = high_bits.saturating_mul(16) | u64::from(first & 0x0f);

        match kind {
            COMMIT | TREE | TAG if size > OBJECT_BYTES_MAX => {
                Err(RepositoryError::Refused(format!(
                    "a directory listing or commit in the push has {size} bytes, which exceeds \
                     the limit of {OBJECT_BYTES_MAX}; split the directory, or shorten the commit \
                     message"
                )))
            }
            COMMIT | TREE | TAG | BLOB => {
                self.plain_bytes = self.plain_bytes.saturating_add(size);
                self.check_expansion()?;
                inflater.skip(input, size).map(drop)
            }
            OFFSET_DELTA => {
                // Skip the offset of the base, which is in this pack and is already counted.
                read_varint(input)?;
                self.add_delta(input, inflater, size).map(drop)
            }
            ID_DELTA => {
                // Skip the 20-byte id of the base. Git may copy the base from the repository, so
                // count its size, which `add_delta` returns.
                read_bytes::<20>(input)?;
                self.delta_bytes += self.add_delta(input, inflater, size)?;
                self.check_expansion()
            }
            _ => Err(malformed()),
        }
    }

    /// Reads a delta of `size` bytes, and adds it and its result to the totals. Returns the size of
    /// its base.
    fn add_delta(
        &mut self,
        input: &mut impl BufRead,
        inflater: &mut Inflater,
        size: u64,
    ) -> Result<u64, RepositoryError> {
        check_delta(size)?;
        let header = inflater.skip(input, size)?;
        let mut header = header.as_slice();
        let base = check_delta(read_varint(&mut header)?)?;
        let result = check_delta(read_varint(&mut header)?)?;

        self.delta_bytes += size + result;
        self.check_expansion()?;
        Ok(base)
    }

    /// Fails with `Refused` if the deltas so far, or all objects together, expand beyond their
    /// limit.
    fn check_expansion(&self) -> Result<(), RepositoryError> {
        let deltas_max = EXPANSION_BYTES_MIN + EXPANSION_FACTOR * self.file_bytes;
        let exceeded = if self.delta_bytes > deltas_max {
            deltas_max
        } else if self.plain_bytes.saturating_add(self.delta_bytes) > REPOSITORY_BYTES_MAX {
            REPOSITORY_BYTES_MAX
        } else {
            return Ok(());
        };

        Err(RepositoryError::Refused(format!(
            "the push of {} bytes exceeds the limit of {} MiB when decompressed; push older \
             commits first, or use `saltern files push`",
            self.file_bytes,
            exceeded >> 20
        )))
    }
}

/// A decompressor for skipping zlib streams, whose compressed length can only be found by inflating
/// them.
struct Inflater {
    state: Decompress,
    buffer: Vec<u8>,
}

impl Inflater {
    /// Skips one zlib stream, which must inflate to exactly `size` bytes. Returns the first
    /// inflated bytes, enough for a delta's header.
    fn skip(&mut self, input: &mut impl BufRead, size: u64) -> Result<Vec<u8>, RepositoryError> {
        self.state.reset(true);
        let mut header = Vec::new();
        loop {
            let in_before = self.state.total_in();
            let out_before = self.state.total_out();
            let status =
                self.state.decompress(input.fill_buf()?, &mut self.buffer, FlushDecompress::None);
            let consumed = (self.state.total_in() - in_before) as usize;
            let produced = (self.state.total_out() - out_before) as usize;
            input.consume(consumed);
            header.extend(&self.buffer[..produced.min(DELTA_HEADER_BYTES - header.len())]);

            match status {
                Ok(Status::StreamEnd) if self.state.total_out() == size => return Ok(header),
                Ok(Status::Ok | Status::BufError)
                    if self.state.total_out() <= size && consumed + produced > 0 => {}
                Ok(_) | Err(_) => return Err(malformed()),
            }
        }
    }
}

/// Returns `size`, or fails with `Refused` if it is too large for a delta, its base or its result.
fn check_delta(size: u64) -> Result<u64, RepositoryError> {
    if size <= DELTA_BYTES_MAX {
        return Ok(size);
    }

    Err(RepositoryError::Refused(format!(
        "the push has a git delta for a file of {size} bytes, which exceeds the limit of {} MiB; \
         run `git config core.bigFileThreshold 100m` and `git repack -adf`, then push again",
        DELTA_BYTES_MAX >> 20
    )))
}

fn read_bytes<const N: usize>(input: &mut impl Read) -> Result<[u8; N], RepositoryError> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map_err(|_| malformed())?;
    Ok(bytes)
}

/// Reads a variable-length integer with seven bits per byte, lowest bits first. A set top bit means
/// that another byte follows.
fn read_varint(input: &mut impl Read) -> Result<u64, RepositoryError> {
    let mut number = 0;
    for shift in (0..63).step_by(7) {
        let [byte] = read_bytes::<1>(input)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(malformed())
}

fn malformed() -> RepositoryError {
    FormatError::Malformed("pack").into()
}
