//! The Jinja templates that a state renders when it runs, looked at before it does.

use super::scan;
use saltern_sls::compile::State;
use saltern_sls::data::{Value, deep_copy, map_of, pairs, text};
use saltern_sls::{BASE, Error, Place, Renderer, Tree};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// State functions that use every one of their sources, and render them with Jinja unless told
/// otherwise.
const JOINING: [&str; 3] = ["file.append", "file.prepend", "file.blockreplace"];

/// A template of the tree that a state names as its source.
pub struct FileTemplate<'a> {
    state: &'a State,
    environment: String,
    path: String,
    source: String,
}

impl<'a> FileTemplate<'a> {
    /// Those of the first of the state's sources that the tree has; of all of them, if the state
    /// joins its sources.
    pub fn of(tree: &dyn Tree, state: &'a State) -> io::Result<Vec<Self>> {
        let argument = |name: &str| state.chunk.get(name).and_then(Value::as_str);
        let joins = JOINING.contains(&state.full_function().as_str());
        if !state.chunk.get("template").map_or(joins, |engine| engine.as_str() == Some("jinja")) {
            return Ok(Vec::new());
        }

        let urls = ["source", "sources", "name"].map(|name| state.list(name)).concat();
        let mut found = Vec::new();
        for url in urls.iter().filter_map(|url| url.as_str()?.strip_prefix("salt://")) {
            let usual = argument("saltenv").or(argument("__env__")).unwrap_or(BASE);
            let (path, environment) = url.split_once("?saltenv=").unwrap_or((url, usual));
            let mut paths = vec![path.trim_matches('/').to_owned()];
            if state.function == "recurse" {
                let dir = format!("{}/", paths[0]);
                paths = tree.list(environment)?;
                paths.retain(|path| path.starts_with(&dir) && !path.ends_with('/'));
            }

            for path in paths {
                let source = read(tree, environment, &path)?;
                found.extend(source.map(|source| Self {
                    state,
                    environment: environment.into(),
                    path,
                    source,
                }));
            }

            if !joins && !found.is_empty() {
                break;
            }
        }

        Ok(found)
    }

    /// What it and its imports name in any branch that is not built in. `seen` holds the files that
    /// need no second look.
    pub fn suspects(
        &self,
        tree: &dyn Tree,
        is_built_in: &dyn Fn(&str) -> bool,
        seen: &mut BTreeSet<String>,
    ) -> io::Result<Vec<Error>> {
        let mut open = vec![(self.path.clone(), self.source.clone())];
        let mut errors = Vec::new();
        while let Some((file, source)) = open.pop() {
            for tag in scan::tags(&source) {
                let foreign = tag.uses().filter(|used| !is_built_in(used.name));
                errors.extend(foreign.map(|used| {
                    Place { file: file.clone(), line: used.line }.needs_bridge(used.what())
                }));

                for path in tag.import().into_iter().flat_map(|written| meanings(&file, written)) {
                    if seen.insert(format!("{}:{path}", self.environment)) {
                        open.extend(
                            read(tree, &self.environment, &path)?.map(|source| (path, source)),
                        );
                    }
                }
            }
        }

        Ok(errors)
    }

    /// Renders it with the variables that its state gives.
    pub fn render(&self, renderer: &Renderer) -> Result<String, Error> {
        let chunk = &self.state.chunk;
        let unset =
            ["user", "group", "mode", "attrs"].map(|name| (name.to_owned(), Value::from(())));
        let given =
            ["defaults", "context"].into_iter().filter_map(|name| chunk.get(name)).flat_map(pairs);
        let names = unset
            .into_iter()
            .chain(chunk.clone())
            .chain([("source".into(), format!("salt://{}", self.path).into())]);
        let names = map_of(names.chain(given.map(|(name, value)| (text(&name), value))));
        renderer.file(&self.environment, &self.path, &self.source, &deep_copy(&names))
    }
}

/// The files that an import in `file` may mean: `tplroot ~ '/map.jinja'` is in one of the
/// directories above.
fn meanings(file: &str, written: &str) -> Vec<String> {
    let written = written.trim_start_matches("salt://");
    let rest = written.trim_start_matches(['.', '/']);
    if rest == written {
        return vec![written.into()];
    }

    Path::new(file)
        .ancestors()
        .skip(1)
        .map(|dir| dir.join(rest).to_string_lossy().into_owned())
        .collect()
}

/// A file of the tree, if it is text.
pub(super) fn read(tree: &dyn Tree, environment: &str, path: &str) -> io::Result<Option<String>> {
    Ok(tree.read(environment, path)?.and_then(|bytes| String::from_utf8(bytes).ok()))
}
