//! The execution functions that behave differently when a master renders a minion's pillar.
//!
//! - Salt 3006 runs functions under the id of the minion, and Salt 3008 under that of the master.
//! - A template may look at the files in `pillar_roots`. Only one master has these directories, so
//!   the published tree answers in their place.

use super::Renderer;
use super::arguments::Arguments;
use super::functions::{self, CallScope};
use crate::data::{Map, Value, deep_copy, from_json, items, pairs, python_str, to_json};
use crate::error::Error;
use saltern_wire::files::split_path;
use saltern_wire::master_options::SaltVersion;
use std::path::Path;
use std::sync::atomic::Ordering;

/// The option that Salt sets only while it renders a pillar.
const MINION_ID: &str = "minion_id";

/// A path of the master's host that lies in `pillar_roots`.
struct RootedPath {
    environment: String,
    /// All directories that `pillar_roots` lists for the environment.
    roots: Vec<String>,
    /// The index in `roots` of the directory that contains the path.
    index: usize,
    /// The path inside that directory.
    path: String,
}

impl Renderer {
    /// Returns whether a master renders the templates.
    pub(crate) fn is_on_master(&self) -> bool {
        self.option("__role").as_str() == Some("master")
    }

    /// Records that this renderer's tree is the pillar tree.
    pub(crate) fn begin_pillar(&self) {
        self.0.is_pillar.store(true, Ordering::Relaxed);
        if self.is_on_master()
            && let Some(options) = self.0.minion.options.downcast_object_ref::<Map>()
        {
            options.insert(MINION_ID.into(), self.option("id"));
        }
    }

    /// Returns whether a master renders a pillar.
    pub(super) fn is_pillar_on_master(&self) -> bool {
        self.is_on_master() && !self.option(MINION_ID).is_undefined()
    }

    /// Returns whether Salt would run functions under the id of its master.
    pub(super) fn uses_id_of_master(&self) -> bool {
        self.is_on_master() && self.salt_version() == SaltVersion::V3008
    }
}

impl RootedPath {
    /// Finds the innermost directory of `pillar_roots` that contains `absolute`.
    fn find(renderer: &Renderer, absolute: &str) -> Option<Self> {
        let mut by_environment = renderer.option("pillar_roots");
        if by_environment.is_undefined() {
            let provided = renderer.0.host.master_option("pillar_roots")?.ok()?;
            by_environment = from_json(&provided, /* ordered */ false);
        }

        let mut found = Vec::new();
        for (environment, roots) in pairs(&by_environment) {
            let roots: Vec<String> = items(&roots).iter().map(python_str).collect();
            for (index, root) in roots.iter().enumerate() {
                let Ok(inside) = Path::new(absolute).strip_prefix(root) else { continue };
                let path = split_path(inside.to_str()?).ok()?.join("/");
                let environment = python_str(&environment);
                found.push(Self { environment, roots: roots.clone(), index, path });
            }
        }
        found.into_iter().min_by_key(|rooted| rooted.path.len())
    }

    /// Returns whether this path comes from the directory `self.roots[index]`. This does not test
    /// that the path exists: with a single root, the answer is always `true`.
    fn is_in_root(&self, renderer: &Renderer, index: usize) -> Result<bool, Error> {
        if self.roots.len() == 1 {
            return Ok(true);
        }
        renderer.0.host.pillar_root_has(&self.environment, &self.roots[index], &self.path)
    }

    fn is_file(&self, renderer: &Renderer) -> Result<bool, Error> {
        let content = renderer.tree().read(&self.environment, &self.path).map_err(Error::other)?;
        Ok(content.is_some() && self.is_in_root(renderer, self.index)?)
    }

    fn is_directory(&self, renderer: &Renderer) -> Result<bool, Error> {
        if self.path.is_empty() {
            return Ok(true);
        }

        // Reading fails if the path was left out of the tree.
        if self.is_file(renderer)? {
            return Ok(false);
        }
        let paths = renderer.tree().list(&self.environment).map_err(Error::other)?;
        Ok(paths.contains(&format!("{}/", self.path)) && self.is_in_root(renderer, self.index)?)
    }

    /// Returns the file's text from the published tree. Returns `None` if its root lacks the file,
    /// or if an earlier root has the same path, because the tree then holds that root's file.
    fn text(&self, renderer: &Renderer) -> Result<Option<String>, Error> {
        for index in 0..=self.index {
            if self.is_in_root(renderer, index)? != (index == self.index) {
                return Ok(None);
            }
        }
        renderer.tree().read_text(&self.environment, &self.path).map_err(Error::other)
    }
}

/// Answers a call of `function` from the pillar tree, if it looks at a path in `pillar_roots`.
/// Returns `None` if the host must run the call. Fails if the tree cannot be read.
pub(super) fn read_roots(
    renderer: &Renderer,
    function: &str,
    arguments: &Arguments,
) -> Result<Option<Value>, Error> {
    let has_only_path = arguments.positional.len() + arguments.keywords.len() == 1;
    if !function.starts_with("file.") || !has_only_path || !renderer.is_pillar_on_master() {
        return Ok(None);
    }

    let Some(path) = RootedPath::find(renderer, &arguments.text_or(0, "path", "")) else {
        return Ok(None);
    };

    // Do not read a path that a minion has influenced, for example through a grain. It could name
    // another minion's pillar file.
    let written = arguments.get(0, "path").unwrap_or_default();
    let is_foreign = renderer.guard().source_in(&written).is_some();
    Ok(match function {
        "file.file_exists" => Some(path.is_file(renderer)?.into()),
        "file.directory_exists" => Some(path.is_directory(renderer)?.into()),
        "file.read" if !is_foreign => path.text(renderer)?.map(Value::from),
        _ => None,
    })
}

/// Warns if the result of a call with the arguments `values` depends on whether it gets the id of
/// the minion or, as in Salt 3008, that of the master.
pub(super) fn warn_about_id(scope: &CallScope<'_>, values: &[Value]) {
    let CallScope { renderer, function, .. } = *scope;
    let is_match = function.starts_with("match.");
    let first = values.first().and_then(Value::as_str).unwrap_or_default();
    let reads_id = matches!(function, "config.get" | "config.option") && first == "id";
    if !(is_match || reads_id) || !renderer.uses_id_of_master() {
        return;
    }

    let message = if reads_id && renderer.is_pillar_on_master() {
        format!(
            "{function}('id') returns the id of the minion, but Salt 3008 returns that of its \
             master; use opts['id'], or set `salt_compatibility: 3006`"
        )
    } else if is_match && differs_for_minion(scope, values) {
        format!(
            "{function} matches the id of the master, as in Salt 3008, and the minion's id gives \
             another result; pass minion_id=opts['id'], or set `salt_compatibility: 3006`"
        )
    } else {
        return;
    };
    super::warn(message);
}

/// Returns whether a `match` function gives another result if `minion_id` defaults to the minion.
fn differs_for_minion(scope: &CallScope<'_>, values: &[Value]) -> bool {
    let given = Arguments::from_values(values);
    let result_with = |id: Option<Value>| {
        // The arguments are copied, because `merge` changes them.
        let positional = given.positional.iter().map(deep_copy).collect();
        let keywords = given.keywords.iter().map(|(name, value)| (name.clone(), deep_copy(value)));
        let keywords = keywords.chain(id.map(|id| (MINION_ID.to_owned(), id))).collect();
        let built_in = functions::find_built_in(scope.function)?;
        built_in(scope, &Arguments::new(positional, keywords)).ok().as_ref().map(to_json)
    };

    let for_minion = result_with(Some(scope.renderer.option("id")));
    for_minion.is_some() && for_minion != result_with(None)
}
