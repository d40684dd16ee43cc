//! minijinja, set up as Salt sets up Jinja: strict about undefined names, with templates loaded
//! from the tree.

use super::globals::{self, NAMES};
use super::rewrite::{ISOLATED_MARK, rewrite};
use super::{filters, secrets};
use crate::data::python::{printed, repr};
use crate::data::{Value, error, fits, get, pairs, text};
use crate::error::{Error, ErrorKind, Place};
use crate::tree::Tree;
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use std::sync::Arc;

/// Steps of one template with all that it imports: seconds of work, where real ones take
/// milliseconds.
const FUEL: u64 = 200_000_000;

/// Options of Jinja that would change the output. Words that Jinja does not know are ignored, as
/// Salt does.
const UNSUPPORTED: [&str; 5] =
    ["*_string", "*_prefix", "newline_sequence", "keep_trailing_newline", "autoescape"];

/// What tells one Jinja environment from another.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Settings {
    environment: String,
    trim_blocks: bool,
    lstrip_blocks: bool,
    allow_undefined: bool,
}

impl Settings {
    pub(super) fn new(
        environment: &str,
        syntax: &Value,
        allow_undefined: bool,
    ) -> Result<Self, String> {
        let known = ["trim_blocks", "lstrip_blocks"];
        if let Some((name, _)) = pairs(syntax)
            .iter()
            .find(|(name, _)| UNSUPPORTED.iter().any(|pattern| fits(pattern, &text(name))))
        {
            return Err(format!(
                "Jinja's option '{name}' is not built in; there are {}",
                known.join(" and ")
            ));
        }

        let [trim_blocks, lstrip_blocks] =
            known.map(|name| get(syntax, name).is_some_and(|value| value.is_true()));
        Ok(Self { environment: environment.into(), trim_blocks, lstrip_blocks, allow_undefined })
    }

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

        // For the names of undefined variables. `from_jinja` leaves out the values that this
        // collects too.
        jinja.set_debug(true);
        jinja.set_fuel(Some(FUEL));
        jinja.set_auto_escape_callback(|_| AutoEscape::None);
        jinja.set_formatter(|out, _, value| Ok(out.write_str(&printed(value))?));

        let environment = self.environment.clone();
        jinja.set_path_join_callback(move |name, parent| {
            let name = join(parent, name);
            if let Ok(host) = super::current_host() {
                host.imports(&environment, &file_of(&name));
            }
            name.into()
        });

        let environment = self.environment.clone();
        jinja.set_loader(move |name| {
            let path = file_of(name);
            let Some(source) =
                tree.text(&environment, &path).map_err(|cause| error(cause.to_string()))?
            else {
                return Ok(None);
            };

            let template = rewrite(&source)
                .map_err(|(line, cause)| error(format!("{path}:{line}: {cause}")))?;
            Ok(Some(if name == path { template } else { isolation(&path, &template) + &template }))
        });

        minijinja_contrib::add_to_environment(&mut jinja);
        filters::add(&mut jinja);
        globals::add(&mut jinja);
        secrets::add(&mut jinja);
        jinja
    }
}

/// The file of a template's name.
pub(super) fn file_of(name: &str) -> String {
    name.trim_end_matches(ISOLATED_MARK).into()
}

/// The variables that tell a template where it stands.
pub(super) fn own_place(path: &str) -> [(&'static str, String); 3] {
    let dir = path.rsplit_once('/').map(|(dir, _)| dir);
    let dots = dir.unwrap_or_default().replace('/', ".");
    [("tplfile", path.into()), ("tpldir", dir.unwrap_or(".").into()), ("tpldot", dots)]
}

/// What goes before a template that is imported without context. minijinja always shows it the
/// importer's variables, so each name that it reads is set back to what the outermost template was
/// given.
fn isolation(path: &str, template: &str) -> String {
    let parser = Environment::empty();
    let read = parser
        .template_from_str(template)
        .map(|parsed| parsed.undeclared_variables(false))
        .unwrap_or_default();
    let reserved = |name: &&String| {
        name.starts_with("__") || ["loop", "self", "super", "caller"].contains(&name.as_str())
    };
    let reset = read
        .iter()
        .filter(|name| !reserved(name))
        .map(|name| format!("{{% set {name} = {NAMES}.{name} %}}"));

    reset
        .chain(
            own_place(path)
                .map(|(name, value)| format!("{{% set {name} = {} +%}}", repr(&value.into()))),
        )
        .collect()
}

fn join(parent: &str, name: &str) -> String {
    if !name.starts_with("./") && !name.starts_with("../") {
        return name.strip_prefix("salt://").unwrap_or(name).into();
    }

    let mut parts: Vec<&str> = parent.split('/').collect();
    parts.pop();
    for part in name.split('/').filter(|part| *part != ".") {
        if part != ".." || parts.pop_if(|last| *last != "..").is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Converts an error of minijinja into an error without a place.
///
/// The message leaves out the values of variables, because passwords are among them.
pub(super) fn from_jinja(error: &minijinja::Error) -> Error {
    if error.kind() == minijinja::ErrorKind::OutOfFuel {
        return Error::other(format!(
            "the template has not ended after {FUEL} steps: look at its loops"
        ));
    }
    let Some(detail) = error.detail() else { return Error::other(error.kind()) };

    // The author wrote neither the lookups nor the marks of `isolation`, so hide them.
    if let Some((name, _)) =
        detail.split_once(&format!("`{NAMES}.")).and_then(|(_, rest)| rest.split_once('`'))
    {
        let message =
            format!("`{name}` is undefined; the variables of an importer need `with context`");
        return Error::new(ErrorKind::Undefined, message);
    }

    let message = detail
        .replace(&format!("{ISOLATED_MARK}\""), "\"")
        .replace(&format!("{ISOLATED_MARK}:"), ":");

    // Our functions and filters attach their error as the source: see `Error::into_jinja`.
    let source = std::error::Error::source(error);
    if let Some(own) = source.and_then(|source| source.downcast_ref::<Error>()) {
        return Error { message, ..own.clone() };
    }

    // minijinja reports an undefined variable under several kinds, which it also uses for errors
    // that quote values. Only its wording shows that the message is about the variable alone.
    let is_undefined = message.starts_with('`') && message.contains("` is undefined");
    let kind = if is_undefined { ErrorKind::Undefined } else { ErrorKind::Other };
    Error::new(kind, message)
}

/// The innermost cause of an error in the template `path`, with the imports that led to it.
pub(super) fn located(error: &minijinja::Error, path: &str) -> Error {
    let chain = std::iter::successors(Some(error), |error| {
        std::error::Error::source(*error)?.downcast_ref()
    });
    let chain: Vec<&minijinja::Error> = chain.collect();
    let place = |error: &&minijinja::Error| {
        Some(Place { file: file_of(error.name()?), line: error.line()? })
    };
    let mut places: Vec<Place> = chain.iter().rev().filter_map(place).collect();
    places.dedup();

    let mut cause = from_jinja(chain.last().unwrap_or(&error));

    // A macro's error has no trace of its caller.
    if places.last().is_some_and(|outermost| outermost.file != path) {
        cause.message += &format!(" (while rendering {path})");
    }

    let mut places = places.into_iter();
    let place = places.next().unwrap_or(Place { file: path.into(), line: 1 });
    Error { place, via: places.collect(), ..cause }
}
