//! The Jinja renderer, which renders Salt's templates for one minion.
//!
//! ```text
//!   source ── rewrite ── minijinja ── text ── YAML ──▶ Document: data and source lines
//!                           │
//!                           └ filters · methods · salt[…] (built in, or run by the Host)
//! ```

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]

mod arguments;
mod config;
mod connection_options;
mod document;
mod encodings;
mod encrypted;
mod environment;
mod filters;
mod foreign;
mod formatting;
mod functions;
mod globals;
mod header;
mod imports;
mod laziness;
mod loops;
mod macros;
mod master_options;
mod master_pillar;
mod members;
mod methods;
mod operators;
mod provenance;
mod reads;
mod rewrite;
mod salt;
mod secrets;
mod syntax;
mod tracking;
mod version_grains;
mod warning;

pub use document::Document;
pub(crate) use encrypted::PGP_BEGIN;
pub use encrypted::{Decrypt, DecryptError, check_sops_keys};
pub use foreign::{FOREIGN_FILTERS, RendererFailure, SlsSource};
pub(crate) use functions::check_call;
pub use reads::DataReads;
pub use syntax::check_syntax;
pub use warning::warn;

use crate::data::{self, Value, deep_copy, from_json, get, map_of, pairs};
use crate::error::{Error, ErrorKind, SourceLocation};
use crate::guard::{Guard, Refusal, SourceKind};
use crate::matcher::Matcher;
use crate::secrets::Secrets;
use crate::tree::{BASE, Tree};
use crate::warnings::Warnings;
use arguments::Arguments;
use document::RenderedText;
use environment::JinjaSettings;
use globals::Variables;
use minijinja::{Environment, State};
use parking_lot::Mutex;
use saltern_wire::Value as Json;
use saltern_wire::function::Invocation;
use saltern_wire::master_options::SaltVersion;
use saltern_wire::pillar::LABELS_GRAIN;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

/// The maximum depth to which renderings may nest through functions such as `slsutil.renderer`.
/// minijinja's own recursion limit does not cover these.
const DEPTH_MAX: usize = 16;

thread_local! {
    /// The renderings in progress on this thread, the innermost last, each with the location for
    /// its warnings. Filters find their renderer here, because they are shared between minions and
    /// cannot store it.
    static RENDERINGS: RefCell<Vec<(Renderer, SourceLocation)>> =
        const { RefCell::new(Vec::new()) };
}

/// Returns the renderer of the innermost rendering on this thread, or `None` outside a rendering.
fn current_renderer() -> Option<Renderer> {
    RENDERINGS.with_borrow(|renderings| renderings.last().map(|(renderer, _)| renderer.clone()))
}

/// Fails with the same error as `{{ value }}` if `value` is undefined. Never fails if the option
/// `allow_undefined` is set.
fn require_defined(state: &mut State<'_, '_>, value: &Value) -> Result<(), minijinja::Error> {
    if value.is_undefined() { state.format(value.clone()).map(drop) } else { Ok(()) }
}

/// Returns `source` with `\n` for each line break, as Jinja reads it.
fn normalize_line_breaks(source: &str) -> Cow<'_, str> {
    if source.contains('\r') {
        source.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        source.into()
    }
}

/// Returns the provider of execution functions, time and secrets for the innermost rendering on
/// this thread. Fails outside a rendering.
fn current_host() -> Result<Arc<dyn Host>, minijinja::Error> {
    let renderer = current_renderer().ok_or_else(|| {
        data::template_error(
            "a template function was called while no template was being rendered; this is a bug, \
             please report it",
        )
    })?;
    Ok(renderer.0.host.clone())
}

/// Calls [`Host::record_option`] for the innermost rendering on this thread, if there is one.
fn record_option(name: Option<&str>) {
    if let Some(renderer) = current_renderer() {
        renderer.0.host.record_option(name);
    }
}

/// The services that templates need from the machine that renders them, such as execution
/// functions, the time and secrets.
pub trait Host: Send + Sync {
    /// Returns whether the host has an execution function of this name.
    fn has_function(&self, function: &str) -> bool;
    /// Returns the end of the error message for a `function` that this host lacks. The text follows
    /// "the execution function 'NAME'". `None` selects the usual advice to enable the bridge to
    /// stock Salt.
    fn advice_for_missing_function(&self, _function: &str) -> Option<String> {
        None
    }
    /// Runs an execution function and returns its value.
    ///
    /// Fails if the function fails or may not run here. A command that exits with a code other
    /// than 0 still has a value.
    fn call(&self, call: Invocation) -> Result<Json, Error>;
    /// Returns whether a call of the built-in `function` needs stock Salt on `minion`, because it
    /// requests a feature that the function lacks. [`Host::call`] then runs it there. `call`
    /// returns the call with its arguments.
    ///
    /// Fails with the name of the feature if stock Salt cannot run the call either.
    fn needs_salt(
        &self,
        _minion: &Minion,
        _function: &str,
        _call: &dyn Fn() -> Invocation,
    ) -> Result<bool, Error> {
        Ok(false)
    }
    /// Returns the current time in the machine's time zone.
    fn now(&self) -> jiff::ZonedDateTime;
    /// Returns a random number that is secure enough for generating passwords.
    fn random(&self) -> u64;
    /// Logs a message that a template wrote with `log.LEVEL`.
    fn log(&self, level: &str, message: &str);
    /// Renders an SLS that uses renderers that are not built in, and returns its data or an error
    /// message. Returns `None` if the host has no further renderers.
    fn render(
        &self,
        _minion: &Minion,
        _sls: &SlsSource<'_>,
    ) -> Option<Result<Json, RendererFailure>> {
        None
    }
    /// Returns whether a state module that is not built in may react to `watch`.
    fn reacts_to_watch(&self, _module: &str) -> bool {
        false
    }
    /// Returns the secrets that the minion has been given, or `None` if this host provides no
    /// secrets.
    fn secrets(&self) -> Option<&Secrets> {
        None
    }
    /// Notifies the host that a template asks for a secret.
    fn record_secret(&self) {}
    /// Returns the decrypter for gpg and sops, or `None` if this host does not decrypt.
    fn decrypter(&self) -> Option<&dyn Decrypt> {
        None
    }
    /// Notifies the host that a template imports or includes a file. This is called even if the
    /// file is already cached and is therefore not read again.
    fn record_import(&self, _environment: &str, _path: &str) {}
    /// Notifies the host that a template looks for the minion's option `name`, in `opts` or with a
    /// function such as `config.get`. `None` means that it reads all options at once.
    fn record_option(&self, _name: Option<&str>) {}
    /// Returns the value of the master's option `name`, which the renderer's options lack, or
    /// `None` if the host does not know it. Fails if templates may not read it.
    fn master_option(&self, _name: &str) -> Option<Result<Json, Error>> {
        None
    }
    /// Returns whether the directory `root`, one of several `pillar_roots` of `environment`,
    /// contains `path`. Callers use this to tell which root a path of the published environment
    /// came from.
    ///
    /// Fails if the files cannot be read.
    fn pillar_root_has(&self, _environment: &str, _root: &str, _path: &str) -> Result<bool, Error> {
        Ok(true)
    }
}

/// The data of the minion for which templates are rendered. All three fields are maps.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Minion {
    /// The minion's grains.
    #[serde(with = "crate::data::saved")]
    pub grains: Value,
    /// The minion's pillar.
    #[serde(with = "crate::data::saved")]
    pub pillar: Value,
    /// The minion's configuration under Salt's option names, including `id`. Templates see it as
    /// `opts`.
    #[serde(with = "crate::data::saved")]
    pub options: Value,
}

/// A renderer for the templates of one tree and one minion.
///
/// Use a renderer for only one state run, because later templates see the changes that earlier
/// templates made to the pillar.
#[derive(Clone)]
pub struct Renderer(Arc<RendererInner>);

/// The data that the clones of a [`Renderer`] share.
struct RendererInner {
    tree: Arc<dyn Tree>,
    host: Arc<dyn Host>,
    minion: Minion,
    /// The value of the variable `pillar` in SLS files. As in Salt, it is a separate copy from the
    /// one that `pillar.get` reads.
    pillar_of_sls: Value,
    compiled: Arc<TemplateCache>,
    /// The guard that keeps foreign values from becoming syntax.
    guard: Guard,
    /// Whether the templates are reaction files, which may run fewer steps.
    is_reaction: bool,
    /// Whether the tree is a pillar tree.
    is_pillar: Arc<AtomicBool>,
    /// The mistakes that were tolerated so far.
    warnings: Warnings,
}

/// A cache of a tree's compiled templates. Each template is compiled on first use, and the
/// renderers of many minions may share the cache.
pub struct TemplateCache {
    tree: Arc<dyn Tree>,
    /// Whether top-level files such as SLS are cached, in addition to imported templates. For a
    /// single minion, only imports are worth the memory.
    caches_all: bool,
    /// One minijinja environment for each combination of settings. Each holds the templates that it
    /// has compiled.
    environments: Mutex<HashMap<JinjaSettings, Arc<Environment<'static>>>>,
    /// A second cache for files that use the `gpg` renderer. In its templates, each PGP message
    /// carries a tag that proves that it was written in the tree (see [`provenance`]).
    tagged: OnceLock<Arc<TemplateCache>>,
}

impl TemplateCache {
    /// Creates an empty cache for `tree`, whose files must never change.
    pub fn new(tree: Arc<dyn Tree>) -> Self {
        Self { tree, caches_all: true, environments: Mutex::default(), tagged: OnceLock::new() }
    }

    /// Returns whether the template `source` can be taken from the cache. This requires that
    /// top-level files are cached, and that `source` is identical to the tree's file at `path`.
    fn can_cache(&self, environment: &str, path: &str, source: &str) -> bool {
        self.caches_all
            && self
                .tree
                .read(environment, path)
                .is_ok_and(|file| file.as_deref() == Some(source.as_bytes()))
    }
}

impl Renderer {
    /// Creates a renderer with its own copy of the minion's data and its own template cache.
    pub fn new(tree: Arc<dyn Tree>, host: Arc<dyn Host>, minion: &Minion) -> Self {
        Self::with_cache(
            Arc::new(TemplateCache { caches_all: false, ..TemplateCache::new(tree.clone()) }),
            tree,
            host,
            minion,
        )
    }

    /// Creates a renderer with its own copy of the minion's data and a shared template cache. The
    /// cache must have been created for the same files as those of `tree`.
    pub fn with_cache(
        compiled: Arc<TemplateCache>,
        tree: Arc<dyn Tree>,
        host: Arc<dyn Host>,
        minion: &Minion,
    ) -> Self {
        Self::create(
            compiled,
            tree,
            host,
            minion,
            Warnings::default(),
            /* is_reaction */ false,
        )
    }

    /// Creates a renderer with its own copy of the minion's data.
    fn create(
        compiled: Arc<TemplateCache>,
        tree: Arc<dyn Tree>,
        host: Arc<dyn Host>,
        minion: &Minion,
        warnings: Warnings,
        is_reaction: bool,
    ) -> Self {
        let guard = Guard::default();
        let pillar = guard.import(&minion.pillar);
        let [grains, pillar, pillar_of_sls, options] =
            [&minion.grains, &pillar, &pillar, &minion.options].map(deep_copy);
        version_grains::adjust(&grains, &options);
        version_grains::restore_tuple(&grains, &options);
        let options = data::Map::with_fallback(&options, &master_options::FALLBACK);
        let minion = Minion { grains, pillar, options };
        Self(Arc::new(RendererInner {
            tree,
            host,
            minion,
            pillar_of_sls,
            compiled,
            guard,
            is_reaction,
            is_pillar: Arc::default(),
            warnings,
        }))
    }

    /// Creates a renderer for one reaction file. It shares this renderer's template cache and
    /// warnings, but has its own copy of the data.
    pub(crate) fn for_reaction(&self) -> Self {
        let RendererInner { tree, host, minion, compiled, .. } = &*self.0;
        Self::create(
            compiled.clone(),
            tree.clone(),
            host.clone(),
            minion,
            self.0.warnings.clone(),
            /* is_reaction */ true,
        )
    }

    /// Creates an independent renderer that starts with a copy of this renderer's current grains,
    /// pillar and options.
    pub fn fork(&self) -> Self {
        Self::new(self.0.tree.clone(), self.0.host.clone(), &self.minion_for_copy())
    }

    /// Returns a copy of the current grains, pillar and options, from which another renderer can
    /// continue this one's work. Its pillar carries the marks of foreign values.
    pub fn minion_for_copy(&self) -> Minion {
        let Minion { grains, pillar, options } = &self.0.minion;
        let [grains, pillar, options] = [grains, pillar, options].map(deep_copy);
        Minion { grains, pillar: self.0.guard.export_to_same_minion(&pillar), options }
    }

    /// Returns the guard that knows the foreign values of this renderer.
    pub(crate) fn guard(&self) -> &Guard {
        &self.0.guard
    }

    /// Returns the mistakes that were tolerated while files were rendered or compiled with this
    /// renderer.
    pub fn warnings(&self) -> &Warnings {
        &self.0.warnings
    }

    /// Returns the release of Salt to follow where the releases give conflicting results.
    pub fn salt_version(&self) -> SaltVersion {
        SaltVersion::from_option(&data::to_json(&self.option("salt_compatibility")))
    }

    /// Returns the tree whose files this renderer renders.
    pub fn tree(&self) -> &Arc<dyn Tree> {
        &self.0.tree
    }

    /// Returns the data of the minion for which templates are rendered.
    pub fn minion(&self) -> &Minion {
        &self.0.minion
    }

    /// Sets the grain `name` for all later renderings, or removes it if `value` is `None`.
    pub fn set_grain(&self, name: &str, value: Option<Value>) {
        let Some(grains) = self.0.minion.grains.downcast_object_ref::<data::Map>() else { return };
        match value {
            Some(value) => grains.insert(name.into(), value),
            None => grains.remove(&name.into()),
        }
    }

    /// Returns the minion's pillar, including any changes that templates have made to it.
    pub fn pillar(&self) -> &Value {
        &self.0.minion.pillar
    }

    /// Renders the SLS with the dotted name `sls`. Returns `None` if it does not exist. `variables`
    /// is a map of extra template variables, or undefined.
    ///
    /// Fails if the file cannot be read or does not render.
    pub fn render_sls(
        &self,
        environment: &str,
        sls: &str,
        variables: &Value,
    ) -> Result<Option<Document>, Error> {
        let file = self
            .tree()
            .read_sls(environment, sls)
            .map_err(|error| SourceLocation::default().error(error.to_string()))?;
        let Some((path, source)) = file else { return Ok(None) };

        let document = self.render_document(environment, sls, &path, &source, variables)?;
        let checked = self.0.guard.check_top_level_keys(&document.data);
        checked.map_err(|refusal| Error::from(refusal).at(&document.locate(&[])))?;
        Ok(Some(document))
    }

    /// Renders `source` as the SLS `sls` at `path`, with the renderers that its `#!` line names.
    /// `variables` is a map of extra template variables, or undefined.
    ///
    /// Fails if a renderer is not available, or if rendering, parsing or decryption fails.
    pub fn render_document(
        &self,
        environment: &str,
        sls: &str,
        path: &str,
        source: &str,
        variables: &Value,
    ) -> Result<Document, Error> {
        let shown = self.shown_environment(environment);
        match self.render_source(SlsSource { environment, sls, path, source, variables }) {
            Ok(document) => Ok(document.in_environment(shown)),
            Err(error) => Err(error.in_environment(shown)),
        }
    }

    /// Renders the file `source` at `path` to one value of a pillar. Unlike an SLS file, it may
    /// use `jinja` and `gpg` without a parser such as `yaml`, and then gives text.
    ///
    /// Fails as [`Self::render_document`] does, or if neither the file nor the option `renderer`
    /// names a renderer.
    pub(crate) fn render_value(&self, path: &str, source: &str) -> Result<Value, Error> {
        if source.trim().is_empty() {
            return Ok(map_of::<&str>([]));
        }

        let default_pipe = self.option("renderer");
        let pipe = own_pipe(source).or(default_pipe.as_str()).unwrap_or_default();
        let as_text = |source: &str| -> Result<Value, Error> {
            let rendered = self.render_as_sls(BASE, "", path, source, &Value::UNDEFINED)?;
            Ok(self.0.guard.restore(rendered.text.into()))
        };
        let decrypt = |text: Value, decrypter: &dyn Decrypt| {
            let plain =
                encrypted::decrypt_gpg(Document::from_data(text), decrypter, &self.0.guard, pipe);
            plain
                .map(|document| document.data)
                .map_err(|error| error.at(&self.start_of(BASE, path)))
        };

        match (&Vec::from_iter(renderer_names(pipe))[..], self.0.host.decrypter()) {
            ([], _) => Err(self.start_of(BASE, path).error(
                "the file names no renderer; set `render_default`, for example to `jinja|yaml`",
            )),
            (["jinja"], _) => as_text(source),
            (["gpg"], Some(decrypter)) => {
                decrypt(provenance::tag_messages(source).into(), decrypter)
            }
            (["jinja", "gpg"], Some(decrypter)) => {
                decrypt(as_text(&provenance::tag_messages(source))?, decrypter)
            }
            _ => Ok(self.render_document(BASE, "", path, source, &Value::UNDEFINED)?.data),
        }
    }

    /// Returns the name that errors give for `environment`. It is `None` if the tree has only
    /// `base`, so that there is nothing to tell apart.
    fn shown_environment(&self, environment: &str) -> Option<Arc<String>> {
        let is_alone = environment == BASE && self.tree().environments().len() <= 1;
        (!is_alone).then(|| Arc::new(environment.into()))
    }

    /// Returns the location of the first line of a file.
    fn start_of(&self, environment: &str, path: &str) -> SourceLocation {
        SourceLocation {
            environment: self.shown_environment(environment),
            file: path.into(),
            line: 1,
        }
    }

    /// Chooses the renderers for `file`, and runs them.
    fn render_source(&self, file: SlsSource<'_>) -> Result<Document, Error> {
        let SlsSource { environment, sls, path, source, variables } = file;

        // A file that is encrypted with SOPS is decrypted instead of rendered.
        if encrypted::is_sops(source) {
            return self.sops_document(path, source);
        }

        let first_line = source.lines().next().unwrap_or_default();
        let default_pipe = self.option("renderer");
        let (pipe, source) = match own_pipe(source) {
            Some(pipe) => (pipe, header::move_up(&source[first_line.len()..])),
            None => (default_pipe.as_str().unwrap_or("jinja|yaml"), Cow::Borrowed(source)),
        };
        let source: &str = &source;

        // If the last step is `gpg` and the host can decrypt, run the steps before it and decrypt
        // their result here. Otherwise run the whole pipeline as it is.
        let before_gpg = pipe.rsplit_once('|').filter(|(_, last)| renderer_names(last).eq(["gpg"]));
        let file = SlsSource { environment, sls, path, source, variables };
        let Some(((pipe, _), decrypter)) = before_gpg.zip(self.0.host.decrypter()) else {
            // The setting `renderer` often ends in `gpg` for the sake of pillar. That step changes
            // nothing in a file without encrypted values, which therefore needs no stock Salt.
            if let Some((earlier_steps, _)) = before_gpg
                && !first_line.starts_with("#!")
                && !source.contains(PGP_BEGIN)
            {
                let document = self.render_pipeline(earlier_steps, file)?;
                if !data::to_json(&document.data).to_string().contains(PGP_BEGIN) {
                    return Ok(document);
                }
            }
            return self.render_pipeline(pipe, file);
        };

        // Tag the PGP messages in the source before rendering, so that only messages from the tree
        // are decrypted afterwards.
        encrypted::decrypt_gpg(
            self.with_tagged_tree().render_pipeline(
                pipe,
                SlsSource { source: &provenance::tag_messages(source), ..file },
            )?,
            decrypter,
            &self.0.guard,
            pipe,
        )
    }

    /// Renders `file` with the pipeline of renderers `pipe`, such as `jinja|yaml`. Pipelines that
    /// are not built in are passed to the [`Host`], which may run them in stock Salt.
    fn render_pipeline(&self, pipe: &str, file: SlsSource<'_>) -> Result<Document, Error> {
        let SlsSource { environment, sls, path, source, variables } = file;
        let mut steps: Vec<&str> = pipe.split('|').map(str::trim).collect();
        if let Some(last) = steps.last_mut()
            && let Some((name @ ("yaml" | "json"), _)) = last.split_once(' ')
        {
            *last = name;
            let message = format!("the renderer {name} ignores its arguments; remove them");
            self.warnings().add(self.start_of(environment, path).error(message));
        }

        let is_json = steps.iter().any(|step| step.starts_with("json"));
        let parse = |text: RenderedText| {
            if is_json { text.into_json(&self.0.guard) } else { text.into_yaml(&self.0.guard) }
        };
        match steps[..] {
            ["jinja", "yaml" | "json"] | ["yaml_jinja" | "json_jinja"] => {
                parse(self.render_as_sls(environment, sls, path, source, variables)?)
            }
            ["yaml" | "json"] => parse(RenderedText::new(path, source.into(), Vec::new())),
            _ => self.render_on_host(pipe, file),
        }
    }

    /// Renders the template `source` to text, with the variables that an SLS has. `variables` is a
    /// map of extra variables, or undefined.
    ///
    /// Fails if the template has a syntax error or raises an error.
    pub fn render_text(
        &self,
        environment: &str,
        source: &str,
        variables: &Value,
    ) -> Result<String, Error> {
        self.render_pattern(environment, source, variables).map(|text| self.0.guard.reveal(text))
    }

    /// Does the work of [`Self::render_text`], but leaves the placeholders of foreign values in.
    fn render_pattern(
        &self,
        environment: &str,
        source: &str,
        variables: &Value,
    ) -> Result<String, Error> {
        Ok(self.render_as_sls(environment, "", "", source, variables)?.text)
    }

    /// Renders the template of a managed file to text. `source` is the template, `path` is its path
    /// in the tree, and `variables` is a map of extra variables.
    ///
    /// Fails if the template has a syntax error or raises an error, or if a foreign value changes
    /// the commands of a shell script.
    pub fn render_file(
        &self,
        environment: &str,
        path: &str,
        source: &str,
        variables: &Value,
    ) -> Result<String, Error> {
        self.render_output(environment, path, source, variables, Guard::check_script)
    }

    /// Does the same as [`Self::render_file`] for a command line or a script that is run. A script
    /// without a `#!` line is taken to be for a shell. The keys of the variable `pillar` replace
    /// those at the top level of the minion's pillar.
    pub fn render_command(
        &self,
        environment: &str,
        path: &str,
        source: &str,
        variables: &Value,
    ) -> Result<String, Error> {
        let variables = self.with_merged_pillar(variables);
        self.render_output(environment, path, source, &variables, Guard::check_command_or_script)
    }

    /// Returns `variables` with their `pillar`, if they have one, merged over the minion's pillar.
    /// The foreign values of both keep their marks.
    fn with_merged_pillar(&self, variables: &Value) -> Value {
        if get(variables, "pillar").is_none() {
            return variables.clone();
        }

        // Restore the marks of foreign values. The guard has remembered those of a state's
        // arguments, while a function call carries them inside its `pillar`.
        let guard = &self.0.guard;
        let overrides = get(&guard.recognize(variables), "pillar").unwrap_or_default();
        let overrides = pairs(&guard.import(&overrides));

        let merged = map_of(pairs(self.pillar()).into_iter().chain(overrides));
        map_of(pairs(variables).into_iter().chain([(Value::from("pillar"), merged)]))
    }

    /// Renders a template whose output is text, and lets `check` judge its foreign parts.
    fn render_output(
        &self,
        environment: &str,
        path: &str,
        source: &str,
        variables: &Value,
        check: fn(&Guard, &Value) -> Result<(), Refusal>,
    ) -> Result<String, Error> {
        let mut all_variables = self.base_variables(environment, self.pillar());
        all_variables.extend(pairs(&self.0.guard.recognize(&self.0.guard.import(variables))));
        let rendered = self.render(environment, "jinja_env", path, source, all_variables);
        let rendered =
            rendered.map_err(|error| error.in_environment(self.shown_environment(environment)))?;

        let text = rendered.text;
        if !self.0.guard.has_placeholder(&text) {
            return Ok(text);
        }

        let text = self.0.guard.restore(text.into());
        let checked = check(&self.0.guard, &text);
        let place = if path.is_empty() { String::new() } else { format!("{path}: ") };
        checked.map_err(|refusal| Error::other(format!("{place}{refusal}")))?;
        Ok(data::python_str(&text))
    }

    /// Returns whether [`Renderer::call`] implements this execution function.
    pub fn has_function(function: &str) -> bool {
        functions::find_built_in(function).is_some()
    }

    /// Runs a built-in execution function, which needs only the tree, grains, pillar and options.
    ///
    /// Returns `None` if the function is not built in, and `Some(Err(_))` if it fails.
    pub fn call(&self, environment: &str, call: &Invocation) -> Option<Result<Value, Error>> {
        let function = functions::find_built_in(&call.function)?;
        let positional = call.arguments.iter().map(|value| from_json(value, false)).collect();
        let keywords = call
            .keywords
            .iter()
            .map(|(name, value)| (name.clone(), from_json(value, false)))
            .collect();
        let scope = functions::CallScope { renderer: self, environment, function: &call.function };
        Some(
            function(&scope, &Arguments::new(positional, keywords))
                .map_err(|error| environment::from_jinja(&error)),
        )
    }

    /// Runs an execution function for Python code on a master, by the rules of a template's call.
    ///
    /// Fails if neither this crate nor the [`Host`] has the function, or if it fails.
    pub fn call_like_template(&self, call: &Invocation) -> Result<Value, Error> {
        let convert = |value: &Json| from_json(value, false);
        let mut values = Vec::from_iter(call.arguments.iter().map(convert));
        if !call.keywords.is_empty() {
            let keywords = call.keywords.iter().map(|(name, value)| (name.clone(), convert(value)));
            values.push(minijinja::value::Kwargs::from_iter(keywords).into());
        }

        // The master's options are looked up through the rendering in progress.
        let rendering = (self.clone(), SourceLocation::default());
        RENDERINGS.with_borrow_mut(|renderings| renderings.push(rendering));
        let result = salt::Salt::new(self, BASE).run(&call.function, &values);
        RENDERINGS.with_borrow_mut(Vec::pop);
        result.map_err(|error| environment::from_jinja(&error))
    }

    /// Marks the grains as foreign, unless their own minion renders. The masters set the id and the
    /// labels themselves.
    pub(crate) fn mark_grains(&self) {
        if !self.is_on_master() {
            return;
        }

        let Some(grains) = self.0.minion.grains.downcast_object_ref::<data::Map>() else { return };
        let mark = |value: &Value| self.0.guard.receive(value, SourceKind::Grain, None);
        let marked = grains.entries().into_iter().map(|(name, value)| match name.as_str() {
            Some("id" | LABELS_GRAIN) => (name, value),
            _ => (mark(&name), mark(&value)),
        });
        grains.set_entries(marked.collect());
    }

    /// Returns the minion's configuration option `name`, or undefined if it is not set.
    pub(crate) fn option(&self, name: &str) -> Value {
        get(&self.0.minion.options, name).unwrap_or_default()
    }

    /// Returns a matcher that tests the targets of top files against this renderer's minion.
    pub(crate) fn matcher(&self) -> Matcher<'_> {
        let Minion { grains, pillar, .. } = &self.0.minion;
        Matcher {
            id: data::python_str(&self.option("id")),
            grains,
            pillar,
            nodegroups: self.option("nodegroups"),
        }
    }

    /// Returns the names of the SLS files that match the glob `pattern`, or the pattern itself if
    /// none does. Errors are reported at `location`.
    pub(crate) fn expand(
        &self,
        environment: &str,
        pattern: &str,
        location: &SourceLocation,
    ) -> Result<Vec<String>, Error> {
        self.tree().expand(environment, pattern).map_err(|error| location.error(error.to_string()))
    }

    /// Renders the template `source` with the variables that Salt gives to an SLS file.
    /// `extra_variables` is a map that adds to them or overrides them.
    fn render_as_sls(
        &self,
        environment: &str,
        sls: &str,
        path: &str,
        source: &str,
        extra_variables: &Value,
    ) -> Result<RenderedText, Error> {
        let mut variables = self.base_variables(environment, &self.0.pillar_of_sls);
        variables.extend([("sls".into(), sls.into()), ("proxy".into(), map_of::<&str>([]))]);

        // Salt provides the file's directory in several spellings, such as `a/b` and `a.b`. It
        // knows the directory only from the name of the SLS.
        let file = if sls.is_empty() { path.rsplit('/').next().unwrap_or(path) } else { path };
        let dir = imports::directory_of(file);
        let spellings =
            [("slspath", "/"), ("slsdotpath", "."), ("slscolonpath", ":"), ("sls_path", "_")];
        variables.extend(
            spellings.map(|(name, separator)| (name.into(), dir.replace('/', separator).into())),
        );
        if !path.is_empty() {
            variables.extend(imports::location_variables(file, dir));
            let cached = format!("/var/cache/salt/minion/files/{environment}/{path}");
            variables.push(("tplpath".into(), cached.into()));
        }

        variables.extend(pairs(extra_variables));

        // As in Salt, a template without an SLS name, such as a top file, is not an SLS for Jinja.
        let settings_option = if sls.is_empty() { "jinja_env" } else { "jinja_sls_env" };
        self.render(environment, settings_option, path, source, variables)
    }

    /// Returns the variables that every template gets: `salt`, `grains`, `pillar`, `opts` and
    /// `saltenv`.
    fn base_variables(&self, environment: &str, pillar: &Value) -> Variables {
        Vec::from([
            ("salt".into(), salt::Salt::value(self, environment)),
            ("grains".into(), self.0.minion.grains.clone()),
            ("pillar".into(), pillar.clone()),
            ("opts".into(), self.0.minion.options.clone()),
            ("saltenv".into(), environment.into()),
        ])
    }

    /// Renders the Jinja template `source`, which is at `path`, with `variables`.
    ///
    /// `settings_option` names the configuration option that holds Jinja's settings. A first line
    /// `#jinja2: {…}` in the template takes precedence over that option.
    fn render(
        &self,
        environment: &str,
        settings_option: &str,
        path: &str,
        source: &str,
        variables: Variables,
    ) -> Result<RenderedText, Error> {
        let source = normalize_line_breaks(source);
        let path = if path.is_empty() { "(text)" } else { path };
        let at_line = |line| SourceLocation::new(path.into(), line);

        // Choose Jinja's settings. The template's first line overrides the options.
        let start = self.start_of(environment, path);
        let has_final_break = source.ends_with('\n');
        let header = header::split(&source);
        if header.is_none() && source.starts_with(header::PREFIX) {
            self.warnings()
                .add(start.error("the line `#jinja2:` is ignored; give it a JSON object"));
        }
        let first_line = 1 + usize::from(header.is_some());
        let (inline_options, source) = header.unwrap_or((Default::default(), &*source));
        let settings =
            JinjaSettings::new(self, environment, settings_option, inline_options, &start)?;

        // Use the cached template if possible. Otherwise rewrite the source for minijinja and
        // compile it.
        let jinja = self.environment(settings.clone());
        let cached =
            self.0.compiled.can_cache(environment, path, source).then(|| jinja.get_template(path));
        let rewritten;
        let template = if let Some(Ok(cached)) = cached {
            Ok(cached)
        } else {
            rewritten = rewrite::rewrite(source, first_line, &settings.syntax)
                .map_err(|(line, cause)| at_line(line).error(cause))?;
            jinja.template_from_named_str(path, &rewritten.source)
        };

        let variables = globals::RootContext { variables, jinja: Arc::clone(&jinja) };

        if RENDERINGS.with_borrow(Vec::len) == DEPTH_MAX {
            return Err(at_line(1).error(format!(
                "templates that render other templates exceed the nesting limit of {DEPTH_MAX}; \
                 check for a template that renders itself"
            )));
        }

        // Make this renderer available to filters and functions while the template runs.
        RENDERINGS.with_borrow_mut(|renderings| renderings.push((self.clone(), start)));
        let rendered =
            template.and_then(|template| template.render_with_spans(Value::from_object(variables)));
        let rendered = rendered.map_err(|error| {
            let error = environment::locate_error(&error, path);
            Error { message: self.0.guard.reveal(error.message), ..error }
        });
        RENDERINGS.with_borrow_mut(Vec::pop);
        let (mut text, spans) = rendered?;

        // Jinja drops the final line break of every template, and Salt restores it for the
        // outermost template.
        if has_final_break {
            text.push('\n');
        }

        Ok(RenderedText::new(path, text, spans))
    }

    /// Returns the minijinja environment for `settings`, building and caching it on first use.
    fn environment(&self, settings: JinjaSettings) -> Arc<Environment<'static>> {
        let mut environments = self.0.compiled.environments.lock();
        let build =
            |settings: &JinjaSettings| Arc::new(settings.build(self.0.compiled.tree.clone()));
        environments.entry(settings).or_insert_with_key(build).clone()
    }
}

/// Creates the error, in Salt's wording, for an SLS that is requested at `location` and does not
/// exist.
pub(crate) fn missing_sls(environment: &str, sls: &str, location: &SourceLocation) -> Error {
    let prefix = saltern_wire::state_run::MISSING_SLS_PREFIX;
    let message = format!("{prefix}'{sls}' in env '{environment}'");
    Error::new(ErrorKind::MissingSls, message).at(location)
}

/// Returns the pipeline of renderers that the first line of `source` names, as in `#!jinja|yaml`.
/// Returns `None` without such a line, or if it names the interpreter of a script.
pub fn own_pipe(source: &str) -> Option<&str> {
    source.lines().next()?.strip_prefix("#!").filter(|pipe| !pipe.starts_with('/'))
}

/// Returns the names of the renderers in `pipe`, without the arguments that may follow each.
pub fn renderer_names(pipe: &str) -> impl Iterator<Item = &str> {
    pipe.split('|').filter_map(|step| step.split_whitespace().next())
}
