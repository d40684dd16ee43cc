//! Salt's templates, rendered for one minion.
//!
//! ```text
//!   source ── rewrite ── minijinja ── text ── YAML ──▶ Document: data, and the source line of each state
//!                           │ filters · methods · salt[…]: built-in functions, or the Host's
//! ```

#![allow(clippy::wildcard_enum_match_arm, reason = "the kinds of values are an open enum of minijinja")]

mod arguments;
mod document;
mod environment;
mod filters;
mod functions;
mod globals;
mod methods;
mod rewrite;
mod salt;

pub use document::Document;

use crate::data::{self, Value, deep_copy, from_json, get, map_of, pairs};
use crate::error::{Error, Place};
use crate::matcher::Matcher;
use crate::tree::Tree;
use arguments::Arguments;
use document::Rendered;
use environment::Settings;
use indexmap::IndexMap;
use minijinja::Environment;
use saltern_wire::Value as Json;
use saltern_wire::function::Invocation;
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// How deep renderings may nest through functions such as `slsutil.renderer`, which minijinja does not count.
const DEPTH_MAX: usize = 16;

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// What templates learn from the machine that renders them.
pub trait Host: Send + Sync {
    /// Whether there is an execution function of this name.
    fn has(&self, function: &str) -> bool;
    /// Runs it. A command that ends with another code than 0 still has a value.
    fn call(&self, call: Invocation) -> Result<Json, String>;
    /// The time, in the machine's zone.
    fn now(&self) -> jiff::Zoned;
    /// A random number, good enough for passwords.
    fn random(&self) -> u64;
    /// Takes what a template writes with `log.LEVEL`.
    fn log(&self, level: &str, message: &str);
}

/// The minion that templates are rendered for. All three are maps.
#[derive(Debug, Clone)]
pub struct Minion {
    /// Its grains.
    pub grains: Value,
    /// Its pillar.
    pub pillar: Value,
    /// Its configuration under Salt's names, with `id`: the `opts` of templates.
    pub options: Value,
}

/// Renders one tree for one minion. Later templates see what earlier ones changed in the pillar, so it serves one run.
#[derive(Clone)]
pub struct Renderer(Arc<Inner>);

struct Inner {
    tree: Arc<dyn Tree>,
    host: Arc<dyn Host>,
    minion: Minion,
    /// The name `pillar` within an SLS, which Salt keeps apart from what `pillar.get` gives.
    pillar_of_sls: Value,
    /// Each keeps the templates that it has compiled.
    environments: Mutex<HashMap<Settings, Arc<Environment<'static>>>>,
}

impl Renderer {
    /// A renderer with its own copy of the minion's data.
    pub fn new(tree: Arc<dyn Tree>, host: Arc<dyn Host>, minion: &Minion) -> Self {
        let [grains, pillar, pillar_of_sls, options] =
            [&minion.grains, &minion.pillar, &minion.pillar, &minion.options].map(deep_copy);
        let minion = Minion { grains, pillar, options };
        Self(Arc::new(Inner { tree, host, minion, pillar_of_sls, environments: Mutex::default() }))
    }

    /// The files that it renders.
    pub fn tree(&self) -> &Arc<dyn Tree> {
        &self.0.tree
    }

    /// The pillar, with what templates have changed in it.
    pub fn pillar(&self) -> &Value {
        &self.0.minion.pillar
    }

    /// An SLS by its name with dots; `None` if there is none. `names` is a map of further variables, or undefined.
    pub fn sls(&self, environment: &str, sls: &str, names: &Value) -> Result<Option<Document>, Error> {
        let found = self.tree().sls(environment, sls).map_err(|error| Place::default().refuse(error.to_string()))?;
        found.map(|(path, source)| self.document(environment, sls, &path, &source, names)).transpose()
    }

    /// `source` as the SLS `sls` at `path`, through the renderers that its first line names.
    pub fn document(
        &self,
        environment: &str,
        sls: &str,
        path: &str,
        source: &str,
        names: &Value,
    ) -> Result<Document, Error> {
        let first = source.lines().next().unwrap_or_default();
        let (pipe, source) = match first.strip_prefix("#!").filter(|pipe| !pipe.starts_with('/')) {
            Some(pipe) => (pipe, &source[first.len()..]),
            None => ("jinja|yaml", source),
        };
        let rendered = match pipe.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            ["jinja", "yaml" | "json"] | ["yaml_jinja" | "json_jinja"] => {
                self.as_sls(environment, sls, path, source, names)?
            }
            ["yaml" | "json"] => Rendered::new(path, source.into(), Vec::new()),
            _ => {
                let place = Place { file: path.into(), line: 1 };
                return Err(
                    place.refuse(format!("the renderer '{pipe}' is not built in; there are jinja, yaml and json"))
                );
            }
        };
        if pipe.contains("json") { rendered.into_json() } else { rendered.into_yaml() }
    }

    /// The text of a template as it renders within an SLS.
    pub fn text(&self, environment: &str, source: &str, names: &Value) -> Result<String, Error> {
        Ok(self.as_sls(environment, "", "", source, names)?.text)
    }

    /// The text of a managed file, whose template `source` stands at `path`. `names` is a map of its variables.
    pub fn file(&self, environment: &str, path: &str, source: &str, names: &Value) -> Result<String, Error> {
        let mut all = self.names(environment, self.pillar());
        all.extend(pairs(names));
        Ok(self.render(environment, "jinja_env", path, source, all)?.text)
    }

    /// Whether [`Renderer::call`] answers this execution function.
    pub fn has(function: &str) -> bool {
        functions::named(function).is_some()
    }

    /// Runs an execution function that needs only tree, grains, pillar and options; `None` for any other.
    pub fn call(&self, environment: &str, call: &Invocation) -> Option<Result<Value, String>> {
        let function = functions::named(&call.function)?;
        let by_place = call.arguments.iter().map(|value| from_json(value, false)).collect();
        let by_name = call.keywords.iter().map(|(name, value)| (name.clone(), from_json(value, false))).collect();
        let scope = functions::Scope { renderer: self, environment, function: &call.function };
        Some(function(&scope, &Arguments::new(by_place, by_name)).map_err(|error| environment::message(&error)))
    }

    /// An option of the minion; undefined if it is not set.
    pub(crate) fn option(&self, name: &str) -> Value {
        get(&self.0.minion.options, name).unwrap_or_default()
    }

    pub(crate) fn matcher(&self) -> Matcher<'_> {
        let Minion { grains, pillar, .. } = &self.0.minion;
        Matcher { id: data::text(&self.option("id")), grains, pillar, nodegroups: self.option("nodegroups") }
    }

    /// The SLS that a pattern at `place` means.
    pub(crate) fn expand(&self, environment: &str, pattern: &str, place: &Place) -> Result<Vec<String>, Error> {
        self.tree().expand(environment, pattern).map_err(|error| place.refuse(error.to_string()))
    }

    fn as_sls(&self, environment: &str, sls: &str, path: &str, source: &str, given: &Value) -> Result<Rendered, Error> {
        let mut names = self.names(environment, &self.0.pillar_of_sls);
        names.extend([("sls".into(), sls.into()), ("proxy".into(), map_of::<&str>([]))]);
        if !path.is_empty() {
            let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
            let spellings = [("slspath", "/"), ("slsdotpath", "."), ("slscolonpath", ":"), ("sls_path", "_")];
            names.extend(spellings.map(|(name, sign)| (name.into(), folder.replace('/', sign).into())));
            names.extend(environment::own_place(path).map(|(name, value)| (name.into(), value.into())));
        }
        names.extend(pairs(given));
        self.render(environment, "jinja_sls_env", path, source, names)
    }

    fn names(&self, environment: &str, pillar: &Value) -> IndexMap<Value, Value> {
        IndexMap::from([
            ("salt".into(), salt::Salt::value(self, environment)),
            ("grains".into(), self.0.minion.grains.clone()),
            ("pillar".into(), pillar.clone()),
            ("opts".into(), self.0.minion.options.clone()),
            ("saltenv".into(), environment.into()),
        ])
    }

    /// `syntax` names the option with Jinja's settings; a first line `#jinja2: {…}` goes before it.
    fn render(
        &self,
        environment: &str,
        syntax: &str,
        path: &str,
        source: &str,
        mut names: IndexMap<Value, Value>,
    ) -> Result<Rendered, Error> {
        let source = source.replace("\r\n", "\n");
        let path = if path.is_empty() { "(text)" } else { path };
        let at = |line| Place { file: path.into(), line };
        let own = source.lines().next().and_then(|line| data::load(line.strip_prefix("#jinja2:")?, false).ok());
        let syntax = own.unwrap_or_else(|| self.option(syntax));
        let settings = Settings::new(environment, &syntax, self.option("allow_undefined").is_true());
        let jinja = self.environment(settings.map_err(|cause| at(1).refuse(cause))?);
        let template = rewrite::rewrite(&source).map_err(|(line, cause)| at(line).refuse(cause))?;
        let given: IndexMap<Value, Value> =
            jinja.globals().map(|(name, value)| (name.into(), value)).chain(names.clone()).collect();
        names.insert(globals::NAMES.into(), Value::from_object(given));
        if DEPTH.get() == DEPTH_MAX {
            return Err(at(1).refuse(format!("templates render each other more than {DEPTH_MAX} deep")));
        }
        let outer = DEPTH.replace(DEPTH.get() + 1);
        let rendered = jinja
            .template_from_named_str(path, &template)
            .and_then(|template| template.render_with_spans(Value::from_object(names)));
        DEPTH.set(outer);
        let (mut text, spans) = rendered.map_err(|error| environment::located(&error, path))?;
        // Jinja drops the last line break of every template, and Salt puts that of the outermost one back.
        if source.ends_with('\n') {
            text.push('\n');
        }
        Ok(Rendered::new(path, text, spans))
    }

    fn environment(&self, settings: Settings) -> Arc<Environment<'static>> {
        let mut environments = self.0.environments.lock().unwrap_or_else(PoisonError::into_inner);
        let build = |settings: &Settings| Arc::new(settings.build(self.0.tree.clone(), &self.0.host));
        environments.entry(settings).or_insert_with_key(build).clone()
    }
}

/// Salt's words for an SLS that is asked for at `place` and does not exist.
pub(crate) fn missing_sls(environment: &str, sls: &str, place: &Place) -> Error {
    place.refuse(format!("No matching sls found for '{sls}' in env '{environment}'"))
}
