//! Reads and writes the keys of the definitions file that define returners.
//!
//! ```yaml
//! event_return: pgjsonb
//! master_job_cache: pgjsonb
//! returner.pgjsonb.host: db.example.com          # Salt's form
//! returner.pgjsonb.pass: {secret: salt-db}
//! returner.archive: {module: pgjsonb, db: old}   # a second returner with the same module
//! ```
//!
//! Several keys together define one returner, so they are read in one pass over the whole file.

use super::{EventSelection, Returner, check_options, id_of, is_password_option, secret_name};
use crate::access::Grant;
use crate::automation::check::DefinitionError;
use crate::automation::{Definition, DefinitionKind};
use saltern_wire::event::check_tag;
use saltern_wire::returner::{check_count, check_name, parse_names};
use saltern_wire::word::{WordKind, check_word};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;

const EVENT_RETURN: &str = "event_return";
const WHITELIST: &str = "event_return_whitelist";
const BLACKLIST: &str = "event_return_blacklist";
const JOB_CACHE: &str = "master_job_cache";

/// The key with which Salt's minions write every return. The leader does that here, so the key
/// means the same as [`JOB_CACHE`].
const EXTERNAL_JOB_CACHE: &str = "ext_job_cache";

/// Salt's default job cache, which stands for the jobs that the cluster stores anyway.
const LOCAL_CACHE: &str = "local_cache";

/// The option that names a returner's module, if that differs from the returner's name.
const MODULE: &str = "module";

/// The modules that need no Python. Their options may be written like `syslog.level` without any
/// other key.
pub const BUILT_IN: [&str; 5] = ["pgjsonb", "postgres", "http", "rawfile_json", "syslog"];

/// Removes the keys that define returners from `keys`, and returns the definitions, sorted by name.
///
/// Fails at the first invalid value.
pub(in crate::automation) fn parse(keys: &mut Map) -> Result<Vec<Definition>, DefinitionError> {
    let for_events = take(keys, EVENT_RETURN, parse_names)?;
    let mut for_jobs = take(keys, JOB_CACHE, parse_names)?;
    for_jobs.extend(take(keys, EXTERNAL_JOB_CACHE, parse_names)?);
    for_jobs.retain(|name| name != LOCAL_CACHE);

    let whitelist = take(keys, WHITELIST, parse_globs)?;
    let blacklist = take(keys, BLACKLIST, parse_globs)?;
    let selection = EventSelection { whitelist, blacklist };
    if for_events.is_empty() && selection != EventSelection::default() {
        let problem = "its whitelist or blacklist is set, but it names no returner; name one, or \
                       remove the lists";
        return Err(in_key(EVENT_RETURN, problem));
    }

    let mut options: BTreeMap<String, Map> =
        for_events.iter().chain(&for_jobs).map(|name| (name.clone(), Map::new())).collect();
    take_options(keys, &mut options)?;
    check_count(options.len())
        .map_err(|error| DefinitionError::new("the definitions", error.to_string()))?;

    let mut definitions = Vec::new();
    for (name, mut options) in options {
        let in_returner =
            |problem: String| DefinitionError::new(format!("returner {name:?}"), problem);
        let module = options.shift_remove(MODULE).unwrap_or_else(|| json!(name));
        let returner = Returner {
            module: module.as_str().map_or_else(|| module.to_string(), str::to_owned),
            options,
            events: for_events.contains(&name).then(|| selection.clone()),
            is_job_cache: for_jobs.contains(&name),
        };
        check(&name, &returner).map_err(in_returner)?;

        let kind = DefinitionKind::Returner(Box::new(returner));
        definitions.push(Definition { id: id_of(&name), kind, grant: Grant::viewer() });
    }
    Ok(definitions)
}

/// Adds the keys that define the returner `name` to `config`.
pub(in crate::automation) fn write(config: &mut Map, name: &str, returner: &Returner) {
    let mut add_name_to = |key: &str| {
        if let Some(names) = config.entry(key).or_insert_with(|| json!([])).as_array_mut() {
            names.push(name.into());
        }
    };
    if returner.is_job_cache {
        add_name_to(JOB_CACHE);
    }
    if let Some(events) = &returner.events {
        add_name_to(EVENT_RETURN);
        for (key, globs) in [(WHITELIST, &events.whitelist), (BLACKLIST, &events.blacklist)] {
            if !globs.is_empty() {
                config.insert(key.into(), json!(globs));
            }
        }
    }

    let mut options = Map::new();
    if returner.module != name {
        options.insert(MODULE.into(), json!(returner.module));
    }
    options.extend(returner.options.clone());
    config.insert(format!("returner.{name}"), options.into());
}

fn in_key(key: &str, problem: impl Into<String>) -> DefinitionError {
    DefinitionError::new(format!("key {key:?}"), problem)
}

/// Removes `key` from `keys` and parses its value. A missing key counts as null.
fn take<E: std::fmt::Display>(
    keys: &mut Map,
    key: &str,
    parse: fn(&Value) -> Result<Vec<String>, E>,
) -> Result<Vec<String>, DefinitionError> {
    parse(&keys.shift_remove(key).unwrap_or_default())
        .map_err(|problem| in_key(key, problem.to_string()))
}

fn parse_globs(value: &Value) -> Result<Vec<String>, String> {
    let globs: Option<Vec<String>> = serde_json::from_value(value.clone())
        .map_err(|_| "it must be a list of tag globs; write one like ['salt/job/*']".to_owned())?;
    let globs = globs.unwrap_or_default();
    globs.iter().try_for_each(|glob| check_tag(glob)).map_err(|error| error.to_string())?;
    Ok(globs)
}

/// Moves the options of all returners from `keys` into `options`, by the returner's name.
fn take_options(
    keys: &mut Map,
    options: &mut BTreeMap<String, Map>,
) -> Result<(), DefinitionError> {
    let mut others = Map::new();
    for (key, value) in std::mem::take(keys) {
        if let Some(path) = key.strip_prefix("returner.") {
            add_options(options, path, value)?;
        } else if key == "returner" {
            for (name, value) in mapping(&key, value)? {
                add_options(options, &name, value)?;
            }
        } else {
            others.insert(key, value);
        }
    }

    // Many of Salt's returners have keys like `mysql.host`. Those count only for a known returner,
    // so that a misspelt key does not define one.
    for (key, value) in others {
        let is_known = |name: &str| options.contains_key(name) || BUILT_IN.contains(&name);
        if key.split_once('.').is_some_and(|(name, _)| is_known(name)) {
            add_options(options, &key, value)?;
        } else {
            keys.insert(key, value);
        }
    }
    Ok(())
}

/// Adds one option if `path` is `NAME.OPTION`, or a mapping of options if `path` is `NAME`.
fn add_options(
    options: &mut BTreeMap<String, Map>,
    path: &str,
    value: Value,
) -> Result<(), DefinitionError> {
    let (name, added) = match path.split_once('.') {
        Some((name, option)) => (name, Map::from_iter([(option.to_owned(), value)])),
        None => (path, mapping(&format!("returner.{path}"), value)?),
    };

    let known = options.entry(name.to_owned()).or_default();
    for (option, value) in added {
        if known.insert(option.clone(), value).is_some() {
            let key = format!("returner.{name}.{option}");
            return Err(in_key(&key, "the option is set twice; remove one of the two"));
        }
    }
    Ok(())
}

fn mapping(key: &str, value: Value) -> Result<Map, DefinitionError> {
    let fields: Option<Map> = serde_json::from_value(value).map_err(|_| {
        in_key(key, "it must be a mapping; write an option like `returner.pgjsonb.host: db`")
    })?;
    Ok(fields.unwrap_or_default())
}

fn check(name: &str, returner: &Returner) -> Result<(), String> {
    check_name(name).map_err(|error| error.to_string())?;
    check_name(&returner.module).map_err(|error| error.to_string())?;
    check_passwords(&returner.options)?;
    for secret in returner.secrets() {
        check_word(WordKind::SecretName, secret).map_err(|error| error.to_string())?;
    }
    check_options(returner)
}

/// Refuses a password that is written out. Definitions are stored and backed up unencrypted.
fn check_passwords(options: &Map) -> Result<(), String> {
    for (option, value) in options {
        if secret_name(value).is_some() {
            continue;
        }
        if is_password_option(option) && (value.is_string() || value.is_number()) {
            return Err(format!(
                "the option {option} must not contain the password itself; store it with `saltern \
                 secret set NAME`, and write `{option}: {{secret: NAME}}`"
            ));
        }
        value.as_object().map_or(Ok(()), check_passwords)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::automation::{parse, to_config};
    use serde_json::json;

    #[test]
    fn salts_keys_become_one_definition_for_each_returner() {
        let config = json!({
            "event_return": "pgjsonb",
            "event_return_blacklist": ["salt/auth"],
            "master_job_cache": "local_cache",
            "ext_job_cache": "archive",
            "returner.pgjsonb.host": "db",
            "pgjsonb.port": 6432,
            "returner.pgjsonb": { "pass": { "secret": "salt-db" } },
            "returner": { "archive": { "module": "postgres" }, "postgres": null },
        });

        let definitions = parse(&config).expect("valid");

        let exported = json!({
            "master_job_cache": ["archive"],
            "returner.archive": { "module": "postgres" },
            "event_return": ["pgjsonb"],
            "event_return_blacklist": ["salt/auth"],
            "returner.pgjsonb": { "host": "db", "pass": { "secret": "salt-db" }, "port": 6432 },
            "returner.postgres": {},
        });
        assert_eq!(to_config(&definitions), exported);
        assert_eq!(parse(&exported), Ok(definitions));
    }

    #[test]
    fn mistakes_are_refused_by_name() {
        let many: Vec<String> = (0..33).map(|number| format!("r{number}")).collect();
        let option = |name: &str, value| json!({ "returner.pgjsonb": { name: value } });
        for (config, expected) in [
            (json!({ "event_return": "a b" }), "invalid returner name \"a b\"; use 1 to 64"),
            (json!({ "event_return": true }), "true does not name a returner; specify a name"),
            (json!({ "event_return": many }), "there are more than 32 returners; remove some"),
            (json!({ "event_return_whitelist": ["a"] }), "but it names no returner; name one"),
            (json!({ "event_return_blacklist": "a" }), "it must be a list of tag globs"),
            (json!({ "event_return_queue": 9 }), "a returner collects events into batches"),
            (json!({ "returner.pgjsonb": "db" }), "it must be a mapping; write an option like"),
            (json!({ "returner.postgres.db": "a", "postgres.db": "b" }), "option is set twice"),
            (json!({ "mysql.host": "db" }), "the key is unknown"),
            (option("pass", json!("hunter2")), "must not contain the password itself"),
            (option("pass", json!({ "secret": "a b" })), "invalid secret name"),
            (option("hots", json!("db")), "the option \"hots\" is unknown; use host, port"),
            (option("port", json!(70_000)), "invalid port 70000; specify a whole number from 1"),
            (option("host", json!([])), "the option host must be text; put its value in quotes"),
            (option("sslmode", json!("allow")), "invalid sslmode \"allow\"; use disable, prefer"),
            (option("sslmode", json!("verify-ca")), "but no authority is trusted; set sslrootcert"),
            (option("sslcert", json!("/a")), "sslcert and sslkey belong together; set both"),
            (option("sslrootcert", json!("a")), "is not an absolute path; specify where the file"),
            (
                json!({ "returner.pgjsonb": { "sslmode": "disable", "sslrootcert": "/a" } }),
                "sslmode is disable, so the TLS files would not be used",
            ),
        ] {
            let message = parse(&config).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }
}
