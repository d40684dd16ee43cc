//! Batch jobs, which run on a limited number of minions at a time.
//!
//! The batch options are part of the job's record. The job that minions receive only has a flag
//! that marks it as batched. A minion is offered the job when a slot is free for it, and starts the
//! job once the cluster has confirmed that slot ([`SlotVerdict`]). The slots are replicated, so the
//! batch does not depend on any one master or on the operator's terminal staying alive.
//!
//! Each minion goes through the following stages. A slot becomes free again `wait_ms` after its
//! minion has finished.
//!
//! ```text
//!   held ──(a slot is free)──▶ waiting ──▶ accepted ──▶ returned …
//!     │                           └──(not accepted within the slot timeout)──▶ expired
//!     ├──(failhard, a minion failed)──▶ skipped
//!     └──(job kill)──▶ killed
//! ```

use crate::crypto::Signed;
use crate::job::Job;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// 100 %, in hundredths of a percent.
const HUNDRED_PERCENT: u32 = 100 * 100;

/// The number of minions that may run a batch job at the same time, either as a count or as a
/// percentage of the targeted minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9.]+%?$"))]
pub enum BatchSize {
    /// A fixed number of minions, at least 1.
    Minions(u32),
    /// A share of the targeted minions, in hundredths of a percent (1 to 10,000).
    Percentage(u32),
}

impl BatchSize {
    /// The size that gives every targeted minion a slot.
    pub const ALL: Self = Self::Percentage(HUNDRED_PERCENT);

    /// Returns the number of slots for a batch job that targets `minion_count` minions.
    ///
    /// A percentage is rounded down so that it is not exceeded, but the result is at least 1.
    pub fn slot_count(self, minion_count: u64) -> u64 {
        match self {
            Self::Minions(number) => u64::from(number).max(1),
            Self::Percentage(share) => {
                (minion_count.saturating_mul(share.into()) / u64::from(HUNDRED_PERCENT)).max(1)
            }
        }
    }

    /// Returns whether the size is at least one minion, or a percentage from 0.01 % to 100 %.
    pub fn is_valid(self) -> bool {
        match self {
            Self::Minions(number) => number > 0,
            Self::Percentage(share) => (1..=HUNDRED_PERCENT).contains(&share),
        }
    }
}

/// The error for a string that is not a valid batch size. It holds the first 40 characters of the
/// string.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid batch size {0:?}; use a number of minions, or a percentage such as 10% (up to 100%)"
)]
pub struct BatchSizeError(String);

impl FromStr for BatchSize {
    type Err = BatchSizeError;

    fn from_str(text: &str) -> Result<Self, BatchSizeError> {
        let invalid = || BatchSizeError(text.chars().take(40).collect());
        let is_digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let size = match text.strip_suffix('%') {
            None if is_digits(text) => Self::Minions(text.parse().map_err(|_| invalid())?),
            None => return Err(invalid()),
            Some(percent) => {
                // A percentage has at most two decimals, and is stored in hundredths.
                let (whole, fraction) = percent.split_once('.').unwrap_or((percent, "0"));
                if !is_digits(whole) || !is_digits(fraction) || fraction.len() > 2 {
                    return Err(invalid());
                }

                let hundredths: u32 = format!("{fraction:0<2}").parse().map_err(|_| invalid())?;
                let whole: u32 = whole.parse().map_err(|_| invalid())?;
                Self::Percentage(
                    whole
                        .checked_mul(100)
                        .and_then(|whole| whole.checked_add(hundredths))
                        .ok_or_else(invalid)?,
                )
            }
        };

        if size.is_valid() { Ok(size) } else { Err(invalid()) }
    }
}

impl fmt::Display for BatchSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minions(number) => write!(f, "{number}"),
            Self::Percentage(share) if share % 100 == 0 => write!(f, "{}%", share / 100),
            Self::Percentage(share) => {
                let text = format!("{}.{:02}", share / 100, share % 100);
                write!(f, "{}%", text.trim_end_matches('0'))
            }
        }
    }
}

impl Serialize for BatchSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BatchSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The batch options of a job submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// The number of minions that may run the job at the same time.
    pub size: BatchSize,
    /// The time that a slot stays empty after its minion has finished, in milliseconds. At most one
    /// day.
    #[serde(default)]
    pub wait_ms: u64,
    /// Whether the batch stops as soon as one minion fails.
    #[serde(default)]
    pub failhard: bool,
    /// The number of targeted minions from which the job runs as a batch. With fewer minions, they
    /// all run it at once.
    #[serde(default)]
    pub minions_min: u32,
}

impl fmt::Display for Batch {
    /// Describes the options for an operator, as in `25% at a time, stopping at the first failure`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at a time", self.size)?;
        if self.wait_ms > 0 {
            write!(f, ", with a pause of {}", crate::time::human_millis(self.wait_ms))?;
        }
        if self.failhard {
            f.write_str(", stopping at the first failure")?;
        }
        Ok(())
    }
}

/// The cluster's answer to a minion that claims its slot in a batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SlotVerdict {
    /// The minion holds the batch slot until its return is committed, and may start this job. The
    /// answer carries the job so that a minion that restarted after being offered the job can still
    /// run it.
    Confirmed(Signed<Job>),
    /// The minion holds the slot, but the job was killed since. It must not start the job, and
    /// still owes a return.
    Killed,
    /// The minion holds no slot and never will. It must not start the job, and owes no return.
    Denied,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_sizes_use_salts_syntax() {
        // Valid sizes survive a round trip through text and through JSON. `Percentage` counts
        // hundredths of a percent.
        for (text, size) in [
            ("1", BatchSize::Minions(1)),
            ("250", BatchSize::Minions(250)),
            ("10%", BatchSize::Percentage(1000)),
            ("0.5%", BatchSize::Percentage(50)),
            ("12.25%", BatchSize::Percentage(1225)),
            ("100%", BatchSize::Percentage(10_000)),
        ] {
            assert_eq!(text.parse(), Ok(size));
            assert_eq!(size.to_string(), text);
            let json = serde_json::to_value(size).expect("JSON");
            assert_eq!(serde_json::from_value::<BatchSize>(json).expect("the same"), size);
        }

        // The error for an invalid size quotes the input and gives an example.
        for text in [
            "",
            "0",
            "0%",
            "-1",
            "+1",
            "1.5",
            "101%",
            "%",
            "1.%",
            ".5%",
            "1.234%",
            "ten",
            "99999999999",
        ] {
            let message = text.parse::<BatchSize>().expect_err(text).to_string();
            assert!(message.contains(&format!("{text:?}")) && message.contains("10%"), "{message}");
        }
    }

    #[test]
    fn a_percentage_is_rounded_down_but_never_to_zero() {
        for (text, minion_count, expected) in [
            ("10%", 300, 30),
            ("10%", 309, 30),
            ("10%", 9, 1),
            ("100%", 7, 7),
            ("0.01%", 6000, 1),
            ("25", 3, 25),
        ] {
            assert_eq!(
                text.parse::<BatchSize>().expect("a size").slot_count(minion_count),
                expected,
                "{text} of {minion_count}"
            );
        }
    }
}
