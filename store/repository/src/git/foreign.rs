//! A pack from a client, measured before git sees it (gitformat-pack(5)).
//!
//! A delta of 200 bytes can describe an object of gigabytes, which git would build in memory and
//! hash. Every object and every delta declares its size, and git refuses one that lies. So one pass
//! over the pack, in constant memory, tells what it expands to.

use crate::engine::RepositoryError;
use crate::stream::BUFFER_BYTES;
use flate2::{Decompress, FlushDecompress, Status};
use saltern_wire::files::FormatError;
use saltern_wire::limits::{OBJECT_BYTES_MAX, REPOSITORY_BYTES_MAX};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::time::Duration;

/// Most objects of one pack. Git keeps about 250 bytes for each.
const OBJECTS_MAX: u32 = 1_000_000;

/// Largest delta, and largest base and result of one, in bytes. Git has all three in memory
/// whenever it reads the object.
const DELTA_BYTES_MAX: u64 = 128 << 20;

/// The deltas of a pack may expand to so many bytes, and [`EXPANSION_FACTOR`] times the size of the
/// pack on top.
const EXPANSION_BYTES_MIN: u64 = 1 << 30;
const EXPANSION_FACTOR: u64 = 100;

/// Git gets this time for any pack, and one more second for each [`BYTES_PER_SECOND`] that the pack
/// expands to.
const INDEX_WITHIN_MIN: Duration = Duration::from_secs(300);
const BYTES_PER_SECOND: u64 = 4 << 20;

/// A delta begins with two sizes of at most ten bytes each.
const DELTA_HEADER_BYTES: usize = 20;

// The types of entries.
const COMMIT: u8 = 1;
const TREE: u8 = 2;
const BLOB: u8 = 3;
const TAG: u8 = 4;
const OFFSET_DELTA: u8 = 6;
const ID_DELTA: u8 = 7;

/// A pack whose cost is known to be within the limits.
pub struct ForeignPack {
    pub(super) file: File,
    file_bytes: u64,
    /// The content of the objects that are not deltas.
    plain_bytes: u64,
    /// The deltas, their results, and the bases that git may have to copy from the repository into
    /// the pack.
    delta_bytes: u64,
}

impl ForeignPack {
    /// Reads the pack in `file` from its beginning.
    ///
    /// # Errors
    ///
    /// [`RepositoryError::Refused`] if it is malformed, or would cost git too much memory or time.
    pub fn measure(mut file: File) -> Result<Self, RepositoryError> {
        file.rewind()?;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, file.try_clone()?);
        let mut pack =
            Self { file_bytes: file.metadata()?.len(), file, plain_bytes: 0, delta_bytes: 0 };

        let [signature, _version, count] =
            [take(&mut input)?, take(&mut input)?, take(&mut input)?];
        let count = u32::from_be_bytes(count);
        if signature != *b"PACK" {
            return Err(malformed());
        }

        if count > OBJECTS_MAX {
            return Err(RepositoryError::Refused(format!(
                "the push has {count} objects, and at most {OBJECTS_MAX} are taken at once: \
                 push older commits first"
            )));
        }

        let mut inflater = Inflater { state: Decompress::new(true), buffer: vec![0; BUFFER_BYTES] };
        for _ in 0..count {
            pack.add_entry(&mut input, &mut inflater)?;
        }

        pack.file.rewind()?;
        Ok(pack)
    }

    /// The most bytes that its objects can take on the disk of a master. Git does not keep every
    /// delta when it repacks.
    pub fn stored_bytes_max(&self) -> u64 {
        self.file_bytes + self.delta_bytes
    }

    /// How long git may take to index it.
    pub(super) fn index_within(&self) -> Duration {
        INDEX_WITHIN_MIN
            + Duration::from_secs((self.plain_bytes + self.delta_bytes) / BYTES_PER_SECOND)
    }

    fn add_entry(
        &mut self,
        input: &mut impl BufRead,
        inflater: &mut Inflater,
    ) -> Result<(), RepositoryError> {
        let [first] = take::<1>(input)?;
        let kind = (first >> 4) & 7;
        let high_bits = if first & 0x80 == 0 { 0 } else { take_number(input)? };
        let size = high_bits.saturating_mul(16) | u64::from(first & 0x0f);

        match kind {
            COMMIT | TREE | TAG if size > OBJECT_BYTES_MAX => {
                Err(RepositoryError::Refused(format!(
                    "a directory or commit has {size} bytes, and at most {OBJECT_BYTES_MAX} are \
                     parsed: split it"
                )))
            }
            COMMIT | TREE | TAG | BLOB => {
                self.plain_bytes = self.plain_bytes.saturating_add(size);
                self.check_expansion()?;
                inflater.skip(input, size).map(drop)
            }
            OFFSET_DELTA => {
                take_number(input)?;
                self.add_delta(input, inflater, size).map(drop)
            }
            ID_DELTA => {
                take::<20>(input)?;
                self.delta_bytes += self.add_delta(input, inflater, size)?;
                self.check_expansion()
            }
            _ => Err(malformed()),
        }
    }

    /// Adds a delta of `size` bytes and its result. Returns the size of its base.
    fn add_delta(
        &mut self,
        input: &mut impl BufRead,
        inflater: &mut Inflater,
        size: u64,
    ) -> Result<u64, RepositoryError> {
        check_delta(size)?;
        let header = inflater.skip(input, size)?;
        let mut header = header.as_slice();
        let base = check_delta(take_number(&mut header)?)?;
        let result = check_delta(take_number(&mut header)?)?;

        self.delta_bytes += size + result;
        self.check_expansion()?;
        Ok(base)
    }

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
            "the pack of {} bytes expands to more than {} MiB: push older commits first, \
             or use `saltern files push`",
            self.file_bytes,
            exceeded >> 20
        )))
    }
}

/// Passes over zlib streams. Their length is known only by inflating them.
struct Inflater {
    state: Decompress,
    buffer: Vec<u8>,
}

impl Inflater {
    /// Passes over one stream, which must hold `size` bytes, and returns the first of them.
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

fn check_delta(size: u64) -> Result<u64, RepositoryError> {
    if size <= DELTA_BYTES_MAX {
        return Ok(size);
    }

    Err(RepositoryError::Refused(format!(
        "the push has a delta for a file of {size} bytes, and masters take deltas up to {} MiB: \
         run `git config core.bigFileThreshold 100m` and `git repack -adf`, then push again",
        DELTA_BYTES_MAX >> 20
    )))
}

fn take<const N: usize>(input: &mut impl Read) -> Result<[u8; N], RepositoryError> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map_err(|_| malformed())?;
    Ok(bytes)
}

/// Takes a number of seven bits a byte, the lowest first. The top bit of a byte says that another
/// one follows.
fn take_number(input: &mut impl Read) -> Result<u64, RepositoryError> {
    let mut number = 0;
    for shift in (0..63).step_by(7) {
        let [byte] = take::<1>(input)?;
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
