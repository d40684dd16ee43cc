//! The syntax of lists that configuration files and command lines share.

/// Splits a comma-separated list into its items, trims them, and skips empty ones.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}
