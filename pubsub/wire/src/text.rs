//! Wording that is shared by the command line and the web UI.

use std::fmt::Display;

/// Formats a count of any unsigned type with its noun, such as `1 minion` or `3 minions`.
pub fn plural<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let suffix = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0_u64, 1, 2].map(|count| plural(count, "key")), ["0 keys", "1 key", "2 keys"]);
    }
}
