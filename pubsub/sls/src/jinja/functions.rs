//! The built-in execution functions, which need only the tree and the minion's grains, pillar and
//! options.
//!
//! These functions work on the template's own values, not on copies. If a template changes the
//! result of `pillar.get`, later templates see the change.

use super::Renderer;
use super::arguments::{Arguments, KEYWORD_ONLY};
use super::config;
use super::filters::{self, digest, random_string, strftime};
use crate::BASE;
use crate::data::{
    self, Map, MergeStrategy, Value, ValueKind, deep_copy, fnmatch, get, items, list_of,
    lookup_path, map_of, merge, merge_in_place, pairs, python_str, template_error, to_json,
    to_mutable,
};
use crate::error::{Error, ErrorKind};
use crate::matcher::parse_network;
use saltern_wire::catalog::{self, Parameter};
use saltern_wire::files::SaltUrl;
use saltern_wire::function::Invocation;
use saltern_wire::target::TargetError;
use std::net::IpAddr;

type Result<T = Value> = std::result::Result<T, minijinja::Error>;

/// The context of a call to a built-in execution function: the renderer, the Salt environment and
/// the function's name.
pub(super) struct CallScope<'a> {
    pub renderer: &'a Renderer,
    pub environment: &'a str,
    /// The full name by which the function was called, such as `pillar.get`.
    pub function: &'a str,
}

/// The implementation of a built-in execution function.
type BuiltInFn = fn(&CallScope<'_>, &Arguments) -> Result;

/// Returns the implementation of the execution function `name`, such as `pillar.get`, or `None` if
/// it is not built in.
///
/// A function exists only if the catalog has a row for it. Jobs and templates therefore have the
/// same functions, and each of them is documented.
pub(super) fn find_built_in(name: &str) -> Option<BuiltInFn> {
    implementation(name).filter(|_| catalog::find(name).is_some())
}

/// Removes the unknown keywords from `arguments`, with a warning for each, if `function` is one
/// that accepts and ignores any keyword in Salt, such as `pillar.items`.
pub(super) fn without_ignored(function: &str, mut arguments: Arguments) -> Arguments {
    if matches!(function, "grains.item" | "pillar.data" | "pillar.item" | "pillar.items") {
        let parameters = catalog::parameters_of(function).unwrap_or(catalog::ANYTHING);
        arguments.keywords.retain(|(name, _)| {
            let is_read = catalog::by_name(parameters, name).is_some();
            if !is_read {
                super::warning::warn(format!("{function} has no argument '{name}'. Remove it"));
            }
            is_read
        });
    }
    arguments
}

/// Checks that the catalog's row of `function` has a parameter for each of the `arguments`, and
/// that none refuses its value. Fails otherwise, because the function would discard that argument.
pub(super) fn check_arguments(function: &str, arguments: &Arguments) -> Result<()> {
    let parameters = catalog::parameters_of(function).unwrap_or(catalog::ANYTHING);
    let last_position = arguments.positional.len().checked_sub(1);
    let has_surplus =
        last_position.is_some_and(|last| catalog::by_position(parameters, last).is_none());
    let mut keywords = arguments.keywords.iter().map(|(name, _)| name);

    let problem = match keywords.find(|name| catalog::by_name(parameters, name).is_none()) {
        Some(name) => format!("unknown argument {name:?}"),
        None if has_surplus => "too many positional arguments".into(),
        None => match refusing_parameter(parameters, arguments) {
            Some(parameter) => parameter.refusal(),
            None => return Ok(()),
        },
    };
    let usage = catalog::usage(function, parameters);
    Err(template_error(format!(
        "Passed invalid arguments to {function}: {problem}. Usage: {usage}"
    )))
}

/// Checks the arguments of `call` like [`check_arguments`]. Internal keywords such as `__env__` are
/// always accepted.
pub(crate) fn check_call(call: &Invocation) -> std::result::Result<(), Error> {
    let convert = |value| data::from_json(value, /* ordered */ false);
    let keywords = call.keywords.iter().filter(|(name, _)| !name.starts_with("__"));
    let arguments = Arguments::new(
        call.arguments.iter().map(convert).collect(),
        keywords.map(|(name, value)| (name.clone(), convert(value))).collect(),
    );
    check_arguments(&call.function, &arguments)
        .map_err(|error| super::environment::from_jinja(&error))
}

/// Returns the first of `parameters` that refuses its value in `arguments`.
fn refusing_parameter<'a>(
    parameters: &'a [Parameter],
    arguments: &Arguments,
) -> Option<&'a Parameter> {
    let positional = arguments.positional.iter().enumerate();
    let positional = positional.map(|(at, value)| (catalog::by_position(parameters, at), value));
    let keywords =
        arguments.keywords.iter().map(|(name, value)| (catalog::by_name(parameters, name), value));

    // The first condition saves converting the arguments of every call to JSON.
    positional.chain(keywords).find_map(|(parameter, value)| {
        parameter.filter(|parameter| !parameter.is_obeyed() && parameter.refuses(&to_json(value)))
    })
}

/// Returns the code of the execution function `name`, or `None` if this file has none.
fn implementation(name: &str) -> Option<BuiltInFn> {
    Some(match name.split_once('.')? {
        // A number passed to `arguments`, `lookup_key` or `merge_all` is the position of an
        // argument in Salt's signature of the function. `scope.data()` is the pillar or the grains,
        // depending on the function's module.
        //
        // Reading the pillar, the grains and the configuration.
        ("pillar", "get" | "fetch") => pillar_get,
        ("pillar", "keys") => pillar_keys,
        ("pillar", "obfuscate") => |scope, arguments| Ok(obfuscate(&item(scope, arguments)?)),
        ("pillar", "raw") => |scope, arguments| match arguments.truthy(0, "key") {
            Some(key) => Ok(get(scope.data(), key).unwrap_or_else(empty_map)),
            None => Ok(scope.data().clone()),
        },
        ("grains", "get" | "fetch") => {
            |scope, arguments| Ok(or_default(scope.lookup_key(arguments, 2)?, arguments))
        }
        ("grains", "has_value") => {
            |scope, arguments| Ok(scope.lookup_key(arguments, KEYWORD_ONLY)?.is_some().into())
        }
        ("grains", "equals") => |scope, arguments| {
            let grain = scope.lookup_key(arguments, KEYWORD_ONLY)?.as_ref().map(python_str);
            Ok((grain.unwrap_or_default() == arguments.text(1, "value")?).into())
        },
        ("pillar" | "grains", "item" | "items" | "data") => item,
        ("pillar", "ls") => |scope, arguments| {
            Ok(list_of(pairs(&item(scope, arguments)?).into_iter().map(|(key, _)| key)))
        },
        ("grains", "ls") => |scope, _| {
            let mut names: Vec<Value> =
                pairs(scope.data()).into_iter().map(|(key, _)| key).collect();
            names.sort();
            Ok(list_of(names))
        },
        ("pillar" | "grains", "filter_by") => filter_by,
        ("config", "get") => config::get_setting,
        ("config", "option") => config::option,
        ("config", "merge") => |scope, arguments| config::merge(scope.renderer.minion(), arguments),
        ("config", "items") => |scope, _| Ok(config::all_options(scope.renderer.minion())),
        ("config", "dot_vals") => {
            |scope, arguments| config::with_prefix(scope.renderer.minion(), arguments)
        }
        ("config", "backup_mode") => {
            |scope, arguments| config::backup_mode(scope.renderer.minion(), arguments)
        }
        ("config", "manage_mode") => |_, arguments| config::normalize_mode(arguments),
        ("config", "valid_fileproto") => |_, arguments| config::is_file_url(arguments),
        ("defaults", "get") => defaults_get,
        // Merging, rendering and serializing data.
        ("defaults", "merge") => defaults_merge,
        ("defaults", "update") => defaults_update,
        ("defaults", "deepcopy") => |_, arguments| Ok(deep_copy(&arguments.required(0, "source")?)),
        ("slsutil", "merge") => |_, arguments| {
            merge_all(
                &[arguments.required(0, "obj_a")?, arguments.required(1, "obj_b")?],
                arguments,
                2,
            )
        },
        ("slsutil", "merge_all") => {
            |_, arguments| merge_all(&items(&arguments.required(0, "lst")?), arguments, 1)
        }
        ("slsutil", "update") => slsutil_update,
        ("slsutil", "renderer") => slsutil_renderer,
        ("slsutil", "serialize") => serialize,
        ("slsutil", "deserialize") => deserialize,
        // `boolstr` returns its argument named `true` or `false`, which defaults to that word.
        ("slsutil", "boolstr") => |_, arguments| {
            let (position, word) =
                if arguments.flag(0, "value", false) { (1, "true") } else { (2, "false") };
            Ok(arguments.text_or(position, word, word).into())
        },
        // Reading the files of the tree.
        ("slsutil", "file_exists" | "dir_exists" | "path_exists") => path_exists,
        ("slsutil", "findup") => find_upwards,
        ("jinja", "import_json" | "import_yaml") => import_data,
        ("jinja", "load_map") => load_map,
        ("cp", "envs") => |scope, _| Ok(list_of(scope.renderer.tree().environments())),
        ("cp", "list_master" | "list_master_dirs" | "list_states") => list_tree,
        ("cp", "get_file_str") => file_text,
        ("cp", "hash_file") => hash_file,
        // Matching targets and addresses.
        ("match", "glob" | "pcre" | "list" | "ipcidr" | "compound") => matches,
        ("match", "grain" | "grain_pcre" | "pillar" | "pillar_pcre") => matches,
        ("match", "filter_by") => match_filter_by,
        ("match", "ifelse") => match_ifelse,
        ("match", "search_by") => match_search_by,
        ("network", "ip_in_subnet") => ip_in_subnet,
        ("network", "calc_net") => calc_net,
        ("network", "convert_cidr") => convert_cidr,
        ("network", "is_loopback") => {
            |_, arguments| Ok(ip_address(arguments)?.is_loopback().into())
        }
        ("network", "is_private") => {
            |_, arguments| Ok(saltern_wire::network::is_private(ip_address(arguments)?).into())
        }
        ("network", "reverse_ip") => reverse_ip,
        // Digests, randomness, the time and logging.
        ("hashutil", "digest" | "md5_digest" | "sha256_digest" | "sha512_digest") => hash_text,
        ("hashutil", "base64_b64encode") => {
            |_, arguments| Ok(filters::base64_encode(&arguments.required(0, "instr")?).into())
        }
        ("hashutil", "base64_encodestring") => base64_lines,
        ("hashutil", "base64_b64decode" | "base64_decodestring") => {
            |_, arguments| filters::base64_decode(&arguments.required(0, "instr")?)
        }
        ("hashutil", "hmac_compute" | "hmac_signature") => hmac,
        ("random", "get_str") => {
            |scope, arguments| random_string(&*scope.renderer.0.host, arguments)
        }
        ("status", "time") => |scope, arguments| {
            strftime(
                &scope.renderer.0.host.now(),
                &arguments.text_or(0, "format", "%A, %d. %B %Y %I:%M%p"),
            )
        },
        ("log", "debug" | "info" | "warning" | "error" | "critical" | "exception") => {
            |scope, arguments| {
                scope.renderer.0.host.log(scope.short_name(), &arguments.text(0, "message")?);
                Ok(true.into())
            }
        }
        ("test", "echo") => |_, arguments| arguments.required(0, "text"),
        _ => return None,
    })
}

impl CallScope<'_> {
    /// Returns the function's name without its module, such as `get` for `pillar.get`.
    fn short_name(&self) -> &str {
        self.function.rsplit('.').next().unwrap_or_default()
    }

    /// Returns the data that the function reads: the grains for a `grains.*` function, and
    /// otherwise the pillar.
    fn data(&self) -> &Value {
        if self.function.starts_with("grains.") {
            &self.renderer.0.minion.grains
        } else {
            self.renderer.pillar()
        }
    }

    /// Looks up the argument `key` in the grains or the pillar. `delimiter_position` is the
    /// position of the call's `delimiter` argument.
    ///
    /// Returns `None` if the key does not exist, and fails if the argument is missing.
    fn lookup_key(
        &self,
        arguments: &Arguments,
        delimiter_position: usize,
    ) -> Result<Option<Value>> {
        Ok(lookup_path(
            self.data(),
            &arguments.required(0, "key")?,
            &arguments.delimiter(delimiter_position),
        ))
    }

    /// Fails if the argument `pillarenv` at `position` asks for another pillar than the one that is
    /// loaded.
    fn require_own_pillar(&self, arguments: &Arguments, position: usize) -> Result<()> {
        match arguments.truthy(position, "pillarenv") {
            Some(name) if name != self.renderer.option("pillarenv") => Err(template_error(
                "a template can only read the pillar of its own run; pass pillarenv to the job \
                 instead",
            )),
            _ => Ok(()),
        }
    }

    /// Reads the file that the argument `path` names. A `salt://` URL is read from the tree, and
    /// a `file://` URL or a path from the host. Returns `None` if the tree has no such file.
    ///
    /// Fails for any other URL.
    fn read_file(&self, arguments: &Arguments) -> Result<Option<Vec<u8>>> {
        self.read_path(&arguments.text(0, "path")?, &self.saltenv(arguments, 1))
    }

    /// Returns the argument `saltenv` at `position`. As in Salt, a missing or empty one stands for
    /// the environment of the call.
    fn saltenv(&self, arguments: &Arguments, position: usize) -> String {
        let name = arguments.text_or(position, "saltenv", "");
        if name.is_empty() { self.environment.into() } else { name }
    }

    /// Reads the file at `url`, as [`CallScope::read_file`] does. `environment` applies unless the
    /// URL names its own.
    fn read_path(&self, url: &str, environment: &str) -> Result<Option<Vec<u8>>> {
        let Some(SaltUrl { path, saltenv }) = SaltUrl::parse(url) else {
            // The message names only the scheme, because the rest may have a password.
            let local = url.strip_prefix("file://").unwrap_or(url);
            if let Some((scheme, _)) = local.split_once("://").filter(|_| !local.starts_with('/')) {
                return Err(template_error(format!(
                    "{} does not support {scheme}:// URLs; download the file with cp.cache_file, \
                     and pass the path that it returns",
                    self.function
                )));
            }

            let call = Invocation {
                function: "file.read".into(),
                arguments: vec![local.into()],
                ..Invocation::default()
            };

            let content = self.renderer.0.host.call(call).map_err(Error::into_jinja)?;
            return Ok(content.as_str().map(Vec::from));
        };

        let environment = saltenv.unwrap_or(environment);
        self.renderer.tree().read(environment, path).map_err(to_template_error)
    }
}

/// Converts any error into a template error.
fn to_template_error(cause: impl ToString) -> minijinja::Error {
    template_error(cause.to_string())
}

fn empty_map() -> Value {
    map_of::<&str>([])
}

/// Returns `found`, or else the call's `default` argument, or else an empty string as in Salt.
fn or_default(found: Option<Value>, arguments: &Arguments) -> Value {
    found
        .or_else(|| arguments.get(1, "default").as_ref().map(to_mutable))
        .unwrap_or_else(|| "".into())
}

/// Returns `value` as a mutable map, and fails if it is not a map.
fn require_map(value: Value) -> Result {
    match value.kind() {
        ValueKind::Map => Ok(to_mutable(&value)),
        kind => Err(template_error(format!("only dictionaries can be merged, not {kind}"))),
    }
}

/// Implements `pillar.get`. With `merge=True`, the pillar's value is merged over a default of the
/// same type.
fn pillar_get(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    scope.require_own_pillar(arguments, 5)?;
    match (scope.lookup_key(arguments, 4)?, arguments.get(1, "default")) {
        (Some(found), Some(default))
            if arguments.flag(2, "merge", false) && default.kind() == found.kind() =>
        {
            let merge_lists = arguments.get(3, "merge_nested_lists").filter(|flag| !flag.is_none());
            let merge_lists = merge_lists
                .unwrap_or_else(|| scope.renderer.option("pillar_merge_lists"))
                .is_true();
            Ok(merge(&default, &found, merge_lists || found.kind() == ValueKind::Seq))
        }
        (None, None) if scope.renderer.option("pillar_raise_on_missing").is_true() => {
            let message = format!("Pillar key not found: {}", arguments.text(0, "key")?);
            Err(Error::new(ErrorKind::MissingPillarKey, message).into_jinja())
        }
        (found, _) => Ok(or_default(found, arguments)),
    }
}

/// Implements `pillar.keys`, which fails unless the key refers to a map.
fn pillar_keys(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    match scope.lookup_key(arguments, 1)?.filter(|found| found.kind() == ValueKind::Map) {
        Some(map) => Ok(list_of(pairs(&map).into_iter().map(|(key, _)| key))),
        None => Err(template_error(format!(
            "pillar.keys: the pillar key '{}' is missing or is not a dictionary",
            arguments.text(0, "key")?
        ))),
    }
}

/// Returns `value` with each scalar replaced by the name of its Python type, for
/// `pillar.obfuscate`.
fn obfuscate(value: &Value) -> Value {
    match value.kind() {
        ValueKind::Map => {
            map_of(pairs(value).into_iter().map(|(key, value)| (key, obfuscate(&value))))
        }
        ValueKind::Seq => list_of(items(value).iter().map(obfuscate)),
        ValueKind::None => "<NoneType>".into(),
        ValueKind::Bool => "<bool>".into(),
        ValueKind::Number => if value.is_integer() { "<int>" } else { "<float>" }.into(),
        _ => "<str>".into(),
    }
}

/// Implements `item`, `items` and `data` for the pillar and the grains. Returns a map of the
/// requested keys. Without keys, every function but `item` returns all the data.
fn item(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    scope.require_own_pillar(arguments, KEYWORD_ONLY)?;

    // `grains.items` takes `sanitize` where the other functions take keys.
    let is_all_grains = scope.function == "grains.items";
    let selected = if is_all_grains
        || (arguments.positional.is_empty() && scope.short_name() != "item")
    {
        let merge_lists = scope.renderer.option("pillar_merge_lists").is_true();
        match arguments.truthy(KEYWORD_ONLY, "pillar") {
            Some(over) => merge(scope.data(), &require_map(over)?, merge_lists),
            None => scope.data().clone(),
        }
    } else {
        let default = arguments.get(KEYWORD_ONLY, "default");
        let default = default.filter(|value| !value.is_none() || scope.function == "grains.item");
        let default = default.unwrap_or_else(|| "".into());
        let value = |key| {
            lookup_path(scope.data(), key, &arguments.delimiter(KEYWORD_ONLY))
                .unwrap_or_else(|| default.clone())
        };
        map_of(arguments.positional.iter().map(|key| (key.clone(), value(key))))
    };

    if !arguments.flag(if is_all_grains { 0 } else { KEYWORD_ONLY }, "sanitize", false) {
        return Ok(selected);
    }
    Ok(map_of(pairs(&selected).into_iter().map(|(name, value)| {
        let hidden = saltern_wire::sanitize::grain(&python_str(&name), &python_str(&value));
        (name, hidden.map_or(value, Value::from))
    })))
}

/// Implements `grains.filter_by` and `pillar.filter_by`, which select an entry of `lookup_dict` by
/// the value of a grain or pillar key.
///
/// The keys of `lookup_dict` are globs. If none matches, the entry named by `default` is used. The
/// selected entry is merged over the entry named by `base`, and the map `merge` is merged over the
/// result.
fn filter_by(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let lookup = require_map(arguments.required(0, "lookup_dict")?)?;
    let key = arguments
        .get(1, "grain")
        .or(arguments.get(1, "pillar"))
        .unwrap_or_else(|| "os_family".into());
    let entries = pairs(&lookup);
    let is_set = |value: &Value| !value.is_none();

    // Select the first entry that matches. If the grain is a list, try its items in order.
    let matching_entry = |actual: Value| {
        entries
            .iter()
            .find(|(key, _)| fnmatch(&python_str(key), &python_str(&actual)))
            .map(|(_, value)| value.clone())
    };

    let selected = lookup_path(scope.data(), &key, ":")
        .iter()
        .flat_map(items)
        .filter_map(matching_entry)
        .find(is_set);
    let default = || {
        get(&lookup, arguments.get(3, "default").unwrap_or_else(|| "default".into())).filter(is_set)
    };

    // Merge the selected entry over the `base` entry.
    let selected = match (
        selected.or_else(default),
        arguments.truthy(4, "base").and_then(|base| get(&lookup, base)),
    ) {
        (Some(selected), Some(base)) if base.kind() == ValueKind::Map => {
            let merge_lists = false;
            Some(merge(&base, &require_map(selected)?, merge_lists))
        }
        (selected, base) => selected.or(base).filter(is_set),
    };

    // Merge the `merge` argument over the result.
    match (selected, arguments.truthy(2, "merge").map(require_map).transpose()?) {
        (Some(selected), Some(over)) => {
            let merge_lists = false;
            Ok(merge_in_place(&require_map(selected)?, &over, merge_lists))
        }
        (selected, over) => Ok(selected.or(over).into()),
    }
}

/// Implements `defaults.get`. The first part of the key is a directory of the environment `base`,
/// and the rest is a nested key in its `defaults.yaml` or `defaults.json`.
fn defaults_get(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let key = arguments.text(0, "key")?;
    let (formula, path) = key.split_once(':').unwrap_or((&key, ""));

    let mut defaults = Value::from(());
    for format in ["yaml", "json"] {
        let url = format!("salt://{formula}/defaults.{format}");
        if let Some(bytes) = scope.read_path(&url, BASE)? {
            let parsed = filters::parse_content(format, String::from_utf8_lossy(&bytes).into())?;
            defaults = if parsed.is_true() { parsed } else { empty_map() };
            break;
        }
    }

    if path.is_empty() {
        return Ok(defaults);
    }
    Ok(or_default(lookup_path(&defaults, &path.into(), ":"), arguments))
}

/// Returns the map that `defaults.merge` or `defaults.update` changes. This is the argument `dest`,
/// or a copy of it if `in_place` is false.
fn destination(arguments: &Arguments) -> Result {
    match (arguments.required(0, "dest")?, arguments.flag(3, "in_place", true)) {
        (into, true) => require_map(into),
        (into, false) => map_or_empty(deep_copy(&into), arguments),
    }
}

/// Returns `value` as a mutable map, treating none as an empty map unless the argument
/// `convert_none` is false. Fails for any other type.
fn map_or_empty(value: Value, arguments: &Arguments) -> Result {
    if value.is_none() && arguments.flag(4, "convert_none", true) {
        Ok(empty_map())
    } else {
        require_map(value)
    }
}

/// Implements `defaults.merge`, which merges the map `src` into the map `dest`.
fn defaults_merge(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    Ok(merge_in_place(
        &destination(arguments)?,
        &map_or_empty(arguments.required(1, "src")?, arguments)?,
        arguments.flag(2, "merge_lists", false),
    ))
}

/// Implements `defaults.update`, which fills in each value of the map `dest` from the map
/// `defaults`.
fn defaults_update(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let nodes = destination(arguments)?;
    let defaults = map_or_empty(arguments.required(1, "defaults")?, arguments)?;
    if let Some(map) = nodes.downcast_object_ref::<Map>() {
        for (name, node) in map.entries() {
            map.insert(
                name,
                merge(
                    &defaults,
                    &map_or_empty(node, arguments)?,
                    arguments.flag(2, "merge_lists", true),
                ),
            );
        }
    }
    Ok(nodes)
}

/// Implements `slsutil.update`, which merges the map `upd` into the map `dest` in place.
fn slsutil_update(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let into = require_map(arguments.required(0, "dest")?)?;
    let merge_lists = arguments.flag(3, "merge_lists", false);
    let strategy = if arguments.flag(2, "recursive_update", true) {
        MergeStrategy::Recurse { lists: merge_lists }
    } else {
        MergeStrategy::Overwrite
    };
    strategy.apply(&into, &require_map(arguments.required(1, "upd")?)?);
    Ok(into)
}

/// Implements `slsutil.merge` and `slsutil.merge_all`, which merge `maps` in order into a copy of
/// the first. `strategy_position` is the position of the call's `strategy` argument.
fn merge_all(maps: &[Value], arguments: &Arguments, strategy_position: usize) -> Result {
    let merge_lists = arguments.flag(strategy_position + 2, "merge_lists", false);
    let strategy = MergeStrategy::from_name(
        Some(&arguments.text_or(strategy_position, "strategy", "smart")),
        merge_lists,
    )
    .map_err(template_error)?;
    let merged = require_map(maps.first().map_or_else(empty_map, deep_copy))?;
    for map in maps.iter().skip(1) {
        strategy.apply(&merged, &require_map(map.clone())?);
    }
    Ok(merged)
}

/// Implements `slsutil.renderer`, which renders a file or a string. The call's keyword arguments
/// become template variables.
fn slsutil_renderer(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let path = arguments.text_or(0, "path", "");
    if path.is_empty() == arguments.truthy(1, "string").is_none() {
        return Err(template_error(
            "slsutil.renderer needs either a path or a string; pass one of them",
        ));
    }

    let source = match arguments.truthy(1, "string") {
        Some(source) => scope.renderer.0.guard.print(&source, python_str(&source)),
        None => String::from_utf8(
            scope.read_path(&path, &arguments.text_or(KEYWORD_ONLY, "saltenv", BASE))?.ok_or_else(
                || template_error(format!("slsutil.renderer: file {path} not found")),
            )?,
        )
        .map_err(to_template_error)?,
    };

    // A `#!` line in the source overrides `default_renderer`. Jinja alone gives text instead of
    // data.
    let pipe = arguments.text_or(2, "default_renderer", "jinja|yaml");
    let variables = map_of(arguments.keywords.clone());
    let source = match pipe.as_str() {
        pipe if pipe == "jinja|yaml" || source.starts_with("#!") => source,
        "jinja" => {
            let rendered = scope.renderer.render_pattern(scope.environment, &source, &variables);
            return Ok(scope.renderer.0.guard.restore(rendered.map_err(Error::into_jinja)?.into()));
        }
        pipe => format!("#!{pipe}\n{source}"),
    };

    // The source belongs to no SLS, so the SLS name is empty.
    let path = path.trim_start_matches("salt://");
    Ok(scope
        .renderer
        .render_document(scope.environment, "", path, &source, &variables)
        .map_err(Error::into_jinja)?
        .data)
}

/// Implements `cp.get_file_str`, which returns false if the tree has no such file.
fn file_text(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let url = arguments.text(0, "path")?;
    if url.starts_with("http://") || url.starts_with("https://") {
        // With `dest=None`, this function returns the text.
        let call = Invocation {
            function: "cp.get_url".into(),
            arguments: vec![url.into(), saltern_wire::Value::Null],
            ..Invocation::default()
        };
        let text = scope.renderer.0.host.call(call).map_err(Error::into_jinja)?;
        return Ok(data::from_json(&text, /* ordered */ false));
    }

    let bytes = scope.read_file(arguments)?;
    Ok(bytes.map_or(false.into(), |bytes| String::from_utf8_lossy(&bytes).into_owned().into()))
}

/// Implements `jinja.import_json` and `jinja.import_yaml`, with the Jinja tags of those names.
fn import_data(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let tag = scope.short_name();
    evaluate_import(scope, arguments, &format!("{tag} import_path as imported"))
}

/// Implements `jinja.load_map`, which returns a variable that a template exports.
fn load_map(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    // The name becomes a part of a template, so it must not hold any code.
    let name = arguments.text(1, "value")?;
    if name.is_empty() || !name.chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
        return Err(template_error(format!(
            "jinja.load_map: {name:?} is not the name of a variable; pass one that the file sets"
        )));
    }

    let statement = format!("from import_path import {name} as imported with context");
    evaluate_import(scope, arguments, &statement)
}

/// Runs the Jinja `statement`, in which the variable `import_path` is the call's argument `path`.
/// Returns the value that it assigns to the variable `imported`, converted to JSON's types.
fn evaluate_import(scope: &CallScope<'_>, arguments: &Arguments, statement: &str) -> Result {
    let source = format!("#!jinja|json\n{{% {statement} %}}{{{{ imported|tojson }}}}");
    // As in Salt, the statement stands at the root of the tree. A formula that builds paths from
    // `tpldir` thus gets relative ones, which start from the imported file's directory.
    let variables = map_of([
        ("import_path", arguments.required(0, "path")?),
        ("tpldir", Value::from(".")),
        ("tpldot", Value::from("")),
    ]);
    let document = scope.renderer.render_document(scope.environment, "", "", &source, &variables);
    Ok(document.map_err(Error::into_jinja)?.data)
}

/// Implements `slsutil.serialize`. All further keyword arguments are options for the serializer.
fn serialize(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let options =
        arguments.keywords.iter().filter(|(name, _)| name != "serializer" && name != "obj");
    let options = options.map(|(name, value)| (name.clone(), to_json(value))).collect();
    data::serialize(&arguments.text(0, "serializer")?, &arguments.required(1, "obj")?, &options)
        .map(Value::from)
        .map_err(Error::into_jinja)
}

/// Implements `slsutil.deserialize`. Fails if foreign text would change the structure of the data.
fn deserialize(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let serializer = arguments.text(0, "serializer")?;
    let content = arguments.required(1, "stream_or_string")?;
    match serializer.as_str() {
        "yaml" => filters::parse_guarded(content, &|text| {
            data::yaml::deserialize(text).map_err(|cause| cause.to_string())
        }),
        "configparser" => {
            let options = arguments.keywords.iter();
            let options = options
                .filter(|(name, _)| name != "serializer" && name != "stream_or_string")
                .map(|(name, value)| (name.clone(), to_json(value)))
                .collect();
            let data = data::configparser::deserialize(&python_str(&content), &options)
                .map_err(Error::into_jinja)?;
            Ok(super::tracking::with_guard(data, |guard, data| {
                guard.derive_from_call(&[content], data)
            }))
        }
        other => filters::parse_content(other, content),
    }
}

/// Implements `slsutil.file_exists`, `slsutil.dir_exists` and `slsutil.path_exists`, which look for
/// a path in the tree.
fn path_exists(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let paths = scope
        .renderer
        .tree()
        .list(&arguments.text_or(1, "saltenv", BASE))
        .map_err(to_template_error)?;
    let path = arguments.text(0, "path")?;
    let file = scope.short_name() != "dir_exists" && paths.contains(&path);
    Ok((file || (scope.short_name() != "file_exists" && paths.contains(&format!("{path}/"))))
        .into())
}

/// Implements `slsutil.findup`, which looks for a name in a directory of the tree and in the
/// directories above it.
fn find_upwards(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let environment = arguments.text_or(2, "saltenv", BASE);
    let paths = scope.renderer.tree().list(&environment).map_err(to_template_error)?;
    let exists = |path: &str| paths.iter().any(|known| known.trim_end_matches('/') == path);

    let start = arguments.text_or(0, "startpath", "");
    let mut directories = Vec::new();
    for part in start.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            directories.pop();
        } else {
            directories.push(part);
        }
    }
    if !directories.is_empty() && !exists(&directories.join("/")) {
        return Err(template_error(format!("Starting path not found in the state tree: {start}")));
    }

    let names: Vec<String> =
        items(&arguments.required(1, "filenames")?).iter().map(python_str).collect();
    for depth in (0..=directories.len()).rev() {
        let prefix: String = directories[..depth].iter().flat_map(|part| [*part, "/"]).collect();
        let mut candidates = names.iter().map(|name| format!("{prefix}{name}"));
        if let Some(path) = candidates.find(|path| exists(path)) {
            return Ok(path.into());
        }
    }
    Err(template_error("File pattern(s) not found in path ancestry"))
}

/// Implements `cp.list_master`, `cp.list_master_dirs` and `cp.list_states`, which list the files,
/// directories or SLS names of the tree.
fn list_tree(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let tree = scope.renderer.tree();
    let environment = scope.saltenv(arguments, 0);
    if scope.short_name() == "list_states" {
        return tree.sls_names(&environment).map(list_of).map_err(to_template_error);
    }

    let prefix = arguments.text_or(1, "prefix", "");
    let paths = tree.list_with_all_of(&environment, &prefix).map_err(to_template_error)?;
    let paths = paths
        .iter()
        .filter(|path| path.ends_with('/') == (scope.short_name() == "list_master_dirs"));
    Ok(list_of(
        paths
            .map(|path| path.trim_end_matches('/'))
            .filter(|path| path.starts_with(prefix.trim_matches('/'))),
    ))
}

/// Implements `cp.hash_file`. Returns the file's SHA-256 digest, or an empty string if the file
/// does not exist.
fn hash_file(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let Some(bytes) = scope.read_file(arguments)? else { return Ok("".into()) };
    Ok(map_of([("hsum", digest("sha256", &bytes)?), ("hash_type", "sha256".into())]))
}

/// Implements `hashutil.digest` and its variants, such as `hashutil.sha256_digest`.
fn hash_text(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let algorithm = arguments.text_or(
        1,
        "checksum",
        scope.short_name().strip_suffix("_digest").unwrap_or("md5"),
    );
    digest(&algorithm, arguments.text(0, "instr")?.as_bytes())
}

/// Returns the matcher of the `match` functions.
///
/// On a master, Salt 3008 runs these functions with the master's own id, which ends in `_master`.
fn function_matcher<'a>(scope: &CallScope<'a>) -> crate::matcher::Matcher<'a> {
    let mut matcher = scope.renderer.matcher();
    if scope.renderer.uses_id_of_master() {
        matcher.id = saltern_wire::id::MASTER_ID.into();
    }
    matcher
}

/// Implements the functions such as `match.glob` and `match.grain`, which return whether a target
/// matches the minion.
fn matches(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let mut matcher = function_matcher(scope);

    // The second positional argument is `delimiter` for grain and pillar matchers, and `minion_id`
    // for the others.
    let has_path =
        scope.short_name().starts_with("grain") || scope.short_name().starts_with("pillar");
    matcher.id =
        arguments.text_or(if has_path { KEYWORD_ONLY } else { 1 }, "minion_id", &matcher.id);
    let target: Vec<String> =
        items(&arguments.required(0, "tgt")?).iter().map(python_str).collect();

    // A template may compute a list of ids that turns out to be empty.
    if target.is_empty() && scope.short_name() == "list" {
        return Ok(false.into());
    }

    // A list holds either the words of a compound target or minion ids.
    let separator = if scope.short_name() == "compound" { " " } else { "," };
    matcher
        .matches(scope.short_name(), &target.join(separator), &arguments.delimiter(1))
        .map(Value::from)
        .map_err(|error| template_error(error.to_string()))
}

/// Returns the matcher and the kind of target for a function that tests several targets.
/// `positions` are those of the arguments `tgt_type` and `minion_id`.
///
/// Fails if `minion_id` is given for a kind that matches no ids. Salt uses it as the delimiter
/// then.
fn lookup_matcher<'a>(
    scope: &CallScope<'a>,
    arguments: &Arguments,
    positions: [usize; 2],
) -> Result<(crate::matcher::Matcher<'a>, String)> {
    let mut matcher = function_matcher(scope);
    let kind = arguments.text_or(positions[0], "tgt_type", "compound");
    if let Some(id) = arguments.truthy(positions[1], "minion_id") {
        if kind.starts_with("grain") || kind.starts_with("pillar") || kind == "ipcidr" {
            return Err(template_error(format!(
                "minion_id does not apply to the tgt_type '{kind}'; remove minion_id"
            )));
        }
        matcher.id = python_str(&id);
    }
    Ok((matcher, kind))
}

/// Implements `match.search_by`. Returns the keys of `lookup`, once for each of their targets that
/// matches the minion, or `None` if no target matches.
fn match_search_by(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let (matcher, kind) = lookup_matcher(scope, arguments, [1, 2])?;

    let mut keys = Vec::new();
    for (key, targets) in pairs(&require_map(arguments.required(0, "lookup")?)?) {
        for target in items(&targets) {
            let matched = matcher.matches(&kind, &python_str(&target), ":");
            if matched.map_err(|error| template_error(error.to_string()))? {
                keys.push(key.clone());
            }
        }
    }
    Ok(if keys.is_empty() { Value::from(()) } else { list_of(keys) })
}

/// Implements `match.filter_by`. Returns the value of the first target in `lookup` that matches the
/// minion, or else the default entry.
fn match_filter_by(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let lookup = arguments.required(0, "lookup")?;
    let default = arguments.text_or(5, "default", "default");
    let positions = [1, 2, 3, 4];
    let found = first_match(scope, &lookup, Some(default.as_str()), arguments, positions)?;
    Ok(found.or_else(|| get(&lookup, default)).into())
}

/// Implements `match.ifelse`, whose arguments are pairs of a target and a value, followed by a
/// default. Returns the value of the first target that matches the minion.
fn match_ifelse(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let (branches, [default]) = arguments.variadic().as_chunks::<2>() else {
        return Err(template_error(
            "ifelse needs an odd number of arguments: pairs of a target and a value, and a default",
        ));
    };

    // `true` matches every minion, and `false` none. As in Salt, a repeated target keeps its first
    // position and gets its last value.
    let mut lookup = Vec::new();
    for branch in branches {
        match branch[0].as_str() {
            Some(target) => lookup.push((target, branch[1].clone())),
            None if branch[0].kind() != ValueKind::Bool => {
                return Err(template_error("a condition of ifelse must be a target or a boolean"));
            }
            None if branch[0].is_true() => lookup.push(("*", branch[1].clone())),
            None => {}
        }
    }

    let found = first_match(scope, &map_of(lookup), None, arguments, [KEYWORD_ONLY; 4])?;
    arguments.reject_unused()?;
    Ok(found.unwrap_or_else(|| default.clone()))
}

/// Returns the value of the first target in the map `lookup` that matches the minion, or `None` if
/// no target matches. Fails if a key other than `default_key` is not a valid target.
///
/// `positions` are those of the arguments `tgt_type`, `minion_id`, `merge` and `merge_lists`.
fn first_match(
    scope: &CallScope<'_>,
    lookup: &Value,
    default_key: Option<&str>,
    arguments: &Arguments,
    positions: [usize; 4],
) -> Result<Option<Value>> {
    let (matcher, kind) = lookup_matcher(scope, arguments, [positions[0], positions[1]])?;
    let over = arguments.truthy(positions[2], "merge");
    let merge_lists = arguments.flag(positions[3], "merge_lists", false);

    for (target, value) in pairs(lookup) {
        let target = python_str(&target);
        let matched = match matcher.matches(&kind, &target, ":") {
            // A plain word such as `default` is not a target of these kinds.
            Err(
                TargetError::Grain { .. } | TargetError::Pillar { .. } | TargetError::Subnet { .. },
            ) if default_key == Some(target.as_str()) => false,
            matched => matched.map_err(to_template_error)?,
        };

        if matched {
            let Some(over) = over else { return Ok(Some(value)) };
            let value = if value.is_none() { value } else { require_map(value)? };
            return Ok(Some(merge_in_place(&value, &require_map(over)?, merge_lists)));
        }
    }
    Ok(None)
}

/// Implements `network.ip_in_subnet`. An invalid address or network gives false.
fn ip_in_subnet(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let both = parse_network(&arguments.text(0, "ip_addr")?)
        .zip(parse_network(&arguments.text(1, "cidr")?));
    Ok(both.is_some_and(|(address, subnet)| subnet.contains(&address.addr())).into())
}

/// Implements `hashutil.base64_encodestring`, which ends each line of at most 76 characters with a
/// line feed, as MIME does.
fn base64_lines(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let encoded = filters::base64_encode(&arguments.required(0, "instr")?);
    let lines = encoded.as_bytes().chunks(76).map(|line| String::from_utf8_lossy(line) + "\n");
    Ok(lines.collect::<String>().into())
}

/// Implements `hashutil.hmac_compute`, which returns a signature in hexadecimal, and
/// `hashutil.hmac_signature`, which verifies one in Base64.
fn hmac(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let secret = arguments.text(1, "shared_secret")?;
    let signature = filters::hmac(&arguments.required(0, "string")?, &secret)?;
    if scope.short_name() == "hmac_compute" {
        return Ok(hex::encode(signature).into());
    }

    let encoded = filters::base64_encode(&Value::from_bytes(signature));
    Ok((encoded == arguments.text(2, "challenge_hmac")?).into())
}

/// Returns the argument `ip_addr`. Fails if it is not an IP address.
fn ip_address(arguments: &Arguments) -> Result<IpAddr> {
    let text = arguments.text(0, "ip_addr")?;
    text.parse().map_err(|_| {
        template_error(format!("'{text}' does not appear to be an IPv4 or IPv6 address"))
    })
}

/// Implements `network.reverse_ip`, which returns the name of an address's PTR record.
fn reverse_ip(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let (labels, zone): (Vec<String>, &str) = match ip_address(arguments)? {
        IpAddr::V4(v4) => (v4.octets().iter().rev().map(u8::to_string).collect(), "in-addr.arpa"),
        IpAddr::V6(v6) => {
            (hex::encode(v6.octets()).chars().rev().map(String::from).collect(), "ip6.arpa")
        }
    };
    Ok(format!("{}.{zone}", labels.join(".")).into())
}

/// Implements `network.convert_cidr`, which returns the address, netmask and broadcast address of a
/// network.
fn convert_cidr(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let net = filters::parse_subnet(&arguments.text(0, "cidr")?)?;
    let parts =
        [("network", net.network()), ("netmask", net.netmask()), ("broadcast", net.broadcast())];
    Ok(map_of(parts.map(|(name, address)| (name, Value::from(address.to_string())))))
}

/// Implements `network.calc_net`, which returns the network of an address in CIDR notation.
fn calc_net(_: &CallScope<'_>, arguments: &Arguments) -> Result {
    let mask = arguments.truthy(1, "netmask").map(|mask| format!("/{mask}")).unwrap_or_default();
    Ok(filters::parse_subnet(&(arguments.text(0, "ip_addr")? + &mask))?.trunc().to_string().into())
}
