//! Inspects the Jinja file templates of a state before the state runs.

use super::scan;
use saltern_sls::compile::State;
use saltern_sls::data::{Value, lookup_path, python_str};
use saltern_sls::{Error, Renderer, SourceLocation, Tree};
use saltern_wire::files::SaltUrl;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// A Jinja template from which a state makes a file.
pub struct FileTemplate<'a> {
    state: &'a State,
    pub(super) environment: String,
    pub(super) path: String,
    /// The template's text.
    source: String,
}

impl<'a> FileTemplate<'a> {
    /// Returns the Jinja templates that `state` would render from `tree`.
    ///
    /// Most states use only the first source that exists, which is a whole directory for
    /// `file.recurse`. States such as `file.append` use all their sources.
    ///
    /// Fails if the tree cannot be read.
    pub fn for_state(tree: &dyn Tree, state: &'a State) -> io::Result<Vec<Self>> {
        if !state.renders_jinja() {
            return Ok(Vec::new());
        }

        // Read the sources that are in the state tree.
        let urls = ["source", "sources", "name"].map(|name| state.list(name)).concat();
        let mut templates = Vec::new();
        for url in urls.iter().filter_map(|url| SaltUrl::parse(url.as_str()?)) {
            let environment = url.saltenv.unwrap_or(state.environment());
            let mut paths = vec![url.path.to_owned()];
            if state.function == "recurse" {
                let dir = format!("{}/", paths[0]);
                paths = tree.list(environment)?;
                paths.retain(|path| path.starts_with(&dir) && !path.ends_with('/'));
            }

            for path in paths {
                let source = read(tree, environment, &path)?;
                templates.extend(source.map(|source| Self {
                    state,
                    environment: environment.into(),
                    path,
                    source,
                }));
            }

            if !state.uses_all_sources() && !templates.is_empty() {
                break;
            }
        }

        Ok(templates)
    }

    /// Returns the Jinja template that `state` has in `contents` or `contents_pillar`. Returns
    /// `None` if it has none, or if `pillar` lacks a part of it.
    pub(crate) fn inline(state: &'a State, pillar: &Value) -> Option<Self> {
        if state.full_function() != "file.managed" || !state.renders_jinja() {
            return None;
        }

        let delimiter = state.chunk.get("contents_delimiter").and_then(Value::as_str);
        let mut parts = state.list("contents");
        for key in state.list("contents_pillar") {
            parts.push(lookup_path(pillar, &key, delimiter.unwrap_or(":"))?);
        }
        (!parts.is_empty()).then(|| Self {
            state,
            environment: state.environment().into(),
            path: format!("{}: contents", state.location),
            source: Vec::from_iter(parts.iter().map(python_str)).join("\n"),
        })
    }

    /// Returns an error for each function or filter that is not built in and that this template or
    /// its imports name in any branch.
    ///
    /// `seen` holds the imported files that were already scanned, so that each is scanned only
    /// once.
    ///
    /// Fails if the tree cannot be read.
    pub fn unsupported_uses(
        &self,
        tree: &dyn Tree,
        is_built_in: &dyn Fn(&str) -> bool,
        seen: &mut BTreeSet<String>,
    ) -> io::Result<Vec<Error>> {
        let mut to_scan = vec![(self.path.clone(), self.source.clone())];
        let mut errors = Vec::new();
        while let Some((file, source)) = to_scan.pop() {
            for tag in scan::tags(&source) {
                let unsupported = tag.uses().filter(|used| !is_built_in(used.name));
                errors.extend(unsupported.map(|used| {
                    SourceLocation::new(file.clone(), used.line).needs_bridge(used.description())
                }));

                // Queue each file that this tag may import, unless it was seen before.
                for path in tag
                    .imported_path()
                    .into_iter()
                    .flat_map(|import_path| import_candidates(&file, import_path))
                {
                    if seen.insert(format!("{}:{path}", self.environment)) {
                        to_scan.extend(
                            read(tree, &self.environment, &path)?.map(|source| (path, source)),
                        );
                    }
                }
            }
        }

        Ok(errors)
    }

    /// Renders the template with the variables that its state provides, including `defaults` and
    /// `context`.
    ///
    /// Fails with the template's rendering error.
    pub fn render(&self, renderer: &Renderer) -> Result<String, Error> {
        renderer.render_file(&self.environment, &self.path, &self.source, &self.variables())
    }

    /// Returns whether the template's text is not valid Jinja.
    pub(super) fn has_syntax_error(&self) -> bool {
        saltern_sls::check_syntax(&self.path, format!("#!jinja|text\n{}", self.source).as_bytes())
            .is_err()
    }

    /// Returns the variables that the state passes to the template.
    pub(super) fn variables(&self) -> Value {
        let url = format!("salt://{}", self.path);
        self.state.template_variables(&[("source", &url)])
    }
}

/// Returns the paths to which an import of `import_path` in `file` may refer.
///
/// A path that starts with `.` or `/`, such as the literal in `tplroot ~ '/map.jinja'`, may be
/// relative to any directory above `file`.
fn import_candidates(file: &str, import_path: &str) -> Vec<String> {
    let import_path = import_path.trim_start_matches("salt://");
    let rest = import_path.trim_start_matches(['.', '/']);
    if rest == import_path {
        return vec![import_path.into()];
    }

    Path::new(file)
        .ancestors()
        .skip(1)
        .map(|dir| dir.join(rest).to_string_lossy().into_owned())
        .collect()
}

/// Reads a file of the tree as text. Returns `None` if it is missing or is not UTF-8.
pub(super) fn read(tree: &dyn Tree, environment: &str, path: &str) -> io::Result<Option<String>> {
    Ok(tree.read(environment, path)?.and_then(|bytes| String::from_utf8(bytes).ok()))
}
