//! Configures minijinja as Salt configures Jinja: undefined variables are errors, and templates are
//! loaded from the tree. Also converts minijinja's errors.

use super::globals::{self, ROOT_CONTEXT_VARIABLE};
use super::imports::{self, ISOLATED_MARK, template_path};
use super::rewrite::{MODULE, RENAMED, Syntax};
use super::{Renderer, filters, loops, operators, secrets, tracking, warning};
use crate::data::{from_json, to_json};
use crate::error::{Error, ErrorKind, SourceLocation};
use crate::tree::Tree;
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use saltern_wire::Map;
use saltern_wire::master_options::{JINJA_SWITCHES, check_jinja_option, jinja_default};
use std::sync::Arc;

/// The maximum number of instructions that one template may run, including its imports. This allows
/// seconds of work, whereas real templates take milliseconds.
const FUEL: u64 = 200_000_000;

/// The same limit for a reaction file, which is at most about a second of work. Unlike a time
/// limit, it does not fail a correct file because the master is busy.
const REACTION_FUEL: u64 = 5_000_000;

/// The settings of a minijinja environment. Templates with equal settings share one environment.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct JinjaSettings {
    /// The Salt environment from which imported templates are loaded.
    environment: String,
    pub syntax: Syntax,
    allow_undefined: bool,
    /// Whether the templates are reaction files, which may run fewer steps.
    is_reaction: bool,
}

impl JinjaSettings {
    /// Returns the settings for the template that begins at `start`. Its `inline_options` override
    /// those in the renderer's option `settings_option`, such as `jinja_env`.
    ///
    /// Fails if an option has an invalid value. Warns about the options that Salt ignores.
    pub(super) fn new(
        renderer: &Renderer,
        environment: &str,
        settings_option: &str,
        inline_options: Map,
        start: &SourceLocation,
    ) -> Result<Self, Error> {
        let configured = to_json(&renderer.option(settings_option)).as_object().cloned();
        let switches = JINJA_SWITCHES
            .into_iter()
            .filter(|name| renderer.option(&format!("jinja_{name}")).is_true())
            .map(|name| (name.to_owned(), true.into()));

        let mut options = Map::new();
        for (name, mut value) in
            configured.into_iter().flatten().chain(switches).chain(inline_options)
        {
            let default = jinja_default(&name);
            if default.as_ref().is_some_and(|default| default.is_boolean()) {
                value = from_json(&value, /* ordered */ false).is_true().into();
            }

            if let Err(error) = check_jinja_option(&name, &value) {
                if default.is_some() {
                    return Err(start.error(error.to_string()));
                }
                let message =
                    format!("the Jinja option '{name}' is ignored, as in Salt; remove it");
                renderer.warnings().add(start.error(message));
            }
            options.insert(name.to_lowercase(), value);
        }

        Ok(Self {
            environment: environment.into(),
            syntax: Syntax::new(&options),
            allow_undefined: renderer.option("allow_undefined").is_true(),
            is_reaction: renderer.0.is_reaction,
        })
    }

    /// Builds a minijinja environment with these settings and with Salt's filters and globals. It
    /// loads templates from `tree`.
    pub(super) fn build(&self, tree: Arc<dyn Tree>) -> Environment<'static> {
        let mut jinja = Environment::new();

        // `rewrite` has already applied the whitespace options, so minijinja must remove nothing.
        let mut syntax = SyntaxConfig::builder();
        syntax.keep_trailing_newline(true);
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

        imports::register(&mut jinja, tree, self.environment.clone(), self.syntax.clone());
        loops::register(&mut jinja);
        operators::register(&mut jinja);
        warning::register(&mut jinja);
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
    let detail = RENAMED.iter().fold(detail.to_owned(), |text, (old, new)| text.replace(new, old));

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
        .replace(&format!("`{MODULE}."), "`")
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
    let is_unknown = matches!(
        error.kind(),
        minijinja::ErrorKind::UnknownMethod
            | minijinja::ErrorKind::UnknownFilter
            | minijinja::ErrorKind::UnknownTest
            | minijinja::ErrorKind::TemplateNotFound
    );
    let kind = if is_undefined {
        ErrorKind::Undefined
    } else if is_unknown {
        ErrorKind::UnknownName
    } else {
        ErrorKind::Other
    };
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

    // The loader reports a syntax error with its location in the loaded file.
    let source = chain.last().and_then(|error| std::error::Error::source(*error));
    if let Some(own) = source.and_then(|source| source.downcast_ref::<Error>())
        && !own.location.file.is_empty()
    {
        locations.insert(0, own.location.clone());
    }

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
