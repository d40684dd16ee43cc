//! Markup as a value: text between tags can never become a tag.
//!
//! ```text
//!   el("td").class("number").text(minion)  ──▶  <td class="number">&lt;b&gt;</td>
//! ```
//!
//! **Invariants.** Names of elements and attributes are literals of this program. Everything else is text, and is escaped where it
//! is written: in content and in quoted attributes, so that nothing that a minion, a grain or an operator says leaves its place.
//! Invisible and bidirectional control characters are shown as code points: a value never looks like another one.
//! A link leads to a page of this master ([`Path`]), or to the address of another one.
//!
//! **It refuses** markup from outside: there is no way to make [`Html`] of a text but escaping it. Scripts and styles stand in files
//! of their own; an attribute that would hold one is not written.

use saltern_wire::value::is_hidden;
use std::fmt::{self, Display, Write};

/// Elements that have no content and no end.
const VOID: [&str; 6] = ["br", "hr", "input", "link", "meta", "img"];

/// Markup that is ready to be sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Html(String);

impl Html {
    /// Nothing.
    pub fn none() -> Self {
        Self::default()
    }

    /// A text, escaped.
    pub fn text(text: impl Display) -> Self {
        let mut html = Self::default();
        // Writing to a String does not fail.
        let _ = write!(Escape(&mut html.0), "{text}");
        html
    }

    /// As it is sent.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// As it is sent.
    pub fn into_string(self) -> String {
        self.0
    }

    /// Puts `other` behind it.
    #[must_use]
    pub fn and(mut self, other: impl Into<Html>) -> Self {
        self.0.push_str(&other.into().0);
        self
    }
}

impl From<Element> for Html {
    fn from(element: Element) -> Self {
        element.close()
    }
}

impl From<&str> for Html {
    fn from(text: &str) -> Self {
        Self::text(text)
    }
}

impl From<String> for Html {
    fn from(text: String) -> Self {
        Self::text(text)
    }
}

impl<T: Into<Html>> From<Option<T>> for Html {
    fn from(some: Option<T>) -> Self {
        some.map_or_else(Self::none, Into::into)
    }
}

impl<T: Into<Html>> FromIterator<T> for Html {
    fn from_iter<I: IntoIterator<Item = T>>(parts: I) -> Self {
        parts.into_iter().fold(Self::none(), Html::and)
    }
}

/// An element that is being written.
#[derive(Debug, Clone)]
pub struct Element {
    name: &'static str,
    head: String,
    body: String,
}

/// Begins an element.
pub fn el(name: &'static str) -> Element {
    Element { name, head: String::new(), body: String::new() }
}

impl Element {
    /// An attribute; the value is escaped.
    #[must_use]
    pub fn attr(mut self, name: &'static str, value: impl Display) -> Self {
        let is_code = name.starts_with("on") || matches!(name, "style" | "srcdoc");
        // The policy that goes with every page would not run it anyway.
        debug_assert!(!is_code, "{name} holds code");
        let is_link = matches!(name, "href" | "src" | "action" | "formaction");
        debug_assert!(!is_link, "{name} is written by `href`, `src` or `action`");
        if !is_code && !is_link {
            self.write_attr(name, value);
        }
        self
    }

    /// An attribute, if there is a value for it.
    #[must_use]
    pub fn attr_if(self, name: &'static str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.attr(name, value),
            None => self,
        }
    }

    /// An attribute without a value, if it is wanted.
    #[must_use]
    pub fn flag(mut self, name: &'static str, wanted: bool) -> Self {
        if wanted {
            self.head.push(' ');
            self.head.push_str(name);
        }
        self
    }

    /// Its classes.
    #[must_use]
    pub fn class(self, names: &'static str) -> Self {
        self.attr("class", names)
    }

    /// Where it leads.
    #[must_use]
    pub fn href(mut self, path: &Path) -> Self {
        self.write_attr("href", &path.0);
        self
    }

    /// The same page of another master.
    #[must_use]
    pub fn href_at(mut self, master: impl Display, path: &Path) -> Self {
        self.write_attr("href", format_args!("https://{master}{}", path.0));
        self
    }

    /// What it loads.
    #[must_use]
    pub fn src(mut self, path: &Path) -> Self {
        self.write_attr("src", &path.0);
        self
    }

    /// Where it sends.
    #[must_use]
    pub fn action(mut self, path: &Path) -> Self {
        self.write_attr("action", &path.0);
        self
    }

    /// Text inside, escaped.
    #[must_use]
    pub fn text(mut self, text: impl Display) -> Self {
        let _ = write!(Escape(&mut self.body), "{text}");
        self
    }

    /// Markup inside.
    #[must_use]
    pub fn child(mut self, html: impl Into<Html>) -> Self {
        self.body.push_str(&html.into().0);
        self
    }

    /// Several.
    #[must_use]
    pub fn children<T: Into<Html>>(self, parts: impl IntoIterator<Item = T>) -> Self {
        let parts: Html = parts.into_iter().collect();
        self.child(parts)
    }

    fn write_attr(&mut self, name: &'static str, value: impl Display) {
        self.head.push(' ');
        self.head.push_str(name);
        self.head.push_str("=\"");
        let _ = write!(Escape(&mut self.head), "{value}");
        self.head.push('"');
    }

    fn close(self) -> Html {
        let Self { name, head, body } = self;
        if VOID.contains(&name) {
            return Html(format!("<{name}{head}>"));
        }
        Html(format!("<{name}{head}>{body}</{name}>"))
    }
}

/// A whole document.
pub fn document(head: Html, body: Element) -> Html {
    let html = el("html").attr("lang", "en").child(el("head").child(head)).child(body);
    Html(format!("<!DOCTYPE html>{}", Html::from(html).0))
}

/// A path on this master, with what it asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path(String);

impl Path {
    /// A page.
    pub fn to(page: &'static str) -> Self {
        Self(page.to_owned())
    }

    /// A path that was asked for before, and was found to be one of this master's.
    pub(super) fn here(path: &str) -> Self {
        Self(path.to_owned())
    }

    /// With one more part, whatever it holds.
    #[must_use]
    pub fn part(mut self, part: impl Display) -> Self {
        self.0.push('/');
        quote(&mut self.0, &part.to_string());
        self
    }

    /// With one more question.
    #[must_use]
    pub fn ask(mut self, name: &'static str, value: impl Display) -> Self {
        self.0.push(if self.0.contains('?') { '&' } else { '?' });
        self.0.push_str(name);
        self.0.push('=');
        quote(&mut self.0, &value.to_string());
        self
    }

    /// As it is sent.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Percent-encodes whatever is not plain (RFC 3986, unreserved).
fn quote(out: &mut String, text: &str) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
}

/// Writes text so that it stays text.
struct Escape<'a>(&'a mut String);

impl Write for Escape<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for letter in text.chars() {
            match letter {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                '\n' | '\t' => self.0.push(letter),
                hidden if is_hidden(hidden) => write!(self.0, "[U+{:04X}]", u32::from(hidden))?,
                shown => self.0.push(shown),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_stays_between_the_tags() {
        let cell = el("td").attr("title", "a\"b'c<d>&").text("</td><script>alert(1)</script>").flag("hidden", true);
        let sent =
            "<td title=\"a&quot;b&#39;c&lt;d&gt;&amp;\" hidden>&lt;/td&gt;&lt;script&gt;alert(1)&lt;/script&gt;</td>";
        assert_eq!(Html::from(cell).as_str(), sent);
        assert_eq!(Html::from(el("br")).as_str(), "<br>");
    }

    #[test]
    fn nothing_looks_like_something_else() {
        let text = Html::text("exe.\u{202E}gpj\u{200B}\r\0\n\té");
        assert_eq!(text.as_str(), "exe.[U+202E]gpj[U+200B][U+000D][U+0000]\n\té");
    }

    #[test]
    fn a_path_has_the_parts_that_it_was_given() {
        let path = Path::to("/ui/minions").part("../a?b#c/d").ask("of", "x&y=z é");
        assert_eq!(path.as_str(), "/ui/minions/..%2Fa%3Fb%23c%2Fd?of=x%26y%3Dz%20%C3%A9");
        let link = el("a").href(&Path::to("/ui").ask("a", 1).ask("b", "\"")).text("x");
        assert_eq!(Html::from(link).as_str(), "<a href=\"/ui?a=1&amp;b=%22\">x</a>");
    }

    #[test]
    #[should_panic(expected = "holds code")]
    fn code_is_no_attribute() {
        let _ = el("a").attr("onclick", "x");
    }
}
