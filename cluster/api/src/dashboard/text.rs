//! Formatting of counts, durations and long text for pages.

use std::fmt::Display;
use std::time::Duration;

/// The placeholder for a value that is absent or unknown.
pub const NO_VALUE: &str = "–";

/// Formats a duration in a single unit, such as `250 ms` or `3 h`.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let millis = duration.as_millis();

    match seconds {
        0 if millis < 10 => format!("{:.1} ms", duration.as_secs_f64() * 1000.0),
        0 => format!("{millis} ms"),
        1..=9 => format!("{:.1} s", duration.as_secs_f64()),
        10..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Cuts `text` after `max_chars` characters, and appends an ellipsis if anything was cut.
pub fn truncate(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats a count of any unsigned type with its noun, such as `1 minion` or `3 minions`.
pub fn plural<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let suffix = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_shown_in_one_unit() {
        for (millis, expected) in [
            (0, "0.0 ms"),
            (7, "7.0 ms"),
            (250, "250 ms"),
            (2_500, "2.5 s"),
            (61_000, "61 s"),
            (600_000, "10 min"),
            (10_800_000, "3 h"),
            (864_000_000, "10 days"),
        ] {
            assert_eq!(duration(Duration::from_millis(millis)), expected);
        }
    }

    #[test]
    fn truncation_counts_characters_and_not_bytes() {
        assert_eq!(truncate("äöü", 2), "äö…");
        assert_eq!(truncate("äöü", 3), "äöü");
    }
}
