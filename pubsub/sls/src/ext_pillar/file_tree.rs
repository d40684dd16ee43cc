//! The external pillar `file_tree`, which turns directories into mappings and files into values.
//!
//! A minion gets `nodegroups/GROUP` for each of its node groups, and then `hosts/ID`. Unlike a
//! template, this source reads the disk of the machine that renders the pillar.
//!
//! **Invariant.** Only the verified id selects a directory in `hosts`. No grain becomes a part of a
//! path.

use super::SourceError;
use crate::data::{Value, ValueKind, from_json, map_of, merge, pack, pairs, unpack};
use crate::error::{Error, SourceLocation};
use crate::exposure::is_unforgeable;
use crate::jinja::{Host, Minion, Renderer};
use crate::matcher::to_map;
use crate::pillar;
use crate::tree::NoFiles;
use saltern_system::directory::{DirectoryReader, Entries, Entry};
use saltern_wire::ext_pillar::{FileTree, KeepNewline};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::target::{Budget, Glob, Matcher, NodeGroups, Target, TargetKind};
use saltern_wire::{Map, MinionId, Value as Json};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// The error for a template that imports or includes a file.
const NO_IMPORTS: &str = "a file of `file_tree` cannot read other files; use an SLS file, or add \
                          `renderer_blacklist: []` to the entry, which passes it to stock Salt";

/// One minion's files of a source with `template: true`, before they are rendered. A master sends
/// them to the process that runs its templates.
#[derive(Serialize, Deserialize)]
pub struct FileTemplates {
    /// The path and the packed contents of each directory, in the order in which they are merged.
    dirs: Vec<(String, Json)>,
    /// The renderers for a file whose first line names none.
    render_default: Option<String>,
}

/// The content of a source for one minion.
pub enum Content {
    /// The pillar data.
    Data(Value),
    /// The files that give the data once they are rendered.
    Templates(FileTemplates),
}

/// A node group that has a directory in the tree.
struct Group {
    name: String,
    dir: PathBuf,
    members: Matcher,
}

impl FileTemplates {
    /// Returns a renderer for the files, with the grains and options of `minion`. As in Salt, the
    /// files do not see the rest of the pillar. `host` runs the functions that they call.
    pub fn renderer(&self, host: Arc<dyn Host>, minion: &Minion) -> Renderer {
        let default_pipe = (Value::from("renderer"), Value::from(self.render_default.clone()));
        let minion = Minion {
            grains: minion.grains.clone(),
            pillar: map_of::<&str>([]),
            options: map_of(pairs(&minion.options).into_iter().chain([default_pipe])),
        };
        let renderer = Renderer::new(Arc::new(NoFiles(NO_IMPORTS)), host, &minion);
        renderer.begin_pillar();
        renderer.mark_grains();
        renderer
    }

    /// Renders the files, and returns the pillar data. `renderer` comes from [`Self::renderer`],
    /// and collects the warnings.
    ///
    /// Fails if a file is not text or does not render.
    pub fn render(&self, renderer: &Renderer) -> Result<Value, Error> {
        let mut data = map_of::<&str>([]);
        for (dir, entries) in &self.dirs {
            data = merge(&data, &render_entry(renderer, dir, &unpack(entries))?, false);
        }
        pillar::export(renderer, &data)
    }
}

/// Returns the content that `tree` has for the minion `id`. `nodegroups` maps the names of the
/// master's node groups to their targets.
///
/// Fails if the root directory is missing, if the minion's files are unreadable or too large, or if
/// a group with a directory cannot be matched.
pub fn read(
    tree: &FileTree,
    id: &str,
    grains: &Value,
    nodegroups: &Value,
) -> Result<Content, SourceError> {
    // A valid id is a single path component, and neither `.` nor `..`.
    let id = MinionId::new(id).map_err(SourceError::of)?;
    let mut reader = reader_of(tree);
    if !reader.exists(&tree.root_dir).map_err(SourceError::of)? {
        return Err(SourceError(format!(
            "the directory {} does not exist; create it, or correct `root_dir`",
            tree.root_dir.display()
        )));
    }

    let mut grains = to_map(grains);
    grains.insert("id".into(), id.as_str().into());
    let mut dirs = Vec::new();
    for Group { dir, members, .. } in groups(tree, nodegroups)? {
        let found =
            members.matches_own_data(id.as_str(), &grains, &Map::new(), &mut Budget::full());
        if found.map_err(SourceError::of)? {
            dirs.push(dir);
        }
    }

    let own_dir = tree.root_dir.join("hosts").join(id.as_str());
    if reader.exists(&own_dir).map_err(SourceError::of)? {
        dirs.push(own_dir);
    }

    let mut parts = Vec::new();
    for dir in dirs {
        let entries = reader.read(&dir).map_err(SourceError::of)?;
        parts.push((dir.display().to_string(), to_value(entries, "", &tree.keep_newline)));
    }

    if tree.template && !parts.is_empty() {
        return Ok(Content::Templates(FileTemplates {
            dirs: parts.into_iter().map(|(dir, entries)| (dir, pack(&entries))).collect(),
            render_default: tree.render_default.clone(),
        }));
    }
    let empty = map_of::<&str>([]);
    Ok(Content::Data(parts.iter().fold(empty, |data, (_, part)| merge(&data, part, false))))
}

/// Returns the grains that a minion could forge to get the directory of one of `nodegroups`, as
/// pairs of a group and a grain. There are none if the groups make [`read`] fail.
pub fn forgeable_groups(tree: &FileTree, nodegroups: &Json) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for group in groups(tree, &from_json(nodegroups, false)).unwrap_or_default() {
        for grain in group.members.grain_names() {
            if !is_unforgeable(grain) {
                found.push((group.name.clone(), grain.to_owned()));
            }
        }
    }
    found
}

fn reader_of(tree: &FileTree) -> DirectoryReader {
    DirectoryReader::new(tree.follow_dir_links, PILLAR_BYTES_MAX)
}

/// Returns those of `nodegroups` that have a directory in `tree`, sorted by name.
fn groups(tree: &FileTree, nodegroups: &Value) -> Result<Vec<Group>, SourceError> {
    let nodegroups = NodeGroups::from(to_map(nodegroups));
    let mut groups = Vec::new();
    for name in nodegroups.definitions().keys() {
        let dir = tree.root_dir.join("nodegroups").join(name);
        let is_file_name = dir.file_name().is_some_and(|last| last == name.as_str());
        if !is_file_name || !reader_of(tree).exists(&dir).map_err(SourceError::of)? {
            continue;
        }

        let members = Target::new(TargetKind::NodeGroup, name.as_str())
            .tree_matcher(&nodegroups, &mut Budget::full())
            .map_err(SourceError::of)?;

        // The pillar is incomplete at this point, so `not I@…` would match too many minions.
        if members.needs_pillar() {
            return Err(SourceError(format!(
                "the node group {name} matches on pillar, so it cannot select a part of the \
                 pillar; define it by ids or labels"
            )));
        }
        groups.push(Group { name: name.clone(), dir, members });
    }

    groups.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(groups)
}

/// Converts the `entries` of a directory to a mapping. `prefix` is the directory's path below that
/// of its host or group, and is empty or ends with a slash.
fn to_value(entries: Entries, prefix: &str, keep_newline: &KeepNewline) -> Value {
    let convert = |name: &str, entry: Entry| match entry {
        Entry::Directory(inner) => to_value(inner, &format!("{prefix}{name}/"), keep_newline),
        Entry::File(mut content) => {
            if content.ends_with(b"\n") && !keeps_newline(keep_newline, prefix, name) {
                content.pop();
            }
            String::from_utf8(content)
                .map_or_else(|error| Value::from_bytes(error.into_bytes()), Value::from)
        }
    };
    map_of(entries.into_iter().map(|(name, entry)| (name.clone(), convert(&name, entry))))
}

/// Renders `entry`, which is the file at `path` or the mapping of the directory there.
fn render_entry(renderer: &Renderer, path: &str, entry: &Value) -> Result<Value, Error> {
    match (entry.kind(), entry.as_str()) {
        (ValueKind::Map, _) => {
            let mut rendered = Vec::new();
            for (name, inner) in pairs(entry) {
                let value = render_entry(renderer, &format!("{path}/{name}"), &inner)?;
                rendered.push((name, value));
            }
            Ok(map_of(rendered))
        }
        (ValueKind::String, Some(source)) => renderer.render_value(path, source),
        _ => Err(SourceLocation::new(path.into(), 1)
            .error("the file is not UTF-8; move it to a `file_tree` without `template`")),
    }
}

fn keeps_newline(setting: &KeepNewline, prefix: &str, name: &str) -> bool {
    // In Salt, the path of a file at the top begins with `./`.
    let path = format!("{}{name}", if prefix.is_empty() { "./" } else { prefix });
    match setting {
        KeepNewline::All(keeps) => *keeps,
        KeepNewline::Matching(globs) => globs.iter().any(|glob| Glob::new(glob).matches(&path)),
    }
}
