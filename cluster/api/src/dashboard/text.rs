//! Formatting of absent values and long text for pages.

/// The placeholder for a value that is absent or unknown.
pub const NO_VALUE: &str = "–";

/// Cuts `text` after `max_chars` characters, and appends an ellipsis if anything was cut.
pub fn truncate(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_counts_characters_and_not_bytes() {
        assert_eq!(truncate("äöü", 2), "äö…");
        assert_eq!(truncate("äöü", 3), "äöü");
    }
}
