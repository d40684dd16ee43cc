//! Access to the files of a state or pillar tree, and the mapping between SLS names and file paths.

use crate::data::{fnmatch, is_glob};
use saltern_wire::files::LeftOut;
use std::collections::BTreeSet;
use std::io;

/// The name of the default environment.
pub const BASE: &str = "base";

/// A read-only state or pillar tree, whose files are addressed by environment and relative path.
pub trait Tree: Send + Sync {
    /// Returns the names of the environments, in the order of the configuration.
    fn environments(&self) -> Vec<String>;

    /// Returns the content of a file, or `None` if the tree has no such file.
    ///
    /// Fails if the file exists but cannot be read. That case must never be reported as `None`.
    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>>;

    /// Returns the sorted paths of all files and directories in an environment. The paths of
    /// directories end with `/`.
    ///
    /// Fails if the environment cannot be listed.
    fn list(&self, environment: &str) -> io::Result<Vec<String>>;
}

impl dyn Tree {
    /// Reads a file as text and converts CRLF line breaks to LF. Returns `None` if the file does
    /// not exist, and fails if it is not UTF-8.
    pub(crate) fn read_text(&self, environment: &str, path: &str) -> io::Result<Option<String>> {
        let Some(bytes) = self.read(environment, path)? else { return Ok(None) };
        let text = String::from_utf8(bytes).map_err(|_| {
            io::Error::other(format!("{path} is not valid UTF-8; convert it to UTF-8"))
        })?;
        Ok(Some(if text.contains('\r') { text.replace("\r\n", "\n") } else { text }))
    }

    /// Returns the path and the text of an SLS, or `None` if it does not exist. The name `a.b`
    /// means `a/b.sls`, or else `a/b/init.sls`.
    ///
    /// Fails if the file cannot be read or is not UTF-8.
    pub fn read_sls(&self, environment: &str, name: &str) -> io::Result<Option<(String, String)>> {
        let stem = name.replace('.', "/");
        for path in [[stem.as_str(), ".sls"], [stem.trim_end_matches('/'), "/init.sls"]]
            .iter()
            .map(|parts| parts.concat())
        {
            if let Some(text) = self.read_text(environment, &path)? {
                return Ok(Some((path, text)));
            }
        }
        Ok(None)
    }

    /// Lists `environment` like [`Tree::list`], for a caller that needs the complete content of
    /// `dir`. Fails if the master could not publish `dir`, a directory above it, or a path below it
    /// that may be a directory (see [`LeftOut`]). An empty `dir` is not checked.
    pub(crate) fn list_with_all_of(&self, environment: &str, dir: &str) -> io::Result<Vec<String>> {
        let paths = self.list(environment)?;
        let dir = format!("{}/", dir.trim_matches('/'));
        for path in &paths {
            let Some(left_out) = path.strip_suffix(LeftOut::UNKNOWN_CONTENT) else { continue };
            if left_out.starts_with(&dir) || dir.starts_with(left_out) {
                // Reading fails with the reason.
                self.read(environment, path)?;
            }
        }
        Ok(paths)
    }

    /// Returns the dotted names of all SLS files in an environment.
    ///
    /// Fails if the environment cannot be listed.
    pub fn sls_names(&self, environment: &str) -> io::Result<BTreeSet<String>> {
        let paths = self.list(environment)?;
        let stems = paths
            .iter()
            .filter_map(|path| path.strip_suffix("/init.sls").or(path.strip_suffix(".sls")));
        Ok(stems.map(|stem| stem.replace('/', ".")).collect())
    }

    /// Returns the names of the SLS files that match the glob `pattern`. If none matches, returns
    /// the pattern itself, so that the caller reports it as a missing SLS.
    pub(crate) fn expand(&self, environment: &str, pattern: &str) -> io::Result<Vec<String>> {
        let all = if is_glob(pattern) { self.sls_names(environment)? } else { BTreeSet::new() };
        let matching: Vec<String> =
            all.into_iter().filter(|name| may_match(pattern, name)).collect();
        Ok(if matching.is_empty() { vec![pattern.into()] } else { matching })
    }
}

/// Returns whether the glob `pattern` matches the SLS `name`. A name such as `web.*` stands for the
/// unknown content of a directory that was not published ([`LeftOut::UNKNOWN_CONTENT`]). It matches
/// if the glob could match any SLS in that directory.
fn may_match(pattern: &str, name: &str) -> bool {
    let unknown = LeftOut::UNKNOWN_CONTENT.trim_end_matches(".sls");
    let Some(dir) = name.strip_suffix(unknown) else { return fnmatch(pattern, name) };
    let literal = pattern.split(['*', '?', '[']).next().unwrap_or_default();
    dir.starts_with(literal) || literal.starts_with(dir)
}

/// Resolves the include `name`, written in the file `path`, to a full SLS name.
///
/// One leading dot means the file's directory, and each further dot goes up one level. Returns
/// `None` if that leads above the root of the tree.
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

/// A tree that refuses all reads, with the message that it holds.
pub struct NoFiles(pub &'static str);

impl Tree for NoFiles {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _: &str, _: &str) -> io::Result<Option<Vec<u8>>> {
        Err(io::Error::other(self.0))
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other(self.0))
    }
}
