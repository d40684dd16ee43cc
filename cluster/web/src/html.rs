//! The two types that keep untrusted text in its place: [`Document`] and [`Path`].
//!
//! Pages are written with maud's `html!`, which escapes every value that is spliced into it. That
//! prevents text from becoming markup, but it leaves two other attacks open:
//!
//! - Invisible and bidirectional control characters can make one value look like another.
//!   [`Document`] shows them as code points, such as `[U+202E]`. It does so for the finished page
//!   as a whole, so the code of a page has nothing to remember.
//! - A value inside a link can change where the link leads. [`Path`] percent-encodes it.

use axum::response::{self, IntoResponse, Response};
use maud::Html;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_wire::value::is_hidden;
use std::fmt::{self, Display};

/// The bytes that [`Path`] encodes: all but the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A finished page, in which every character is visible.
///
/// `Html` is not a response by itself, so all markup reaches the browser through this type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document(String);

impl Document {
    /// Finishes a page by replacing hidden characters, except line feeds and tabs, with their code
    /// points.
    ///
    /// Apostrophes become entities too. maud leaves them alone because it puts attribute values in
    /// double quotes. Tags contain neither kind of character, so only text and values change.
    pub fn new(markup: Html) -> Self {
        let markup = markup.into_string();
        let mut page = String::with_capacity(markup.len());

        for character in markup.chars() {
            match character {
                '\'' => page.push_str("&#39;"),
                '\n' | '\t' => page.push(character),
                _ if is_hidden(character) => {
                    page.push_str(&format!("[U+{:04X}]", u32::from(character)));
                }
                _ => page.push(character),
            }
        }

        Self(page)
    }

    /// Returns the HTML as it is sent.
    pub fn into_string(self) -> String {
        self.0
    }
}

impl IntoResponse for Document {
    fn into_response(self) -> Response {
        response::Html(self.into_string()).into_response()
    }
}

/// A URL path on this master, with an optional query string.
///
/// A path starts with a literal, and every value that is added to it is percent-encoded. Use it for
/// each link that is not a plain literal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path(String);

impl Path {
    /// Starts a path with a literal, such as `/ui/jobs`.
    pub fn new(literal: &'static str) -> Self {
        Self(literal.to_owned())
    }

    /// Wraps a path from a request. The caller must have checked that it stays on this master.
    pub(super) fn from_checked(path: &str) -> Self {
        Self(path.to_owned())
    }

    /// Appends one segment. Slashes in `segment` are encoded, so they do not start another one.
    #[must_use]
    pub fn segment(mut self, segment: impl Display) -> Self {
        self.0.push('/');
        self.push_encoded(segment);
        self
    }

    /// Appends a query parameter.
    #[must_use]
    pub fn query(mut self, name: &'static str, value: impl Display) -> Self {
        let separator = if self.0.contains('?') { '&' } else { '?' };
        self.0.push(separator);
        self.0.push_str(name);
        self.0.push('=');
        self.push_encoded(value);
        self
    }

    /// Appends the id of an element on the page. Nothing can be appended after it.
    #[must_use]
    pub fn fragment(mut self, id: impl Display) -> Self {
        self.0.push('#');
        self.push_encoded(id);
        self
    }

    /// Returns the encoded path and query string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn push_encoded(&mut self, value: impl Display) {
        self.0.extend(utf8_percent_encode(&value.to_string(), ENCODED));
    }
}

impl Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maud::html;

    #[test]
    fn text_and_attribute_values_are_escaped() {
        let title = "a\"b'c<d>&";
        let text = "</td><script>alert(1)</script>";

        let page = Document::new(html! { td title=(title) hidden { (text) } br; });

        let expected = "<td title=\"a&quot;b&#39;c&lt;d&gt;&amp;\" \
                        hidden>&lt;/td&gt;&lt;script&gt;alert(1)&lt;/script&gt;</td><br>";
        assert_eq!(page.into_string(), expected);
    }

    #[test]
    fn hidden_characters_are_shown_as_code_points() {
        let text = "exe.\u{202E}gpj\u{200B}\r\0\n\té";

        let page = Document::new(html! { p title=(text) { (text) } });

        let shown = "exe.[U+202E]gpj[U+200B][U+000D][U+0000]\n\té";
        assert_eq!(page.into_string(), format!("<p title=\"{shown}\">{shown}</p>"));
    }

    #[test]
    fn values_in_a_path_are_percent_encoded() {
        let path = Path::new("/ui/minions").segment("../a?b#c/d").query("of", "x&y=z é");
        assert_eq!(path.as_str(), "/ui/minions/..%2Fa%3Fb%23c%2Fd?of=x%26y%3Dz%20%C3%A9");

        let path = Path::new("/ui").query("a", 1).query("b", "\"");
        let link = html! { a href=(path) { "x" } };
        assert_eq!(link.into_string(), "<a href=\"/ui?a=1&amp;b=%22\">x</a>");
    }
}
