//! Converts `file_roots` and `pillar_roots`.
//!
//! Salt has default roots, expands globs and follows every symbolic link. Saltern does none of
//! that implicitly, so the conversion writes out what Salt would use now.

use super::{Class, Converter, to_text};
use crate::glob;
use saltern_config_loader::salt::Role;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The keys and the default directories of the state tree or the pillar tree.
#[derive(Debug, Clone, Copy)]
pub struct Tree {
    /// The key of the roots.
    pub key: &'static str,
    /// Saltern's key for the paths to which symbolic links may point.
    pub targets_key: &'static str,
    /// The directories that Salt uses if the roots are not set.
    pub default_dirs: [&'static str; 2],
}

/// The state tree.
pub const FILE_TREE: Tree = Tree {
    key: "file_roots",
    targets_key: "file_link_targets",
    default_dirs: ["/srv/salt", "/srv/spm/salt"],
};

/// The pillar tree.
pub const PILLAR_TREE: Tree = Tree {
    key: "pillar_roots",
    targets_key: "pillar_link_targets",
    default_dirs: ["/srv/pillar", "/srv/spm/pillar"],
};

impl Converter<'_> {
    /// Sets the roots of `tree`, and returns the directories of all of its environments.
    pub fn convert_roots(&mut self, tree: Tree) -> Vec<PathBuf> {
        let Tree { key, default_dirs, .. } = tree;
        let salt = self.salt;

        let mut dirs = Vec::new();
        if let Some(environments) = salt.get(key).as_object() {
            let mut roots = Map::new();
            for (environment, patterns) in environments {
                if let Some(expanded) = self.expand_roots(key, environment, patterns) {
                    roots.insert(environment.clone(), json!(to_texts(&expanded)));
                    dirs.extend(expanded);
                }
            }
            self.set(key, key, roots.into());
        } else {
            dirs.extend(default_dirs.iter().map(PathBuf::from).filter(|dir| dir.is_dir()));
            if !dirs.is_empty() {
                let roots = json!({"base": to_texts(&dirs)});
                self.add(key, roots, "Salt uses these directories by default");
            }
        }
        dirs
    }

    /// Adds the paths to which the symbolic links in `dirs`, the roots of `tree`, may point.
    pub fn add_link_targets(&mut self, tree: Tree, dirs: &[PathBuf]) {
        let Tree { key, targets_key, .. } = tree;

        // The files behind links that Salt does not serve must stay private.
        let skips_links = *self.salt.get("fileserver_followsymlinks") == false
            || *self.salt.get("fileserver_ignoresymlinks") == true;
        if key == "file_roots" && skips_links {
            return;
        }

        let targets = outside_link_targets(dirs);
        if !targets.is_empty() {
            let reason = format!(
                "symbolic links in `{key}` point to these paths; add the target of any new link \
                 that leaves the roots"
            );
            self.add(targets_key, json!(to_texts(&targets)), &reason);
        }
    }

    /// Returns the absolute directories of one environment. Returns `None` if the environment is
    /// left out, and reports any loss.
    fn expand_roots(
        &mut self,
        key: &str,
        environment: &str,
        patterns: &Value,
    ) -> Option<Vec<PathBuf>> {
        let finding_key = format!("{key}:{environment}");
        if !patterns.is_array() {
            let consequence = "Salt uses no directory for it, because its value is not a list";
            self.report(&finding_key, Class::Ignored, consequence);
        }

        let patterns: Vec<String> =
            patterns.as_array().into_iter().flatten().map(to_text).collect();
        if environment == "__env__" {
            let consequence = "no directory stands in for every environment; list each \
                               environment with its directories";
            self.report(&finding_key, Class::Unsupported, consequence);
            return None;
        }

        // Salt resolves a relative directory against its working directory.
        let working_dir = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let mut dirs = Vec::new();
        for pattern in patterns {
            if !glob::has_wildcard(&pattern) {
                dirs.push(working_dir.join(pattern));
                continue;
            }

            match glob::expand(&working_dir, &pattern) {
                Ok(paths) => dirs.extend(paths.into_iter().filter(|path| path.is_dir())),
                Err(error) => {
                    let consequence = format!("its directories {pattern} are missing: {error}");
                    self.report(&finding_key, Class::Unsupported, consequence);
                }
            }
        }

        match self.salt.role {
            Role::Master => self.without_missing(&finding_key, dirs),
            Role::Minion => Some(dirs),
        }
    }

    /// Returns the `dirs` that exist, or `None` if none does, and reports the others under
    /// `finding_key`. Salt skips a missing directory, but a master does not publish its
    /// environment.
    fn without_missing(&mut self, finding_key: &str, dirs: Vec<PathBuf>) -> Option<Vec<PathBuf>> {
        let (missing, existing): (Vec<PathBuf>, Vec<PathBuf>) =
            dirs.into_iter().partition(|dir| matches!(dir.try_exists(), Ok(false)));

        if !missing.is_empty() {
            let paths = to_texts(&missing).join(", ");
            if existing.is_empty() {
                let consequence = format!(
                    "it was left out, because this host has no directory {paths}; run the import \
                     on the Salt master, or remove the entry"
                );
                self.report(&format!("{finding_key}:missing"), Class::Unsupported, consequence);
            } else {
                let reason = format!("Salt skips {paths}, because there is no such directory");
                self.report(&format!("{finding_key}:missing"), Class::NotNeeded, reason);
            }
        }
        (!existing.is_empty()).then_some(existing)
    }
}

/// Returns the targets of the symbolic links that lead out of `roots`, directly or through other
/// such targets. Unreadable directories and dangling links are skipped.
fn outside_link_targets(roots: &[PathBuf]) -> Vec<PathBuf> {
    let mut known: Vec<PathBuf> = roots.iter().filter_map(|dir| dir.canonicalize().ok()).collect();
    let root_count = known.len();
    let mut pending = known.clone();
    let mut visited = BTreeSet::new();

    while let Some(dir) = pending.pop() {
        if dir.ends_with(".git") || !visited.insert(dir.clone()) {
            continue;
        }

        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_dir() {
                pending.push(entry.path());
            } else if kind.is_symlink()
                && let Ok(target) = entry.path().canonicalize()
                && target != Path::new("/")
                && !known.iter().any(|path| target.starts_with(path))
            {
                known.push(target.clone());
                pending.push(target);
            }
        }
    }

    let mut targets = known.split_off(root_count);
    targets.sort();
    targets
}

fn to_texts(paths: &[PathBuf]) -> Vec<String> {
    paths.iter().map(|path| path.display().to_string()).collect()
}
