//! Expands globs of paths, as Salt does in `include` and `file_roots`.

use saltern_wire::target::Glob;
use std::path::{Path, PathBuf};

/// Returns whether `text` contains a wildcard.
pub fn has_wildcard(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Returns the existing paths that match `pattern`, in the order in which their directories list
/// them. A relative pattern starts at `base`.
///
/// As in a shell, a wildcard matches neither a `/` nor a leading dot. Fails if a directory exists
/// but may not be read, because files would silently be missing from the result.
pub fn expand(base: &Path, pattern: &str) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = vec![if pattern.starts_with('/') { "/".into() } else { base.to_path_buf() }];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        if !has_wildcard(part) {
            paths = paths.iter().map(|path| path.join(part)).collect();
            continue;
        }

        let glob = Glob::new(part);
        let mut matches = Vec::new();
        for dir in paths.iter().filter(|path| path.is_dir()) {
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if glob.matches(&name) && (part.starts_with('.') || !name.starts_with('.')) {
                    matches.push(entry.path());
                }
            }
        }
        paths = matches;
    }

    paths.retain(|path| path.try_exists().unwrap_or(true));
    Ok(paths)
}
