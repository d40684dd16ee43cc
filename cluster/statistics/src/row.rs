//! A row as masters store and exchange it, and the two resolutions at which rows are kept.
//!
//! ```text
//!   version (1) │ time_ms (8) │ sampled_ms (8) │ schema (16) │ value │ value │ …
//! ```
//!
//! Nearly all values are small decimal numbers, such as a count or seconds in hundredths. Such a
//! value is one variable-length integer, whose low three bits give the number of decimal places.
//! Any other value takes nine bytes. Only the payload of a NaN is lost.

use saltern_wire::cast;
use saltern_wire::limits::{SERIES_MAX, STATISTICS_INTERVAL_MS_MAX};
use saltern_wire::statistics::{CollectorProblem, Schema, SchemaId};
use std::sync::Arc;
use std::time::Duration;

/// The length of the slots of [`Resolution::Coarse`], each of which keeps its earliest row.
pub const COARSE_STEP: Duration = Duration::from_millis(STATISTICS_INTERVAL_MS_MAX);

/// One hour, in milliseconds.
pub(crate) const HOUR_MS: u64 = 60 * 60 * 1000;
/// One day, in milliseconds.
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// The version of the encoding.
const VERSION: u8 = 1;
/// The factor for each number of decimal places.
const SCALES: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];
/// The number of low bits of a code that hold the number of decimal places.
const PLACES_BITS: u32 = 3;
/// The code of NaN. No decimal number has seven places.
const CODE_NAN: u64 = 0b0111;
/// The code that is followed by the eight bytes of an `f64`.
const CODE_RAW: u64 = 0b1111;
/// The bound below which an `f64` holds every integer, which is 2⁵³.
const EXACT_INTEGERS: f64 = 9_007_199_254_740_992.0;

/// The values of all series of one host at one moment, by the masters' clock.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredRow {
    /// The time of the sample by the masters' clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The time of the sample by the minion's clock, in milliseconds since the Unix epoch.
    pub sampled_ms: u64,
    /// The schema of `values`.
    pub schema: SchemaId,
    /// One value for each series of the schema. NaN means that the series had no value.
    pub values: Vec<f64>,
}

/// The newest row of a host, with everything that is needed to show it.
#[derive(Debug, Clone, PartialEq)]
pub struct Newest {
    /// The row.
    pub row: StoredRow,
    /// The series of the row's values.
    pub schema: Arc<Schema>,
    /// The time between two of the host's samples.
    pub interval: Duration,
    /// The sources that failed at this sample.
    pub problems: Vec<CollectorProblem>,
}

/// The density of the rows in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resolution {
    /// Every row, for two days.
    Fine,
    /// One row for each [`COARSE_STEP`], for 35 days.
    Coarse,
}

/// The fields of an encoded row that can be read without decoding its values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowHeader {
    pub(crate) time_ms: u64,
    pub(crate) sampled_ms: u64,
    pub(crate) schema: SchemaId,
}

impl Resolution {
    /// Returns how long rows are kept at this resolution, if the disk has room for them.
    pub fn retention(self) -> Duration {
        Duration::from_millis(match self {
            Self::Fine => 2 * DAY_MS,
            Self::Coarse => 35 * DAY_MS,
        })
    }
}

impl StoredRow {
    /// Encodes the row.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.time_ms.to_be_bytes());
        out.extend_from_slice(&self.sampled_ms.to_be_bytes());
        out.extend_from_slice(&self.schema.0);

        for &value in &self.values {
            let code = code_of(value);
            push_varint(&mut out, code);
            if code == CODE_RAW {
                out.extend_from_slice(&value.to_be_bytes());
            }
        }
        out
    }

    /// Decodes a row. Returns `None` if `bytes` is malformed or has too many values.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let RowHeader { time_ms, sampled_ms, schema } = RowHeader::take(&mut bytes)?;

        let mut values = Vec::new();
        while !bytes.is_empty() {
            if values.len() == SERIES_MAX {
                return None;
            }
            values.push(match take_varint(&mut bytes)? {
                CODE_NAN => f64::NAN,
                CODE_RAW => f64::from_be_bytes(take_array(&mut bytes)?),
                code => {
                    let places = cast::saturating::<usize>(code % (1 << PLACES_BITS));
                    (code >> PLACES_BITS) as f64 / SCALES.get(places)?
                }
            });
        }
        Some(Self { time_ms, sampled_ms, schema, values })
    }
}

impl RowHeader {
    /// Reads the header of an encoded row. Returns `None` if it is malformed.
    pub(crate) fn read(mut bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes)
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        if take_array::<1>(bytes)? != [VERSION] {
            return None;
        }
        Some(Self {
            time_ms: u64::from_be_bytes(take_array(bytes)?),
            sampled_ms: u64::from_be_bytes(take_array(bytes)?),
            schema: SchemaId(take_array(bytes)?),
        })
    }
}

/// Removes the first `N` bytes from `bytes` and returns them, or `None` if there are fewer.
pub(crate) fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

/// Returns the shortest code from which `value` is restored exactly.
fn code_of(value: f64) -> u64 {
    if value.is_nan() {
        return CODE_NAN;
    }

    for (places, scale) in (0..).zip(SCALES) {
        let scaled = (value * scale).round();
        if !(0.0..EXACT_INTEGERS).contains(&scaled) {
            break;
        }
        let digits = scaled as u64;
        if (digits as f64 / scale).to_bits() == value.to_bits() {
            return (digits << PLACES_BITS) | places;
        }
    }
    CODE_RAW
}

/// Appends `number` in LEB128: seven bits to a byte, with the high bit set if more bytes follow.
fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Removes a number in LEB128 from the start of `bytes`, or returns `None` if it does not end.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let [byte] = take_array::<1>(bytes)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn row(values: Vec<f64>) -> StoredRow {
        StoredRow { time_ms: 7, sampled_ms: 8, schema: SchemaId([9; 16]), values }
    }

    fn bits(row: &StoredRow) -> Vec<Option<u64>> {
        row.values.iter().map(|value| (!value.is_nan()).then(|| value.to_bits())).collect()
    }

    #[test]
    fn common_values_are_short() {
        let header_bytes = row(Vec::new()).encode().len();
        let bytes = |value| row(vec![value]).encode().len() - header_bytes;

        assert_eq!([0.0, f64::NAN, 0.42, 86_400.25, 8e9, -1.0].map(bytes), [1, 1, 2, 4, 6, 9]);
    }

    #[test]
    fn a_row_with_too_many_values_is_malformed() {
        assert!(StoredRow::decode(&row(vec![0.0; SERIES_MAX]).encode()).is_some());
        assert!(StoredRow::decode(&row(vec![0.0; SERIES_MAX + 1]).encode()).is_none());
    }

    proptest! {
        #[test]
        fn every_value_is_restored_exactly(raw: u64, digits: u32, large: u64) {
            let mut values = vec![f64::from_bits(raw), large as f64, -0.0, f64::INFINITY, f64::NAN];
            values.extend(SCALES.map(|scale| f64::from(digits) / scale));
            let written = row(values);

            let read = StoredRow::decode(&written.encode()).unwrap();

            prop_assert_eq!(bits(&read), bits(&written));
            prop_assert_eq!((read.time_ms, read.sampled_ms, read.schema), (7, 8, written.schema));
        }

        #[test]
        fn no_bytes_panic_the_decoder(tail: Vec<u8>) {
            StoredRow::decode(&[row(Vec::new()).encode(), tail].concat());
        }
    }
}
