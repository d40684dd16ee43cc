//! Finds and loads the templates that another one imports, includes or extends.
//!
//! Salt keeps one `tpldir` for a whole rendering, and changes it whenever it loads a template by
//! its full path. A relative name starts from that directory, which need not be the importer's:
//! after `a/init.sls` has imported `b/map.jinja`, its `./x.jinja` means `b/x.jinja`. This module
//! does the same, but falls back on the importer's directory if that file does not exist.

use super::globals::ROOT_CONTEXT_VARIABLE;
use super::rewrite::{self, INHERITED, Rewritten, Syntax};
use super::{normalize_line_breaks, warn};
use crate::data::objects::Module;
use crate::data::{Value, items, pairs, python_str, template_error, tuple};
use crate::error::SourceLocation;
use crate::tree::Tree;
use minijinja::tests::is_sameas;
use minijinja::{Environment, Error, ErrorKind, State};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The suffix that marks the name of a template that is imported without context.
pub(super) const ISOLATED_MARK: char = '#';

/// The helper function that returns the values of [`LOCATION_VARIABLES`].
const LOCATION: &str = "__sls_location";
/// The helper function that returns a new value for [`INHERITED`].
const VISIBLE: &str = "__sls_visible";
/// The variables that tell a template its own path. They are set again for each template that is
/// loaded without context.
pub(super) const LOCATION_VARIABLES: [&str; 3] = ["tplfile", "tpldir", "tpldot"];

/// The imports of one rendering.
#[derive(Default)]
struct Imports {
    /// The current value of `tplfile`.
    file: String,
    /// The current value of `tpldir`. It is `None` until the first import of a managed file.
    directory: Option<String>,
    /// The path in the tree for each template name that has been resolved, such as `./map.jinja`.
    paths: HashMap<String, String>,
    modules: HashMap<String, Value>,
}

/// Makes `jinja` load its templates from `environment` of `tree`, and registers the helpers.
pub(super) fn register(
    jinja: &mut Environment<'_>,
    tree: Arc<dyn Tree>,
    environment: String,
    syntax: Syntax,
) {
    // Report each import to the host. Unlike the loader, this also runs for cached templates.
    let reported = environment.clone();
    jinja.set_path_join_callback(move |name, _| {
        if let Ok(host) = super::current_host() {
            host.record_import(&reported, &template_path(name));
        }
        name.into()
    });

    jinja.set_loader(move |name| {
        let path = template_path(name);
        let source = tree.read_text(&environment, &path);
        let Some(source) = source.map_err(|cause| template_error(cause.to_string()))? else {
            return Ok(None);
        };

        let source = normalize_line_breaks(&source);
        let template = rewrite::rewrite(&source, 1, &syntax).map_err(|(line, cause)| {
            let error = SourceLocation::new(path.clone(), line).error(cause);
            template_error(error.message.clone()).with_source(error)
        })?;
        Ok(Some(prelude(&template, /* has_context */ name == path) + &template.source))
    });

    jinja.add_function(rewrite::TEMPLATE, choose_template);
    jinja.add_function(
        rewrite::REMEMBER,
        |state: &mut State<'_, '_>, key: Value, module: Value| {
            imports(state).modules.insert(python_str(&key), Value::from_object(Module(module)));
        },
    );
    jinja.add_function(rewrite::IMPORTED, |state: &mut State<'_, '_>, key: Value| {
        imports(state).modules.get(&python_str(&key)).cloned()
    });
    jinja.add_function(VISIBLE, visible_variables);
    jinja.add_function(LOCATION, |state: &mut State<'_, '_>| {
        let Imports { file, directory, .. } = imports(state);
        let variables = location_variables(file, directory.as_deref().unwrap_or_default());
        tuple(variables.map(|(_, value)| value))
    });
}

/// Returns the file path for a template name, by removing [`ISOLATED_MARK`].
pub(super) fn template_path(name: &str) -> String {
    name.trim_end_matches(ISOLATED_MARK).into()
}

/// Returns the directory of `path`, which is empty at the root of the tree.
pub(super) fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory.trim_end_matches('/'))
}

/// Returns the names and values of [`LOCATION_VARIABLES`].
pub(super) fn location_variables(
    file: &str,
    directory: &str,
) -> impl Iterator<Item = (Value, Value)> {
    let shown = if directory.is_empty() { "." } else { directory };
    let values = [file, shown, &directory.replace('/', ".")].map(Value::from);
    LOCATION_VARIABLES.map(Value::from).into_iter().zip(values)
}

/// Returns the statements to put before a loaded template.
///
/// minijinja always lets a template see the variables of the one that includes it. For a template
/// without context, the statements therefore reset each variable to the value that the outermost
/// template was given. For one with context, they restore the variables that were lost because the
/// import is inside a macro (see [`INHERITED`]).
fn prelude(template: &Rewritten<'_>, has_context: bool) -> String {
    let all = template.variables.iter().chain(&LOCATION_VARIABLES);
    let private: Vec<_> = all.filter(|name| !template.exports.contains(*name)).collect();
    let mut code = format!("{{% set {} = {private:?} %}}", Module::PRIVATE);

    if has_context {
        let update = format!("{{% set {INHERITED} = {VISIBLE}() %}}");
        let restore = |name| {
            format!(
                "{{% if '{name}' in {INHERITED} %}}{{% set {name} = {INHERITED}.{name} %}}\
                 {{% endif %}}"
            )
        };
        code += &format!("{{% if {INHERITED} is defined %}}{update}");
        code.extend(template.variables.iter().map(restore));
        if template.macro_shares_context {
            code += &format!("{{% else %}}{update}");
        }
        code += "{% endif %}";
    } else {
        let reset = |name| format!("{{% set {name} = {ROOT_CONTEXT_VARIABLE}.{name} %}}");
        code.extend(template.variables.iter().map(reset));
        code += &format!("{{% set {} = {LOCATION}() %}}", LOCATION_VARIABLES.join(","));
    }
    code
}

/// Returns a map of the variables that templates have set and that are visible here, including
/// those in [`INHERITED`].
fn visible_variables(state: &mut State<'_, '_>) -> Value {
    let inherited = pairs(&state.lookup(INHERITED).unwrap_or_default());
    let mut variables: BTreeMap<String, Value> =
        inherited.into_iter().map(|(name, value)| (python_str(&name), value)).collect();

    for name in state.known_variables() {
        let value = state.lookup(&name).unwrap_or_default();
        let mut globals = state.env().globals();
        let is_global = globals.any(|(other, global)| other == name && is_sameas(&global, &value));
        if !is_global && name != INHERITED {
            variables.insert(name.into_owned(), value);
        }
    }

    variables.retain(|_, value| !value.is_undefined());
    Value::from_object(variables)
}

fn imports<'s>(state: &'s mut State<'_, '_>) -> &'s mut Imports {
    let given = state.lookup(ROOT_CONTEXT_VARIABLE).and_then(|root| root.get_attr("tpldir").ok());
    state.get_or_insert_extension_with(|| Imports {
        directory: given.as_ref().and_then(Value::as_str).map(str::to_owned),
        ..Imports::default()
    })
}

/// Returns the path of the first template among `names` that exists, or else that of the last one.
/// `names` is a string or a list. Without context, the path ends with [`ISOLATED_MARK`].
fn choose_template(
    state: &mut State<'_, '_>,
    names: Value,
    has_context: bool,
) -> Result<String, Error> {
    super::require_defined(state, &names)?;
    let mark = if has_context { String::new() } else { ISOLATED_MARK.into() };
    let exists = |state: &State<'_, '_>, path: &str| {
        let error = state.get_template(&format!("{path}{mark}")).err();
        error.is_none_or(|error| error.kind() != ErrorKind::TemplateNotFound)
    };

    let mut path = String::new();
    for name in items(&names).iter().map(python_str) {
        path = resolve(state, &name, &exists);
        if exists(state, &path) {
            imports(state).paths.insert(name, path.clone());
            break;
        }
    }
    Ok(path + &mark)
}

/// Returns the path for the template `name`, and updates the location variables.
fn resolve(
    state: &mut State<'_, '_>,
    name: &str,
    exists: &dyn Fn(&State<'_, '_>, &str) -> bool,
) -> String {
    let known = imports(state).paths.get(name).cloned();
    if !name.starts_with("./") && !name.starts_with("../") {
        let name = name.strip_prefix("salt://").unwrap_or(name);
        return known.unwrap_or_else(|| {
            imports(state).move_to(name);
            name.replace("//", "/").replace("/./", "/")
        });
    }

    let beside_importer = join(directory_of(state.name()), name);
    let directory = imports(state).directory.clone();
    let in_salt = known.or_else(|| Some(join(&directory?, name)));
    let Some(path) = in_salt.filter(|path| !path.starts_with("..") && exists(state, path)) else {
        imports(state).move_to(&beside_importer);
        return beside_importer;
    };

    if path != beside_importer
        && !beside_importer.starts_with("..")
        && exists(state, &beside_importer)
    {
        warn(
            "as in Salt, this relative import starts from the directory of an earlier import, and \
             not from that of this file; write the full path",
        );
    }
    imports(state).file = name.into();
    path
}

/// Returns the path that the relative `name` has from `directory`.
fn join(directory: &str, name: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in directory.split('/').chain(name.split('/')) {
        // A `..` that would leave the tree stays in the path.
        let went_up = part == ".." && parts.pop_if(|last| *last != "..").is_some();
        if !went_up && !matches!(part, "" | ".") {
            parts.push(part);
        }
    }
    parts.join("/")
}

impl Imports {
    fn move_to(&mut self, path: &str) {
        self.file = path.into();
        self.directory = Some(directory_of(path).into());
    }
}
