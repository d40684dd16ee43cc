//! Percent-encoding for the paths and queries of requests (RFC 3986, section 2).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The bytes that are encoded: all but the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes `text` as one segment of a path, or as one name or value of a query.
pub fn segment(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Builds the query string `name=value&…` from `parameters`, percent-encoding each name and value.
pub fn query(parameters: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!("{}={}", segment(name), segment(value));
    parameters.iter().map(pair).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_non_ascii_characters_are_escaped() {
        assert_eq!(
            query(&[("target", "web* and G@os:é"), ("kind", "compound")]),
            "target=web%2A%20and%20G%40os%3A%C3%A9&kind=compound"
        );
        assert_eq!(segment("../a?b#c"), "..%2Fa%3Fb%23c");
    }
}
