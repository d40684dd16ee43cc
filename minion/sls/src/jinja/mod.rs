//! The Jinja renderer: Salt's templates, rendered for one minion.
//!
//! ```text
//!   source ── rewrite ── minijinja ── text ── YAML ──▶ Document: data, and the source line of each state
//!                           │ filters · methods · salt[…]: built-in functions, or the Host's
//! ```

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]

mod arguments;
mod document;
mod encrypted;
mod environment;
mod filters;
mod foreign;
mod functions;
mod globals;
mod methods;
mod outline;
mod provenance;
mod rewrite;
mod salt;
mod secrets;
mod syntax;
mod untrusted;

pub use document::Document;
pub(crate) use encrypted::PGP_BEGIN;
pub use encrypted::{Decrypt, check_sops_keys};
pub use foreign::{FOREIGN_FILTERS, Foreign};
pub(crate) use outline::include_lines;
pub use salt::MINE_FUNCTIONS;
pub use syntax::check_syntax;

use crate::data::{self, Value, deep_copy, from_json, get, map_of, pairs};
use crate::error::{Error, ErrorKind, Place};
use crate::matcher::Matcher;
use crate::secrets::Secrets;
use crate::tree::Tree;
use arguments::Arguments;
use document::Rendered;
use environment::Settings;
use globals::Variables;
use minijinja::Environment;
use parking_lot::Mutex;
use saltern_wire::Value as Json;
use saltern_wire::function::Invocation;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use untrusted::Untrusted;

/// How deep renderings may nest through functions such as `slsutil.renderer`, which minijinja does
/// not count.
const DEPTH_MAX: usize = 16;

thread_local! {
    /// The renderer of each rendering that is under way, the innermost last. Filters cannot hold
    /// it: they serve many minions.
    static RENDERERS: RefCell<Vec<Renderer>> = const { RefCell::new(Vec::new()) };
}

fn current_renderer() -> Option<Renderer> {
    RENDERERS.with_borrow(|renderers| renderers.last().cloned())
}

fn current_host() -> Result<Arc<dyn Host>, minijinja::Error> {
    let renderer =
        current_renderer().ok_or_else(|| data::error("no template is being rendered"))?;
    Ok(renderer.0.host.clone())
}

/// What templates learn from the machine that renders them.
pub trait Host: Send + Sync {
    /// Whether there is an execution function of this name.
    fn has(&self, function: &str) -> bool;
    /// Runs an execution function and returns its value.
    ///
    /// Fails if the function fails or may not run here. A command that exits with a code other
    /// than 0 still has a value.
    fn call(&self, call: Invocation) -> Result<Json, Error>;
    /// The time, in the machine's zone.
    fn now(&self) -> jiff::Zoned;
    /// A random number, good enough for passwords.
    fn random(&self) -> u64;
    /// Takes what a template writes with `log.LEVEL`.
    fn log(&self, level: &str, message: &str);
    /// The data of an SLS whose renderers are not built in; `None` if this host has no others.
    fn render(&self, _minion: &Minion, _sls: &Foreign<'_>) -> Option<Result<Json, String>> {
        None
    }
    /// Whether a state module that is not built in may react to `watch`.
    fn reacts(&self, _module: &str) -> bool {
        false
    }
    /// The secrets that are given to the minion.
    fn secrets(&self) -> Option<&Secrets> {
        None
    }
    /// The keys for gpg and sops.
    fn decrypter(&self) -> Option<&dyn Decrypt> {
        None
    }
    /// Hears of every file that a template imports or includes, also if it is [`Compiled`] already
    /// and not read again.
    fn imports(&self, _environment: &str, _path: &str) {}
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

/// Renders one tree for one minion. Later templates see what earlier ones changed in the pillar, so
/// it serves one run.
#[derive(Clone)]
pub struct Renderer(Arc<Inner>);

struct Inner {
    tree: Arc<dyn Tree>,
    host: Arc<dyn Host>,
    minion: Minion,
    /// The name `pillar` within an SLS, which Salt keeps apart from what `pillar.get` gives.
    pillar_of_sls: Value,
    compiled: Arc<Compiled>,
    /// The minion's own words, if this renderer makes its pillar.
    untrusted: Arc<Untrusted>,
}

/// The templates of a tree, each compiled when it is first needed. Renderers of many minions may
/// share them.
pub struct Compiled {
    tree: Arc<dyn Tree>,
    /// Whether SLS are kept too. For a single minion only imports are worth their memory.
    keeps_all: bool,
    /// Each keeps the templates that it has compiled.
    environments: Mutex<HashMap<Settings, Arc<Environment<'static>>>>,
    /// The same templates as files with gpg see them: see [`provenance`].
    tagged: OnceLock<Arc<Compiled>>,
}

impl Compiled {
    /// For a tree that never changes.
    pub fn new(tree: Arc<dyn Tree>) -> Self {
        Self { tree, keeps_all: true, environments: Mutex::default(), tagged: OnceLock::new() }
    }

    /// Whether `source` is the file at `path`, and to be kept.
    fn keeps(&self, environment: &str, path: &str, source: &str) -> bool {
        self.keeps_all
            && self
                .tree
                .read(environment, path)
                .is_ok_and(|file| file.as_deref() == Some(source.as_bytes()))
    }
}

impl Renderer {
    /// A renderer with its own copy of the minion's data.
    pub fn new(tree: Arc<dyn Tree>, host: Arc<dyn Host>, minion: &Minion) -> Self {
        Self::sharing(
            Arc::new(Compiled { keeps_all: false, ..Compiled::new(tree.clone()) }),
            tree,
            host,
            minion,
        )
    }

    /// The same with templates that others have compiled, from the same files as those of `tree`.
    pub fn sharing(
        compiled: Arc<Compiled>,
        tree: Arc<dyn Tree>,
        host: Arc<dyn Host>,
        minion: &Minion,
    ) -> Self {
        let [grains, pillar, pillar_of_sls, options] =
            [&minion.grains, &minion.pillar, &minion.pillar, &minion.options].map(deep_copy);
        let minion = Minion { grains, pillar, options };
        Self(Arc::new(Inner {
            tree,
            host,
            minion,
            pillar_of_sls,
            compiled,
            untrusted: Arc::default(),
        }))
    }

    /// A renderer whose templates begin with this one's data as it is now, and cannot change it.
    pub fn fork(&self) -> Self {
        Self::new(self.0.tree.clone(), self.0.host.clone(), &self.0.minion)
    }

    /// The files that it renders.
    pub fn tree(&self) -> &Arc<dyn Tree> {
        &self.0.tree
    }

    /// The minion that it renders for.
    pub fn minion(&self) -> &Minion {
        &self.0.minion
    }

    /// The pillar, with what templates have changed in it.
    pub fn pillar(&self) -> &Value {
        &self.0.minion.pillar
    }

    /// An SLS by its name with dots; `None` if there is none. `names` is a map of further
    /// variables, or undefined.
    pub fn sls(
        &self,
        environment: &str,
        sls: &str,
        names: &Value,
    ) -> Result<Option<Document>, Error> {
        let found = self
            .tree()
            .sls(environment, sls)
            .map_err(|error| Place::default().refuse(error.to_string()))?;
        found
            .map(|(path, source)| self.document(environment, sls, &path, &source, names))
            .transpose()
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
        if encrypted::is_sops(source) {
            return self.sops_document(path, source);
        }

        let first = source.lines().next().unwrap_or_default();
        let usual = self.option("renderer");
        let (pipe, source) = match first.strip_prefix("#!").filter(|pipe| !pipe.starts_with('/')) {
            Some(pipe) => (pipe, &source[first.len()..]),
            None => (usual.as_str().unwrap_or("jinja|yaml"), source),
        };
        let before_gpg = pipe.rsplit_once('|').filter(|(_, last)| last.trim() == "gpg");
        let file = Foreign { environment, sls, path, source, names };
        let Some(((pipe, _), keys)) = before_gpg.zip(self.0.host.decrypter()) else {
            return self.through(pipe, file);
        };

        encrypted::gpg(
            self.tagging()
                .through(pipe, Foreign { source: &provenance::tagged(source), ..file })?,
            keys,
            pipe,
        )
    }

    fn through(&self, pipe: &str, file: Foreign<'_>) -> Result<Document, Error> {
        let Foreign { environment, sls, path, source, names } = file;
        let parse = |text: Rendered| {
            if pipe.contains("json") { text.into_json() } else { text.into_yaml() }
        };
        match pipe.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            ["jinja", "yaml" | "json"] | ["yaml_jinja" | "json_jinja"] => {
                let document = parse(self.as_sls(environment, sls, path, source, names)?)?;
                document.check_untrusted(&self.0.untrusted)?;
                Ok(document)
            }
            ["yaml" | "json"] => parse(Rendered::new(path, source.into(), Vec::new())),
            _ => self.foreign(pipe, file),
        }
    }

    /// The text of a template as it renders within an SLS.
    pub fn text(&self, environment: &str, source: &str, names: &Value) -> Result<String, Error> {
        Ok(self.as_sls(environment, "", "", source, names)?.text)
    }

    /// The text of a managed file, whose template `source` stands at `path`. `names` is a map of
    /// its variables.
    pub fn file(
        &self,
        environment: &str,
        path: &str,
        source: &str,
        names: &Value,
    ) -> Result<String, Error> {
        let mut all = self.names(environment, self.pillar());
        all.extend(pairs(names));
        Ok(self.render(environment, "jinja_env", path, source, all)?.text)
    }

    /// Whether [`Renderer::call`] answers this execution function.
    pub fn has(function: &str) -> bool {
        functions::named(function).is_some()
    }

    /// Runs an execution function that needs only tree, grains, pillar and options; `None` for any
    /// other.
    pub fn call(&self, environment: &str, call: &Invocation) -> Option<Result<Value, Error>> {
        let function = functions::named(&call.function)?;
        let by_place = call.arguments.iter().map(|value| from_json(value, false)).collect();
        let by_name = call
            .keywords
            .iter()
            .map(|(name, value)| (name.clone(), from_json(value, false)))
            .collect();
        let scope = functions::Scope { renderer: self, environment, function: &call.function };
        Some(
            function(&scope, &Arguments::new(by_place, by_name))
                .map_err(|error| environment::from_jinja(&error)),
        )
    }

    /// From now on, refuses a document in which a printed grain, or a value that the minion put
    /// into the mine, is more than one value.
    pub(crate) fn distrust_minion(&self) {
        self.0.untrusted.enable();
        self.0.untrusted.add(&self.0.minion.grains);
    }

    /// An option of the minion; undefined if it is not set.
    pub(crate) fn option(&self, name: &str) -> Value {
        get(&self.0.minion.options, name).unwrap_or_default()
    }

    pub(crate) fn matcher(&self) -> Matcher<'_> {
        let Minion { grains, pillar, .. } = &self.0.minion;
        Matcher {
            id: data::text(&self.option("id")),
            grains,
            pillar,
            nodegroups: self.option("nodegroups"),
        }
    }

    /// The SLS that a pattern at `place` means.
    pub(crate) fn expand(
        &self,
        environment: &str,
        pattern: &str,
        place: &Place,
    ) -> Result<Vec<String>, Error> {
        self.tree().expand(environment, pattern).map_err(|error| place.refuse(error.to_string()))
    }

    fn as_sls(
        &self,
        environment: &str,
        sls: &str,
        path: &str,
        source: &str,
        given: &Value,
    ) -> Result<Rendered, Error> {
        let mut names = self.names(environment, &self.0.pillar_of_sls);
        names.extend([("sls".into(), sls.into()), ("proxy".into(), map_of::<&str>([]))]);

        if !path.is_empty() {
            let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
            let spellings =
                [("slspath", "/"), ("slsdotpath", "."), ("slscolonpath", ":"), ("sls_path", "_")];
            names
                .extend(spellings.map(|(name, sign)| (name.into(), dir.replace('/', sign).into())));
            names.extend(
                environment::own_place(path).map(|(name, value)| (name.into(), value.into())),
            );
        }

        names.extend(pairs(given));
        self.render(environment, "jinja_sls_env", path, source, names)
    }

    fn names(&self, environment: &str, pillar: &Value) -> Variables {
        Vec::from([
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
        names: Variables,
    ) -> Result<Rendered, Error> {
        let source: Cow<'_, str> =
            if source.contains('\r') { source.replace("\r\n", "\n").into() } else { source.into() };
        let path = if path.is_empty() { "(text)" } else { path };
        let at = |line| Place { file: path.into(), line };
        let own = source
            .lines()
            .next()
            .and_then(|line| data::load(line.strip_prefix("#jinja2:")?, false).ok());
        let syntax = own.unwrap_or_else(|| self.option(syntax));
        let settings =
            Settings::new(environment, &syntax, self.option("allow_undefined").is_true());

        let jinja = self.environment(settings.map_err(|cause| at(1).refuse(cause))?);
        let kept =
            self.0.compiled.keeps(environment, path, &source).then(|| jinja.get_template(path));
        let rewritten;
        let template = if let Some(Ok(kept)) = kept {
            Ok(kept)
        } else {
            rewritten =
                rewrite::rewrite(&source).map_err(|(line, cause)| at(line).refuse(cause))?;
            jinja.template_from_named_str(path, &rewritten)
        };

        let names = globals::Names { given: names, jinja: Arc::clone(&jinja) };
        if RENDERERS.with_borrow(Vec::len) == DEPTH_MAX {
            return Err(
                at(1).refuse(format!("templates render each other more than {DEPTH_MAX} deep"))
            );
        }

        RENDERERS.with_borrow_mut(|renderers| renderers.push(self.clone()));
        let rendered =
            template.and_then(|template| template.render_with_spans(Value::from_object(names)));
        RENDERERS.with_borrow_mut(Vec::pop);
        let (mut text, spans) = rendered.map_err(|error| environment::located(&error, path))?;

        // Jinja drops the last line break of every template, and Salt puts that of the outermost
        // one back.
        if source.ends_with('\n') {
            text.push('\n');
        }

        Ok(Rendered::new(path, text, spans))
    }

    fn environment(&self, settings: Settings) -> Arc<Environment<'static>> {
        let mut environments = self.0.compiled.environments.lock();
        let build = |settings: &Settings| Arc::new(settings.build(self.0.compiled.tree.clone()));
        environments.entry(settings).or_insert_with_key(build).clone()
    }
}

/// Salt's words for an SLS that is asked for at `place` and does not exist.
pub(crate) fn missing_sls(environment: &str, sls: &str, place: &Place) -> Error {
    let message = format!("No matching sls found for '{sls}' in env '{environment}'");
    Error::new(ErrorKind::MissingSls, message).at(place)
}
