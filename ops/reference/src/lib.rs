//! The reference pages of the built-in functions, embedded so that `sys.doc`, `sys.state_doc` and
//! the web UI show the same text as the documentation site.
//!
//! Each Salt module has one page in `ops/docs/reference`. A page begins with an introduction,
//! followed by one section for each function under the heading `## module.function`.
//! `jepsen/tests/documentation/functions.rs` checks the pages against the functions' signatures.

/// Embeds the pages of the listed modules from a subdirectory of `ops/docs/reference`.
macro_rules! pages {
    ($dir:literal: $($module:ident)*) => {
        &[$(include_str!(concat!(
            "../../docs/reference/", $dir, "/", stringify!($module), ".md"
        ))),*]
    };
}

static EXECUTION_PAGES: &[&str] = pages! { "functions":
    agent aliases alternatives archive beacons cmd config cp cron data defaults disk dnsutil environ
    event file git grains group hashutil hosts http ini log lxc
    machine match mine mount network pillar pip pkg
    ps publish random saltutil schedule service shadow slsutil ssh state statistics status sys
    sysctl system test timezone user virt
};

static STATE_PAGES: &[&str] = pages! { "states":
    alias alternatives archive beacon cmd cron debconf docker_container docker_image docker_network
    environ event file gem git grains group host ini iptables kmod locale lxc module mount
    mysql_database mysql_grants mysql_user pip pkg pkgrepo postgres_database postgres_extension
    postgres_privileges postgres_schema postgres_tablespace postgres_user schedule service ssh_auth
    ssh_known_hosts supervisord sysctl system test timezone user virt virtualenv webutil
};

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
            Self::Execution => EXECUTION_PAGES,
            Self::State => STATE_PAGES,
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
