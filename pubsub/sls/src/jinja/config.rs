//! The `config.*` functions, which look up a setting in the minion's options, its grains and its
//! pillar.

use super::Minion;
use super::arguments::Arguments;
use super::environment::from_jinja;
use super::functions::CallScope;
use super::salt::Salt;
use crate::data::{
    Map, Value, ValueKind, fnmatch, from_json, get, items, list_of, lookup_path, map_of,
    merge_in_place, pairs, python_str, template_error, to_json, to_mutable,
};
use crate::guard::Harm;
use crate::options;
use crate::secrets::scalar_texts;
use saltern_wire::Value as Json;
use saltern_wire::vault::split_sdb_url;
use std::sync::LazyLock;

type Result<T = Value> = std::result::Result<T, minijinja::Error>;

/// The URL schemes that Salt accepts as the source of a file.
const FILE_SCHEMES: [&str; 7] = ["salt", "file", "http", "https", "ftp", "s3", "swift"];

/// The options that only Saltern has. They must not hide a grain or a pillar key of the same name.
const OWN_OPTIONS: [&str; 2] = ["salt_compatibility", "strict"];

/// The defaults of the settings of Salt's modules, which apply if no other source has the key.
static MODULE_DEFAULTS: LazyLock<Json> = LazyLock::new(|| {
    let text = r#"{
        "aliases.file": "/etc/aliases", "ca.cert_base_path": "/etc/pki",
        "docker.exec_driver": "docker-exec", "hosts.file": "/etc/hosts", "ldap.anonymous": true,
        "ldap.attrs": null, "ldap.binddn": "", "ldap.bindpw": "", "ldap.no_verify": false,
        "ldap.port": "389", "ldap.scope": 2, "ldap.server": "localhost", "ldap.tls": false,
        "ldap.uri": "", "mongo.db": "salt", "mongo.password": "", "mongo.port": 27017,
        "mongo.user": "", "redis.db": "0", "redis.host": "salt", "redis.port": 6379,
        "test.foo": "unconfigured", "virt": {"tunnel": false, "images": "/srv/salt-images"}
    }"#;
    text.parse().unwrap_or_default()
});

/// Implements `config.get`, which looks up a nested key. Returns the first value found, or merges
/// all values if `merge` asks for that. An `sdb://` URL is resolved, unless it is the default.
pub(super) fn get_setting(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let minion = scope.renderer.minion();
    let key = arguments.required(0, "key")?;
    let delimiter = arguments.delimiter(2);
    let strategy = arguments.truthy(3, "merge").map(|strategy| python_str(&strategy));
    let path = python_str(&key);
    let top = path.split(&delimiter).next().unwrap_or_default();

    // As in Salt, a merge includes every source.
    let omitted = [(4, "omit_opts"), (7, "omit_grains"), (5, "omit_pillar"), (6, "omit_master")]
        .map(|(position, name)| strategy.is_none() && arguments.flag(position, name, false));
    let mut sources = sources(minion, omitted, top)?;
    if strategy.as_deref() == Some("overwrite") {
        sources.retain(|source| get(source, top).is_some());
        sources.truncate(1);
    }

    let found: Vec<Value> =
        sources.iter().filter_map(|source| lookup_path(source, &key, &delimiter)).collect();
    let Some(first) = found.first() else {
        return Ok(arguments.get(1, "default").as_ref().map_or_else(|| "".into(), to_mutable));
    };
    if strategy.is_some_and(|name| name != "overwrite") && first.kind() == ValueKind::Map {
        // Merge into a new plain map, so that the `yaml` filter sorts the result.
        let maps: Vec<&Value> =
            found.iter().take_while(|one| one.kind() == ValueKind::Map).collect();
        let merged = map_of::<&str>([]);
        let merged =
            maps.iter().rev().fold(merged, |weak, strong| merge_in_place(&weak, strong, false));
        return resolve_option(scope, top, &merged);
    }

    if first.as_str().and_then(split_sdb_url).is_some() {
        return resolve(scope, first);
    }
    resolve_option(scope, top, first)
}

/// Implements `config.option`, which returns the first value of a top-level key, or a map of all
/// keys that match a glob.
pub(super) fn option(scope: &CallScope<'_>, arguments: &Arguments) -> Result {
    let minion = scope.renderer.minion();
    let key = arguments.text(0, "value")?;
    let omits_all = arguments.flag(6, "omit_all", false);
    let omitted = [(2, "omit_opts"), (3, "omit_grains"), (4, "omit_pillar"), (5, "omit_master")]
        .map(|(position, name)| omits_all || arguments.flag(position, name, false));
    let default = arguments.get(1, "default").filter(|value| !value.is_none());
    let default = default.as_ref().map(to_mutable);
    let mut sources = sources(minion, omitted, &key)?;

    if !arguments.flag(7, "wildcard", false) {
        let found = sources.iter().find_map(|source| get(source, key.as_str()));
        let found = found.map(|value| resolve_option(scope, &key, &value)).transpose()?;
        return Ok(found.or(default).unwrap_or_else(|| "".into()));
    }

    if !omitted[0] {
        let options = pairs(&all_options(minion)).into_iter();
        sources[0] = map_of(options.filter(|(name, _)| !OWN_OPTIONS.contains(&&*python_str(name))));
    }
    let entries = sources.iter().rev().flat_map(pairs);
    let found = map_of(entries.filter(|(name, _)| fnmatch(&key, &python_str(name))));
    Ok(default.filter(|_| !found.is_true()).unwrap_or(found))
}

/// Implements `config.merge`, which joins the lists or the maps that a top-level key has in the
/// options and the pillar.
pub(super) fn merge(minion: &Minion, arguments: &Arguments) -> Result {
    let key = arguments.text(0, "value")?;
    let omits_options = arguments.flag(2, "omit_opts", false);
    let sources = [
        (!omits_options).then(|| options_with(minion, &key)).transpose()?,
        get(&minion.pillar, "master").filter(|_| !arguments.flag(3, "omit_master", false)),
        (!arguments.flag(4, "omit_pillar", false)).then(|| minion.pillar.clone()),
    ];
    let found = sources.iter().flatten().filter_map(|source| get(source, key.as_str()));
    let merged = found.filter(|value| !value.is_none()).reduce(|strong, weak| {
        match (strong.kind(), weak.kind()) {
            (ValueKind::Map, ValueKind::Map) => {
                map_of([&weak, &strong].into_iter().flat_map(pairs))
            }
            (ValueKind::Seq, ValueKind::Seq) => {
                list_of([&strong, &weak].into_iter().flat_map(items))
            }
            _ => strong,
        }
    });

    let module_default = || MODULE_DEFAULTS.get(&key).map(|value| from_json(value, false));
    let default = || arguments.get(1, "default").as_ref().map(to_mutable);
    Ok(merged.or_else(module_default).or_else(default).unwrap_or_else(|| "".into()))
}

/// Implements `config.items`.
pub(super) fn all_options(minion: &Minion) -> Value {
    let entries = [&options::fixed(), &minion.options].into_iter().flat_map(pairs).collect();
    Map::copy_of(&minion.options, entries, /* ordered */ false)
}

/// Implements `config.dot_vals`, which returns the options whose names begin with a prefix and a
/// dot.
pub(super) fn with_prefix(minion: &Minion, arguments: &Arguments) -> Result {
    let prefix = format!("{}.", arguments.text(0, "value")?);
    let master = get(&minion.pillar, "master").filter(|value| value.kind() == ValueKind::Map);
    let entries = master.iter().chain([&minion.options]).flat_map(pairs);
    Ok(map_of(entries.filter(|(name, _)| python_str(name).starts_with(&prefix))))
}

/// Implements `config.backup_mode`.
pub(super) fn backup_mode(minion: &Minion, arguments: &Arguments) -> Result {
    let configured = || get(&minion.options, "backup_mode");
    Ok(arguments.truthy(0, "backup").or_else(configured).unwrap_or_else(|| "".into()))
}

/// Implements `config.manage_mode`, which writes a file mode with four digits.
pub(super) fn normalize_mode(arguments: &Arguments) -> Result {
    let mode = arguments.required(0, "mode")?;
    if mode.is_none() {
        return Ok(mode);
    }

    let text = python_str(&mode).replace("0o", "0");
    Ok(format!("{:0>4}", text.trim_matches(['"', '\'']).trim_start_matches('0')).into())
}

/// Implements `config.valid_fileproto`.
pub(super) fn is_file_url(arguments: &Arguments) -> Result {
    let url = arguments.text(0, "uri")?.to_lowercase();
    Ok(url.split_once(':').is_some_and(|(scheme, _)| FILE_SCHEMES.contains(&scheme)).into())
}

/// Returns the maps in which to look for the top-level `key`, with the highest precedence first.
///
/// These are the options, the grains, the pillar and the pillar's key `master`, unless `omitted` is
/// true at that position. The default of a module's setting follows them. Fails if `key` is an
/// unsupported option.
fn sources(minion: &Minion, omitted: [bool; 4], key: &str) -> Result<Vec<Value>> {
    let options = if omitted[0] { Value::UNDEFINED } else { options_with(minion, key)? };
    let master = get(&minion.pillar, "master").filter(|value| value.kind() == ValueKind::Map);
    let own = [options, minion.grains.clone(), minion.pillar.clone()];
    let kept = own.into_iter().chain(master).zip(omitted).filter(|(_, is_omitted)| !is_omitted);

    // Only the defaults that can match are converted, because formulas make hundreds of lookups.
    let defaults = MODULE_DEFAULTS.as_object().into_iter().flatten();
    let is_glob = crate::data::is_glob(key);
    let defaults = defaults.filter(|(name, _)| is_glob || *name == key);
    let defaults = map_of(defaults.map(|(name, value)| (name.as_str(), from_json(value, false))));
    Ok(kept.map(|(source, _)| source).chain([defaults]).collect())
}

/// Returns a map in which to look for the option `key`: the minion's options, or else Salt's
/// default. Fails if the option is unsupported.
fn options_with(minion: &Minion, key: &str) -> Result {
    match key {
        _ if OWN_OPTIONS.contains(&key) => return Ok(map_of::<&str>([])),
        // A template gets `opts['grains']` and `opts['pillar']` from the current renderer. There is
        // none if the function is called outside a template.
        "grains" | "pillar" if super::current_renderer().is_none() => {
            return Ok(map_of([
                ("grains", minion.grains.clone()),
                ("pillar", minion.pillar.clone()),
            ]));
        }
        _ => super::record_option(Some(key)),
    }
    if get(&minion.options, key).is_some() {
        return Ok(minion.options.clone());
    }
    Ok(map_of(super::master_options::default_of(key).transpose()?.map(|value| (key, value))))
}

/// Returns `value`, which was found under the top-level `key`, with the `sdb://` URLs of the option
/// `key` resolved at any depth. Salt resolves those when it loads its configuration.
fn resolve_option(scope: &CallScope<'_>, key: &str, value: &Value) -> Result {
    let option = get(&scope.renderer.minion().options, key);
    let mut urls = option.as_ref().map(scalar_texts).unwrap_or_default();
    urls.retain(|text| split_sdb_url(text).is_some());
    if urls.is_empty() { Ok(value.clone()) } else { resolve_within(scope, &urls, value) }
}

/// Returns a copy of `value` in which each of `urls` is resolved.
fn resolve_within(scope: &CallScope<'_>, urls: &[String], value: &Value) -> Result {
    match value.kind() {
        ValueKind::Map => {
            let mut entries = Vec::new();
            for (key, inner) in pairs(value) {
                entries.push((key, resolve_within(scope, urls, &inner)?));
            }
            Ok(map_of(entries))
        }
        ValueKind::Seq => {
            let resolved: Result<Vec<Value>> =
                items(value).iter().map(|item| resolve_within(scope, urls, item)).collect();
            Ok(list_of(resolved?))
        }
        _ if urls.iter().any(|url| value.as_str() == Some(url.as_str())) => resolve(scope, value),
        _ => Ok(value.clone()),
    }
}

/// Returns the result of [`read_database`], with the name of the calling function in an error.
fn resolve(scope: &CallScope<'_>, url: &Value) -> Result {
    read_database(scope, url).map_err(|cause| {
        let context =
            format!("{} found an sdb:// value, which it cannot resolve: ", scope.function);
        from_jinja(&cause).with_context(&context).into_jinja()
    })
}

/// Returns whether the minion's options or its pillar have the profile of the `sdb://` URL `url`.
fn has_profile(minion: &Minion, url: &Value) -> bool {
    let Some((profile, _)) = url.as_str().and_then(split_sdb_url) else { return false };

    let driver = |source: &Value| get(source, profile).and_then(|one| get(&one, "driver"));
    driver(&minion.options).or_else(|| driver(&minion.pillar)).is_some()
}

/// Returns the value at the `sdb://` URL `url`. It calls `sdb.get` as a template would, so the same
/// restrictions apply.
///
/// Fails if `sdb.get` fails or misses an existing profile. Also fails if `url` contains foreign
/// text or is in a grain, because the template's author has not asked for that lookup. A caller
/// that may only set grains could otherwise read the whole database.
fn read_database(scope: &CallScope<'_>, url: &Value) -> Result {
    scope.renderer.guard().forbid(url, Harm::Database)?;
    if has_text(&to_json(&scope.renderer.minion().grains), &python_str(url)) {
        return Err(template_error(
            "the URL is in a grain; move it to the pillar or to `salt_options`",
        ));
    }

    // Salt returns the URL if it does not see the profile. On a master, it gets no pillar.
    let salt = Salt::new(scope.renderer, scope.environment);
    let value = salt.run("sdb.get", std::slice::from_ref(url))?;
    if value.as_str() == url.as_str() && has_profile(scope.renderer.minion(), url) {
        return Err(template_error("sdb.get does not find the profile; move it to `salt_options`"));
    }
    Ok(value)
}

/// Returns whether `data` is the string `text`, or has it as a value at any depth.
fn has_text(data: &Json, text: &str) -> bool {
    match data {
        Json::Array(list) => list.iter().any(|item| has_text(item, text)),
        Json::Object(map) => map.values().any(|value| has_text(value, text)),
        scalar => scalar.as_str() == Some(text),
    }
}
