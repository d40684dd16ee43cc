//! The wording and shortening of texts that operators read.

use std::fmt::Display;

/// Formats a count of any unsigned type with its noun, such as `1 minion` or `3 minions`.
pub fn plural<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let suffix = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

/// Cuts `text` after `chars_max` characters, and appends an ellipsis if anything was cut.
pub fn truncate(text: &str, chars_max: usize) -> String {
    let end = text.char_indices().nth(chars_max).map_or(text.len(), |(end, _)| end);
    truncate_bytes(text, end)
}

/// Keeps the whole characters within the first `bytes_max` bytes of `text`, and appends an ellipsis
/// if anything was cut.
///
/// The state machine stores such texts, so the result must be the same in all versions.
pub fn truncate_bytes(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes_max)])
}

/// Shortens `text` to `width` characters, the last of which is an ellipsis if anything was cut.
pub fn fit_width(text: &str, width: usize) -> String {
    let fits = text.chars().nth(width).is_none();
    truncate(text, if fits { width } else { width.saturating_sub(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0_u64, 1, 2].map(|count| plural(count, "key")), ["0 keys", "1 key", "2 keys"]);
    }

    #[test]
    fn only_long_texts_are_cut_and_never_inside_a_character() {
        assert_eq!([truncate("äöü", 2), truncate("äöü", 3)], ["äö…", "äöü"]);
        assert_eq!([truncate_bytes("äöü", 5), truncate_bytes("äöü", 6)], ["äö…", "äöü"]);
        assert_eq!([fit_width("äöü", 2), fit_width("äöü", 3)], ["ä…", "äöü"]);
    }
}
