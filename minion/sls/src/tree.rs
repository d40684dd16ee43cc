//! The files of a state or pillar tree, and the names of the SLS among them.

use crate::data::{fits, is_pattern};
use std::collections::BTreeSet;
use std::io;

/// The environment that is meant where none is named.
pub const BASE: &str = "base";

/// Files by environment and relative path.
pub trait Tree: Send + Sync {
    /// The environments, in the order of the configuration.
    fn environments(&self) -> Vec<String>;

    /// The content of a file; `None` if the tree has no such file. A file that cannot be read is an
    /// error, never `None`.
    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>>;

    /// The paths of all files and directories, sorted; those of directories end with `/`.
    fn list(&self, environment: &str) -> io::Result<Vec<String>>;
}

impl dyn Tree {
    /// A file as text, with the line breaks of Unix.
    pub(crate) fn text(&self, environment: &str, path: &str) -> io::Result<Option<String>> {
        let Some(bytes) = self.read(environment, path)? else { return Ok(None) };
        let text = String::from_utf8(bytes)
            .map_err(|_| io::Error::other(format!("{path} is not UTF-8")))?;
        Ok(Some(if text.contains('\r') { text.replace("\r\n", "\n") } else { text }))
    }

    /// Path and text of the SLS `a.b`: `a/b.sls`, or else `a/b/init.sls`.
    pub fn sls(&self, environment: &str, name: &str) -> io::Result<Option<(String, String)>> {
        let stem = name.replace('.', "/");
        for path in [[stem.as_str(), ".sls"], [stem.trim_end_matches('/'), "/init.sls"]]
            .iter()
            .map(|parts| parts.concat())
        {
            if let Some(text) = self.text(environment, &path)? {
                return Ok(Some((path, text)));
            }
        }
        Ok(None)
    }

    /// The names of all SLS, sorted.
    pub fn sls_names(&self, environment: &str) -> io::Result<BTreeSet<String>> {
        let paths = self.list(environment)?;
        let stems = paths
            .iter()
            .filter_map(|path| path.strip_suffix("/init.sls").or(path.strip_suffix(".sls")));
        Ok(stems.map(|stem| stem.replace('/', ".")).collect())
    }

    /// The SLS that fit a pattern; the pattern itself if none does, so that it is reported as
    /// missing.
    pub(crate) fn expand(&self, environment: &str, pattern: &str) -> io::Result<Vec<String>> {
        let all = if is_pattern(pattern) { self.sls_names(environment)? } else { BTreeSet::new() };
        let found: Vec<String> = all.into_iter().filter(|name| fits(pattern, name)).collect();
        Ok(if found.is_empty() { vec![pattern.into()] } else { found })
    }
}

/// The full name of an include in the file `path`: one dot is its directory, each further one goes
/// up. `None` above the root.
pub(crate) fn resolve_include(path: &str, name: &str) -> Option<String> {
    let rest = name.trim_start_matches('.');
    let levels = name.len() - rest.len();
    if levels == 0 {
        return Some(name.into());
    }

    let mut parts: Vec<&str> = path.split('/').collect();
    parts.truncate(parts.len().checked_sub(levels)?);
    parts.push(rest);
    Some(parts.join("."))
}
