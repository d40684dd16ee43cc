//! The execution functions that need nothing but the tree and the minion's grains, pillar and
//! options.
//!
//! They work on the template's own values, not on copies: what a template changes in the result of
//! `pillar.get`, later ones see.

use super::Renderer;
use super::arguments::{Arguments, NAMED};
use super::filters::{self, digest, random_text, strftime};
use crate::data::{
    self, Map, Strategy, Value, ValueKind, changeable, deep_copy, error, find, fits, get, items,
    list_of, map_of, merge, pairs, text, to_json, update,
};
use crate::error::{Error, ErrorKind};
use crate::matcher::network;
use saltern_wire::function::Invocation;

type Result<T = Value> = std::result::Result<T, minijinja::Error>;

/// Where a function is called, and under which name.
pub(super) struct Scope<'a> {
    pub renderer: &'a Renderer,
    pub environment: &'a str,
    pub function: &'a str,
}

type Function = fn(&Scope<'_>, &Arguments) -> Result;

/// The table of functions.
pub(super) fn named(name: &str) -> Option<Function> {
    Some(match name.split_once('.')? {
        ("pillar", "get" | "fetch") => pillar_get,
        ("pillar", "keys") => pillar_keys,
        ("pillar", "obfuscate") => |scope, _| Ok(obfuscate(scope.data())),
        ("pillar", "raw") => |scope, arguments| match arguments.given(0, "key") {
            Some(key) => Ok(get(scope.data(), key).unwrap_or_else(empty)),
            None => Ok(scope.data().clone()),
        },
        ("grains", "get") => {
            |scope, arguments| Ok(or_default(scope.find(arguments, 2)?, arguments))
        }
        ("grains", "has_value") => {
            |scope, arguments| Ok(scope.find(arguments, NAMED)?.is_some().into())
        }
        ("grains", "equals") => |scope, arguments| {
            Ok((scope.find(arguments, NAMED)?.as_ref().map(text)
                == Some(arguments.text(1, "value")?))
            .into())
        },
        ("pillar" | "grains", "item" | "items" | "data") => item,
        ("pillar" | "grains", "ls") => {
            |scope, _| Ok(list_of(pairs(scope.data()).into_iter().map(|(key, _)| key)))
        }
        ("pillar" | "grains", "filter_by") => filter_by,
        ("config", "get") => config_get,
        ("config", "option") => config_option,
        ("defaults", "merge") => defaults_merge,
        ("defaults", "update") => defaults_update,
        ("defaults", "deepcopy") => |_, arguments| Ok(deep_copy(&arguments.needed(0, "source")?)),
        ("slsutil", "merge") => |_, arguments| {
            merge_all(&[arguments.needed(0, "obj_a")?, arguments.needed(1, "obj_b")?], arguments, 2)
        },
        ("slsutil", "merge_all") => {
            |_, arguments| merge_all(&items(&arguments.needed(0, "lst")?), arguments, 1)
        }
        ("slsutil", "update") => slsutil_update,
        ("slsutil", "renderer") => render,
        ("slsutil", "serialize") => serialize,
        ("slsutil", "deserialize") => deserialize,
        ("slsutil", "boolstr") => |_, arguments| {
            let (place, word) =
                if arguments.flag(0, "value", false) { (1, "true") } else { (2, "false") };
            Ok(arguments.text_or(place, word, word).into())
        },
        ("slsutil", "file_exists" | "dir_exists" | "path_exists") => path_exists,
        ("cp", "list_master" | "list_master_dirs" | "list_states") => list_tree,
        ("cp", "get_file_str") => |scope, arguments| {
            Ok(scope
                .read(arguments)?
                .map_or(false.into(), |bytes| String::from_utf8_lossy(&bytes).into_owned().into()))
        },
        ("cp", "hash_file") => hash_file,
        ("match", "glob" | "pcre" | "list" | "ipcidr" | "compound") => matches,
        ("match", "grain" | "grain_pcre" | "pillar" | "pillar_pcre") => matches,
        ("match", "filter_by") => match_filter_by,
        ("network", "ip_in_subnet") => ip_in_subnet,
        ("network", "calc_net") => calc_net,
        ("hashutil", "digest" | "md5_digest" | "sha256_digest" | "sha512_digest") => hash_text,
        ("random", "get_str") => |scope, arguments| random_text(&*scope.renderer.0.host, arguments),
        ("status", "time") => |scope, arguments| {
            strftime(
                &scope.renderer.0.host.now(),
                &arguments.text_or(0, "format", "%A, %d. %B %Y %I:%M%p"),
            )
        },
        ("log", "debug" | "info" | "warning" | "error" | "critical" | "exception") => {
            |scope, arguments| {
                scope.renderer.0.host.log(scope.verb(), &arguments.text(0, "message")?);
                Ok(true.into())
            }
        }
        ("test", "echo") => |_, arguments| arguments.needed(0, "text"),
        _ => return None,
    })
}

impl Scope<'_> {
    /// The function without its module.
    fn verb(&self) -> &str {
        self.function.rsplit('.').next().unwrap_or_default()
    }

    /// The grains for a function of that module, else the pillar.
    fn data(&self) -> &Value {
        if self.function.starts_with("grains.") {
            &self.renderer.0.minion.grains
        } else {
            self.renderer.pillar()
        }
    }

    fn find(&self, arguments: &Arguments, delimiter_place: usize) -> Result<Option<Value>> {
        Ok(find(self.data(), &arguments.needed(0, "key")?, &arguments.delimiter(delimiter_place)))
    }

    /// What `config.*` looks through, the strongest first.
    fn layers<'a>(&'a self, arguments: &'a Arguments) -> impl Iterator<Item = &'a Value> {
        let minion = &self.renderer.0.minion;
        let layers = [
            ("omit_opts", &minion.options),
            ("omit_grains", &minion.grains),
            ("omit_pillar", &minion.pillar),
        ];
        layers
            .into_iter()
            .filter(|(omit, _)| !arguments.flag(NAMED, omit, false))
            .map(|(_, layer)| layer)
    }

    /// The file that the argument `path` names, in the tree or on the host.
    fn read(&self, arguments: &Arguments) -> Result<Option<Vec<u8>>> {
        let url = arguments.text(0, "path")?;
        let environment = arguments.text_or(1, "saltenv", self.environment);

        let Some(path) = url.strip_prefix("salt://") else {
            let call = Invocation {
                function: "file.read".into(),
                arguments: vec![url.into()],
                ..Invocation::default()
            };

            return Ok(self
                .renderer
                .0
                .host
                .call(call)
                .map_err(Error::into_jinja)?
                .as_str()
                .map(Vec::from));
        };

        let (path, environment) = path.split_once("?saltenv=").unwrap_or((path, &environment));
        self.renderer.tree().read(environment, path).map_err(failed)
    }
}

fn failed(cause: impl ToString) -> minijinja::Error {
    error(cause.to_string())
}

fn empty() -> Value {
    map_of::<&str>([])
}

fn or_default(found: Option<Value>, arguments: &Arguments) -> Value {
    found
        .or_else(|| arguments.get(1, "default").as_ref().map(changeable))
        .unwrap_or_else(|| "".into())
}

fn dictionary(value: Value) -> Result {
    match value.kind() {
        ValueKind::Map => Ok(changeable(&value)),
        kind => Err(error(format!("only dictionaries can be merged, not {kind}"))),
    }
}

fn pillar_get(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    match (scope.find(arguments, 4)?, arguments.get(1, "default")) {
        (Some(found), Some(default))
            if arguments.flag(2, "merge", false) && default.kind() == found.kind() =>
        {
            let lists = arguments.flag(
                3,
                "merge_nested_lists",
                scope.renderer.option("pillar_merge_lists").is_true(),
            );
            Ok(merge(&default, &found, lists || found.kind() == ValueKind::Seq))
        }
        (None, None) if scope.renderer.option("pillar_raise_on_missing").is_true() => {
            let message = format!("Pillar key not found: {}", arguments.text(0, "key")?);
            Err(Error::new(ErrorKind::MissingPillarKey, message).into_jinja())
        }
        (found, _) => Ok(or_default(found, arguments)),
    }
}

fn pillar_keys(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    match scope.find(arguments, 1)?.filter(|found| found.kind() == ValueKind::Map) {
        Some(map) => Ok(list_of(pairs(&map).into_iter().map(|(key, _)| key))),
        None => {
            Err(error(format!("the pillar has no dictionary at '{}'", arguments.text(0, "key")?)))
        }
    }
}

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

fn item(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    if arguments.by_place.is_empty() && scope.verb() != "item" {
        return Ok(scope.data().clone());
    }

    let default = arguments.get(NAMED, "default").unwrap_or_else(|| "".into());
    let value = |key| {
        find(scope.data(), key, &arguments.delimiter(NAMED)).unwrap_or_else(|| default.clone())
    };
    Ok(map_of(arguments.by_place.iter().map(|key| (key.clone(), value(key)))))
}

/// A value picked by a grain or pillar key: patterns over the lookup's keys, or `default`; `base`
/// goes under it, `merge` over it.
fn filter_by(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let lookup = dictionary(arguments.needed(0, "lookup_dict")?)?;
    let key = arguments
        .get(1, "grain")
        .or(arguments.get(1, "pillar"))
        .unwrap_or_else(|| "os_family".into());
    let entries = pairs(&lookup);
    let some = |value: &Value| !value.is_none();

    let pick = |own: Value| {
        entries
            .iter()
            .find(|(key, _)| fits(&text(key), &text(&own)))
            .map(|(_, value)| value.clone())
    };

    let picked = find(scope.data(), &key, ":").iter().flat_map(items).filter_map(pick).find(some);
    let default = || {
        get(&lookup, arguments.get(3, "default").unwrap_or_else(|| "default".into())).filter(some)
    };
    let picked = match (
        picked.or_else(default),
        arguments.given(4, "base").and_then(|base| get(&lookup, base)),
    ) {
        (Some(picked), Some(base)) if base.kind() == ValueKind::Map => {
            Some(merge(&base, &dictionary(picked)?, false))
        }
        (picked, base) => picked.or(base).filter(some),
    };

    match (picked, arguments.given(2, "merge").map(dictionary).transpose()?) {
        (Some(picked), Some(over)) => Ok(update(&dictionary(picked)?, &over, false)),
        (picked, over) => Ok(picked.or(over).into()),
    }
}

fn config_get(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let key = arguments.needed(0, "key")?;
    let delimiter = arguments.delimiter(2);
    let found: Vec<Value> =
        scope.layers(arguments).filter_map(|layer| find(layer, &key, &delimiter)).collect();
    if !found.is_empty()
        && arguments.given(3, "merge").is_some_and(|strategy| text(&strategy) != "overwrite")
    {
        // What is merged into is a plain map, so that the filter `yaml` sorts it.
        return Ok(found.iter().rev().fold(empty(), |weak, strong| update(&weak, strong, false)));
    }
    Ok(or_default(found.into_iter().next(), arguments))
}

fn config_option(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let key = arguments.needed(0, "value")?;
    Ok(or_default(scope.layers(arguments).find_map(|layer| get(layer, key.clone())), arguments))
}

/// The argument `dest`, or a copy of it unless it is to change `in_place`.
fn destination(arguments: &Arguments) -> Result {
    match (arguments.needed(0, "dest")?, arguments.flag(3, "in_place", true)) {
        (into, true) => dictionary(into),
        (into, false) => or_empty(deep_copy(&into)),
    }
}

fn or_empty(value: Value) -> Result {
    if value.is_none() { Ok(empty()) } else { dictionary(value) }
}

fn defaults_merge(_: &Scope<'_>, arguments: &Arguments) -> Result {
    Ok(update(
        &destination(arguments)?,
        &or_empty(arguments.needed(1, "src")?)?,
        arguments.flag(2, "merge_lists", false),
    ))
}

fn defaults_update(_: &Scope<'_>, arguments: &Arguments) -> Result {
    let nodes = destination(arguments)?;
    let defaults = or_empty(arguments.needed(1, "defaults")?)?;
    if let Some(map) = nodes.downcast_object_ref::<Map>() {
        for (name, node) in map.entries() {
            map.insert(
                name,
                merge(&defaults, &or_empty(node)?, arguments.flag(2, "merge_lists", true)),
            );
        }
    }
    Ok(nodes)
}

fn slsutil_update(_: &Scope<'_>, arguments: &Arguments) -> Result {
    let into = dictionary(arguments.needed(0, "dest")?)?;
    let lists = arguments.flag(3, "merge_lists", false);
    let strategy = if arguments.flag(2, "recursive_update", true) {
        Strategy::Recurse { lists }
    } else {
        Strategy::Overwrite
    };
    strategy.apply(&into, &dictionary(arguments.needed(1, "upd")?)?);
    Ok(into)
}

fn merge_all(maps: &[Value], arguments: &Arguments, strategy_place: usize) -> Result {
    let lists = arguments.flag(strategy_place + 2, "merge_lists", false);
    let strategy =
        Strategy::named(Some(&arguments.text_or(strategy_place, "strategy", "smart")), lists)
            .map_err(error)?;
    let merged = dictionary(maps.first().map_or_else(empty, deep_copy))?;
    for map in maps.iter().skip(1) {
        strategy.apply(&merged, &dictionary(map.clone())?);
    }
    Ok(merged)
}

fn render(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let path = arguments.text_or(0, "path", "");
    let source = match arguments.given(1, "string") {
        Some(source) => text(&source),
        None => String::from_utf8(
            scope.read(arguments)?.ok_or_else(|| error(format!("{path} not found")))?,
        )
        .map_err(failed)?,
    };

    let pipe = arguments.text_or(2, "default_renderer", "jinja|yaml");
    let names = map_of(arguments.by_name.clone());
    let source = match pipe.as_str() {
        pipe if pipe == "jinja|yaml" || source.starts_with("#!") => source,
        "jinja" => {
            let rendered = scope.renderer.text(scope.environment, &source, &names);
            return rendered.map(Value::from).map_err(Error::into_jinja);
        }
        pipe => format!("#!{pipe}\n{source}"),
    };

    let path = path.trim_start_matches("salt://");
    Ok(scope
        .renderer
        .document(scope.environment, "", path, &source, &names)
        .map_err(Error::into_jinja)?
        .data)
}

fn serialize(_: &Scope<'_>, arguments: &Arguments) -> Result {
    let options =
        arguments.by_name.iter().filter(|(name, _)| name != "serializer" && name != "obj");
    let options = options.map(|(name, value)| (name.clone(), to_json(value))).collect();
    data::serialize(&arguments.text(0, "serializer")?, &arguments.needed(1, "obj")?, &options)
        .map(Value::from)
        .map_err(Error::into_jinja)
}

fn deserialize(_: &Scope<'_>, arguments: &Arguments) -> Result {
    match (arguments.text(0, "serializer")?.as_str(), arguments.text(1, "stream_or_string")?) {
        ("yaml", text) => {
            super::outline::check_loaded(&text, &data::load(&text, false).map_err(failed)?)?;
            data::yaml::deserialize(&text).map_err(failed)
        }
        (other, text) => filters::read(other, &text),
    }
}

fn path_exists(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let paths = scope
        .renderer
        .tree()
        .list(&arguments.text_or(1, "saltenv", scope.environment))
        .map_err(failed)?;
    let path = arguments.text(0, "path")?;
    let file = scope.verb() != "dir_exists" && paths.contains(&path);
    Ok((file || (scope.verb() != "file_exists" && paths.contains(&format!("{path}/")))).into())
}

fn list_tree(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let tree = scope.renderer.tree();
    let environment = arguments.text_or(0, "saltenv", scope.environment);
    if scope.verb() == "list_states" {
        return tree.sls_names(&environment).map(list_of).map_err(failed);
    }

    let paths = tree.list(&environment).map_err(failed)?;
    let prefix = arguments.text_or(1, "prefix", "");
    let paths =
        paths.iter().filter(|path| path.ends_with('/') == (scope.verb() == "list_master_dirs"));
    Ok(list_of(
        paths
            .map(|path| path.trim_end_matches('/'))
            .filter(|path| path.starts_with(prefix.trim_matches('/'))),
    ))
}

fn hash_file(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let Some(bytes) = scope.read(arguments)? else { return Ok("".into()) };
    Ok(map_of([("hsum", digest("sha256", &bytes)?), ("hash_type", "sha256".into())]))
}

fn hash_text(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let algorithm =
        arguments.text_or(1, "checksum", scope.verb().strip_suffix("_digest").unwrap_or("md5"));
    digest(&algorithm, arguments.text(0, "instr")?.as_bytes())
}

fn matches(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let mut matcher = scope.renderer.matcher();
    let has_path = scope.verb().starts_with("grain") || scope.verb().starts_with("pillar");
    matcher.id = arguments.text_or(if has_path { NAMED } else { 1 }, "minion_id", &matcher.id);
    let target: Vec<String> = items(&arguments.needed(0, "tgt")?).iter().map(text).collect();
    matcher
        .matches(scope.verb(), &target.join(","), &arguments.delimiter(1))
        .map(Value::from)
        .map_err(error)
}

fn match_filter_by(scope: &Scope<'_>, arguments: &Arguments) -> Result {
    let lookup = arguments.needed(0, "lookup")?;
    let mut matcher = scope.renderer.matcher();
    matcher.id = arguments.text_or(2, "minion_id", &matcher.id);

    for (target, value) in pairs(&lookup) {
        if matcher
            .matches(&arguments.text_or(1, "tgt_type", "compound"), &text(&target), ":")
            .map_err(error)?
        {
            let Some(over) = arguments.given(3, "merge") else { return Ok(value) };
            return Ok(update(&value, &dictionary(over)?, arguments.flag(4, "merge_lists", false)));
        }
    }
    Ok(get(&lookup, arguments.text_or(5, "default", "default")).into())
}

fn ip_in_subnet(_: &Scope<'_>, arguments: &Arguments) -> Result {
    let both = network(&arguments.text(0, "ip_addr")?).zip(network(&arguments.text(1, "cidr")?));
    Ok(both.is_some_and(|(address, subnet)| subnet.contains(&address.addr())).into())
}

fn calc_net(_: &Scope<'_>, arguments: &Arguments) -> Result {
    let mask = arguments.given(1, "netmask").map(|mask| format!("/{mask}")).unwrap_or_default();
    Ok(filters::subnet(&(arguments.text(0, "ip_addr")? + &mask))?.trunc().to_string().into())
}
