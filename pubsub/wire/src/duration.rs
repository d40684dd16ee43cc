//! Parses the durations that operators write, such as `90`, `90s`, `5m`, `12h`, `7d`, `2w` and
//! `250ms`.

use std::time::Duration;

/// The longest accepted duration, in days. It is longer than any job needs to stay queued, and
/// short enough that adding it to a date cannot overflow.
const DAYS_MAX: u64 = 366;

/// The reason why a string is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is not a whole number followed by an optional known unit.
    #[error(
        "invalid duration {0:?}; use a whole number followed by ms, s, m, h, d or w, for example \
         90s or 7d"
    )]
    Malformed(String),
    /// The duration is longer than 366 days.
    #[error("duration {0:?} exceeds the limit of {DAYS_MAX} days")]
    TooLong(String),
}

/// Parses a duration such as `90s` or `7d`. A number without a unit means seconds.
///
/// Fails if the text is malformed or the duration is longer than 366 days.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let unit_ms: u64 = match unit {
        "ms" => 1,
        "" | "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        "w" => 7 * 86_400_000,
        _ => return Err(DurationError::Malformed(text.into())),
    };

    if number.is_empty() {
        return Err(DurationError::Malformed(text.into()));
    }

    let milliseconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_ms));
    match milliseconds {
        Some(milliseconds) if milliseconds <= DAYS_MAX * 86_400_000 => {
            Ok(Duration::from_millis(milliseconds))
        }
        _ => Err(DurationError::TooLong(text.into())),
    }
}

/// Writes a duration of `millis` milliseconds in the largest unit that [`parse`] reads back
/// exactly, such as `5m` or `1500ms`.
pub fn write_millis(millis: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let exact = units.into_iter().find(|(_, unit_ms)| millis.is_multiple_of(*unit_ms));
    let (unit, unit_ms) = exact.unwrap_or(("ms", 1));
    format!("{}{unit}", millis / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_in_every_unit_and_invalid_ones_fail() {
        for (text, ms) in [
            ("0", 0),
            ("90", 90_000),
            ("90s", 90_000),
            ("250ms", 250),
            ("5m", 300_000),
            ("12h", 43_200_000),
            ("7d", 604_800_000),
            ("2w", 1_209_600_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }

        for bad in ["", "s", "-5s", "5x", "1.5h", "5 m", "ten"] {
            assert_eq!(parse(bad), Err(DurationError::Malformed(bad.into())));
        }

        for long in ["367d", "99999999999999999999", "18446744073709551615w"] {
            assert_eq!(parse(long), Err(DurationError::TooLong(long.into())));
        }
    }
}
