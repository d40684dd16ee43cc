//! Configures minijinja as Salt configures Jinja: undefined variables are errors, and templates are
//! loaded from the tree. Also converts minijinja's errors.

use super::globals::{self, ROOT_CONTEXT_VARIABLE};
use super::rewrite::{ISOLATED_MARK, rewrite};
use super::{filters, secrets, tracking};
use crate::data::python::repr;
use crate::data::{Value, fnmatch, get, pairs, python_str, template_error, to_json};
use crate::error::{Error, ErrorKind, SourceLocation};
use crate::tree::Tree;
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use saltern_wire::master_options::{JINJA_SWITCHES, is_jinja_default};
use std::sync::Arc;

/// The maximum number of instructions that one template may run, including its imports. This allows
/// seconds of work, whereas real templates take milliseconds.
const FUEL: u64 = 200_000_000;

/// The same limit for a reaction file, which is at most about a second of work. Unlike a time
/// limit, it does not fail a correct file because the master is busy.
const REACTION_FUEL: u64 = 5_000_000;

/// The Jinja options, as globs, that would change the output but are not supported. Options that
/// Jinja itself does not have are ignored, as in Salt.
const UNSUPPORTED_OPTIONS: [&str; 5] =
    ["*_string", "*_prefix", "newline_sequence", "keep_trailing_newline", "autoescape"];

/// The settings of a minijinja environment. Templates with equal settings share one environment.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct JinjaSettings {
    /// The Salt environment from which imported templates are loaded.
    environment: String,
    trim_blocks: bool,
    lstrip_blocks: bool,
    allow_undefined: bool,
    /// Whether the templates are reaction files, which may run fewer steps.
    is_reaction: bool,
}

impl JinjaSettings {
    /// Reads the settings from `jinja_options`, a map such as Salt's `jinja_env`. Fails if the map
    /// contains an unsupported option.
    pub(super) fn new(
        environment: &str,
        jinja_options: &Value,
        allow_undefined: bool,
        is_reaction: bool,
    ) -> Result<Self, String> {
        let supported = JINJA_SWITCHES;
        if let Some((name, _)) = pairs(jinja_options).iter().find(|(name, value)| {
            let name = python_str(name);
            UNSUPPORTED_OPTIONS.iter().any(|pattern| fnmatch(pattern, &name))
                && !is_jinja_default(&name, &to_json(value))
        }) {
            return Err(format!(
                "the Jinja option '{name}' is not supported; the supported options are {}",
                supported.join(" and ")
            ));
        }

        let [trim_blocks, lstrip_blocks] =
            supported.map(|name| get(jinja_options, name).is_some_and(|value| value.is_true()));
        Ok(Self {
            environment: environment.into(),
            trim_blocks,
            lstrip_blocks,
            allow_undefined,
            is_reaction,
        })
    }

    /// Builds a minijinja environment with these settings and with Salt's filters and globals. It
    /// loads templates from `tree`.
    pub(super) fn build(&self, tree: Arc<dyn Tree>) -> Environment<'static> {
        let mut jinja = Environment::new();
        let mut syntax = SyntaxConfig::builder();
        syntax.trim_blocks(self.trim_blocks).lstrip_blocks(self.lstrip_blocks);
        jinja.set_syntax(syntax.build().unwrap_or_default());
        jinja.set_undefined_behavior(if self.allow_undefined {
            UndefinedBehavior::Lenient
        } else {
            UndefinedBehavior::Strict
        });

        // Debug mode puts the names of undefined variables into errors. It also collects variable
        // values, which `from_jinja` leaves out.
        jinja.set_debug(true);

        // Limit the number of steps, so that an endless loop fails. Print values as Salt does,
        // without HTML escaping.
        jinja.set_fuel(Some(fuel(self.is_reaction)));
        jinja.set_auto_escape_callback(|_| AutoEscape::None);

        // Resolve relative imports, and report each import to the host. Unlike the loader, this
        // callback also runs for cached templates.
        let environment = self.environment.clone();
        jinja.set_path_join_callback(move |name, parent| {
            let name = resolve_import(parent, name);
            if let Ok(host) = super::current_host() {
                host.record_import(&environment, &template_path(&name));
            }
            name.into()
        });

        // Load imported templates from the tree. A name that ends in `ISOLATED_MARK` is an import
        // without context. It gets a prelude that hides the importer's variables.
        let environment = self.environment.clone();
        jinja.set_loader(move |name| {
            let path = template_path(name);
            let Some(source) = tree
                .read_text(&environment, &path)
                .map_err(|cause| template_error(cause.to_string()))?
            else {
                return Ok(None);
            };

            let template = rewrite(&source)
                .map_err(|(line, cause)| template_error(format!("{path}:{line}: {cause}")))?;
            Ok(Some(if name == path {
                template
            } else {
                isolation_prelude(&path, &template) + &template
            }))
        });

        minijinja_contrib::add_to_environment(&mut jinja);
        filters::register_all(&mut jinja);
        globals::register(&mut jinja);
        secrets::register(&mut jinja);
        tracking::register(&mut jinja);
        jinja
    }
}

/// Returns the maximum number of instructions for a reaction file, or for any other template.
fn fuel(is_reaction: bool) -> u64 {
    if is_reaction { REACTION_FUEL } else { FUEL }
}

/// Returns the file path for a template name, by removing the suffix that marks a Jinja import
/// without context.
pub(super) fn template_path(name: &str) -> String {
    name.trim_end_matches(ISOLATED_MARK).into()
}

/// Returns the variables `tplfile`, `tpldir` and `tpldot`, which give the template at `path` its
/// own location.
pub(super) fn location_variables(path: &str) -> [(&'static str, String); 3] {
    let dir = path.rsplit_once('/').map(|(dir, _)| dir);
    let dots = dir.unwrap_or_default().replace('/', ".");
    [("tplfile", path.into()), ("tpldir", dir.unwrap_or(".").into()), ("tpldot", dots)]
}

/// Returns the Jinja statements to put before a template that is imported without context.
///
/// minijinja always lets an imported template see the importer's variables. These statements reset
/// each variable that the template reads to the value that the outermost template was given, and
/// then set the template's location variables.
fn isolation_prelude(path: &str, template: &str) -> String {
    let parser = Environment::empty();
    let used_names = parser
        .template_from_str(template)
        .map(|parsed| parsed.undeclared_variables(false))
        .unwrap_or_default();
    let is_reserved = |name: &&String| {
        name.starts_with("__") || ["loop", "self", "super", "caller"].contains(&name.as_str())
    };
    let reset = used_names
        .iter()
        .filter(|name| !is_reserved(name))
        .map(|name| format!("{{% set {name} = {ROOT_CONTEXT_VARIABLE}.{name} %}}"));

    reset
        .chain(
            location_variables(path)
                .map(|(name, value)| format!("{{% set {name} = {} +%}}", repr(&value.into()))),
        )
        .collect()
}

/// Resolves the name of a template that the template `parent` imports. A name that starts with `./`
/// or `../` is relative to the parent's directory, and any other name to the root of the tree.
fn resolve_import(parent: &str, name: &str) -> String {
    if !name.starts_with("./") && !name.starts_with("../") {
        return name.strip_prefix("salt://").unwrap_or(name).into();
    }

    let mut parts: Vec<&str> = parent.split('/').collect();
    parts.pop();
    for part in name.split('/').filter(|part| *part != ".") {
        // A `..` that would leave the tree stays in the path.
        let went_up = part == ".." && parts.pop_if(|last| *last != "..").is_some();
        if !went_up {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Converts a minijinja error into an error without a location.
///
/// The message leaves out the values of variables, because they may be passwords.
pub(super) fn from_jinja(error: &minijinja::Error) -> Error {
    if error.kind() == minijinja::ErrorKind::OutOfFuel {
        let fuel = fuel(super::current_renderer().is_some_and(|renderer| renderer.0.is_reaction));
        return Error::other(format!(
            "the template exceeds the limit of {fuel} steps; check it for endless or very long \
             loops"
        ));
    }
    let Some(detail) = error.detail() else { return Error::other(error.kind()) };

    // Hide the lookups and name marks that implement imports without context, because the
    // template's author did not write them.
    if let Some((name, _)) = detail
        .split_once(&format!("`{ROOT_CONTEXT_VARIABLE}."))
        .and_then(|(_, rest)| rest.split_once('`'))
    {
        let message = format!(
            "`{name}` is undefined; if the importing template defines it, add `with context` to \
             the import"
        );
        return Error::new(ErrorKind::Undefined, message);
    }

    let message = detail
        .replace(&format!("{ISOLATED_MARK}\""), "\"")
        .replace(&format!("{ISOLATED_MARK}:"), ":");
    let message = if error.kind() == minijinja::ErrorKind::TemplateNotFound {
        message.replace(&format!("{ISOLATED_MARK}'"), "'")
    } else {
        message
    };

    // Saltern's functions and filters attach their error as the source: see `Error::into_jinja`.
    let source = std::error::Error::source(error);
    if let Some(attached) = source.and_then(|source| source.downcast_ref::<Error>()) {
        return Error { message, ..attached.clone() };
    }

    // minijinja reports an undefined variable under several kinds, which it also uses for errors
    // that quote values. Only its wording shows that the message is about the variable alone.
    let is_undefined = message.starts_with('`') && message.contains("` is undefined");
    let kind = if is_undefined { ErrorKind::Undefined } else { ErrorKind::Other };
    Error::new(kind, message)
}

/// Converts a minijinja error from rendering the template `path`. The result has the message and
/// location of the innermost cause, and lists the imports that led there.
pub(super) fn locate_error(error: &minijinja::Error, path: &str) -> Error {
    let chain = std::iter::successors(Some(error), |error| {
        std::error::Error::source(*error)?.downcast_ref()
    });
    let chain: Vec<&minijinja::Error> = chain.collect();
    let location = |error: &&minijinja::Error| {
        Some(SourceLocation::new(template_path(error.name()?), error.line()?))
    };
    let mut locations: Vec<SourceLocation> = chain.iter().rev().filter_map(location).collect();
    locations.dedup();

    let mut cause = from_jinja(chain.last().unwrap_or(&error));

    // An error in a macro does not record the macro's caller, so name the file that was being
    // rendered.
    if locations.last().is_some_and(|outermost| outermost.file != path) {
        cause.message += &format!(" (while rendering {path})");
    }

    let mut locations = locations.into_iter();
    let location = locations.next().unwrap_or(SourceLocation::new(path.into(), 1));
    Error { location, via: locations.collect(), ..cause }
}
