//! The reference pages of the built-in functions, embedded so that `sys.doc`, `sys.state_doc` and
//! the web UI show the same text as the documentation site.
//!
//! Each Salt module has one page in `ops/docs/reference`. A page begins with an introduction,
//! followed by one section for each function under the heading `## module.function`.
//! `jepsen/tests/documentation/functions.rs` checks the pages against the functions' signatures.
//!
//! An edit of a page rebuilds every crate that depends on this one, so only the web UI and tests
//! do. The minion's program includes `pages.rs` and passes the pages to its libraries.

mod pages;

/// The two kinds of function. They are documented separately, because some names, such as
/// `cmd.run`, exist in both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The functions that a job calls.
    Execution,
    /// The functions that an SLS file calls.
    State,
}

/// The documentation of one function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Section<'a> {
    /// The function's name, as `module.function`.
    pub name: &'a str,
    /// The Markdown text below the function's heading.
    pub text: &'a str,
}

impl Kind {
    /// Returns the documentation of every built-in function of this kind.
    pub fn sections(self) -> impl Iterator<Item = Section<'static>> {
        let pages = match self {
            Self::Execution => pages::EXECUTION,
            Self::State => pages::STATES,
        };
        pages.iter().flat_map(|page| split_page(page).1)
    }
}

/// Splits a reference page into its introduction and the sections of its functions.
pub fn split_page(page: &str) -> (&str, impl Iterator<Item = Section<'_>>) {
    let mut parts = page.split("\n## ");
    let introduction = parts.next().unwrap_or_default().trim();
    let sections = parts.map(|part| {
        let (name, text) = part.split_once('\n').unwrap_or((part, ""));
        Section { name, text: text.trim() }
    });
    (introduction, sections)
}
