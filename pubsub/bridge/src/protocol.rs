//! The requests that the bridge sends to the Python process.

use saltern_sls::SlsSource;
use saltern_sls::data::{self, ValueKind, is_binary, pairs, to_json};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The keyword with which a [`Request::Call`] fails only by an exception, and not because the
/// function's last command has failed. The function does not get it.
pub const IGNORE_RETCODE_KEYWORD: &str = "__ignore_retcode__";

/// A request to the Python process. The standalone provider has only the custom modules of each
/// kind, and does not answer `Template` and `CoreGrains`.
#[derive(Debug, Serialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Request<'a> {
    /// Runs an execution function. The response is `{value, retcode}`.
    Call(&'a Invocation),
    /// Checks whether Salt has a function on this host. The response is null if it does, and
    /// otherwise the reason why the function is unavailable.
    Lacks {
        /// The function's name, as `module.function`.
        function: &'a str,
        /// Whether `function` is a state function rather than an execution function.
        state: bool,
    },
    /// Updates the information that state modules have about the current state run.
    Progress {
        /// Additional state results for `__running__`, by tag.
        running: Map,
        /// The value of `__lowstate__`. A non-empty list starts a new run, and an empty list
        /// continues the current run.
        lowstate: Vec<Value>,
    },
    /// Runs one state function. The response is `{returned, inputs}`, where `inputs` has a digest
    /// of each file and rendered template that the function used.
    State {
        /// The state's low chunk.
        low: Map,
        /// Whether this is a dry run, in which the function must not change anything.
        test: bool,
        /// The watched chunks that changed. If set, the module's `mod_watch` is called instead of
        /// the state function.
        watch: Option<Vec<Value>>,
        /// The keys of `low` that any state may have, such as `require`.
        engine_keys: Vec<String>,
    },
    /// Renders one SLS file with Salt's renderers. The response is the file's data.
    Render {
        /// The Salt environment that contains the file.
        environment: &'a str,
        /// The dotted name of the SLS.
        sls: &'a str,
        /// The file's path in the tree.
        path: &'a str,
        /// The file's text, whose first line names the renderers.
        source: &'a str,
        /// Additional template variables, or null.
        names: Value,
    },
    /// Renders the Jinja template of a file, as `file.managed` does. The response is its text.
    Template {
        /// The Salt environment that contains the template.
        environment: &'a str,
        /// The template's path in the tree.
        path: &'a str,
        /// The variables that the state passes to the template.
        names: Value,
    },
    /// Collects the custom grains that the modules in the tree's `_grains` directory define.
    Grains,
    /// Collects the grains that Salt itself finds on this host, without any custom ones.
    CoreGrains,
    /// Runs an external pillar module. The response is the data that it adds to the minion's
    /// pillar.
    ExtPillar {
        /// The name of the external pillar module.
        name: &'a str,
        /// The module's arguments from the configuration.
        arguments: &'a Value,
    },
    /// Runs a `master_tops` module. The response lists the SLS names that it assigns to the minion,
    /// by environment.
    Top {
        /// The name of the `master_tops` module.
        name: &'a str,
        /// The module's arguments from the configuration.
        arguments: &'a Value,
    },
    /// Runs a runner: one of Salt's, or one from the tree's `_runners`. The response is its return
    /// value.
    Runner {
        /// The runner's name, as `module.function`.
        function: &'a str,
        /// The positional arguments.
        arguments: &'a [Value],
        /// The keyword arguments.
        keywords: &'a Map,
        /// The other runners whose calls go to the master, as `saltutil.runner`. An entry that ends
        /// with a dot covers a whole module.
        of_master: Vec<&'a str>,
    },
    /// Calls a function of a beacon's module: one of Salt's, or one from the tree's `_beacons`.
    Beacon {
        /// The function to call.
        action: BeaconAction,
        /// The beacon's name in the minion's configuration.
        name: &'a str,
        /// The name of the beacon's module.
        module: &'a str,
        /// The module's configuration, as a list of mappings.
        options: &'a [Value],
    },
    /// Lists the names of the beacon modules that Salt can load on this host.
    ListBeacons,
    /// Calls functions of a returner module, until one fails. The response is `{done, error,
    /// is_refused}`: the number of calls that have succeeded, the error of the next one or null,
    /// and whether that error lies in the call's data.
    Returner {
        /// The name of the returner module.
        module: &'a str,
        /// The calls as JSON text: a list with the function's name and the arguments of each.
        calls: &'a str,
        /// The number of seconds after which no further call begins, if there is such a limit.
        seconds: Option<u64>,
    },
    /// Changes the environment of the Python process, which its programs inherit.
    Environ {
        /// The new values by name. `None` removes a variable.
        variables: BTreeMap<String, Option<String>>,
    },
    /// Reloads Salt's modules, so that they pick up software that was installed in the meantime.
    Reload,
    /// Finds out what a Python file uses, without running it. The response is a list of [`Need`].
    /// Only the standalone provider answers this request.
    Survey {
        /// The file's text.
        source: &'a str,
    },
}

/// Something that a Python file uses, and that neither Python nor the small package `salt` has.
#[derive(Debug, Clone, Deserialize)]
pub struct Need {
    /// The way in which the file uses `name`.
    pub kind: NeedKind,
    /// The dotted name, such as `salt.utils.cloud` or `cmd.run`.
    pub name: String,
    /// The first line that uses the name, counted from 1.
    pub line: usize,
}

/// The kinds of [`Need`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NeedKind {
    /// A module or a function of Salt's Python package.
    Salt,
    /// Any other imported module. It is a third-party library, or another file of the tree.
    Library,
    /// An entry of `__salt__`.
    Function,
    /// An entry of `__states__`.
    State,
    /// An entry of `__utils__`.
    Util,
}

/// The things that [`Request::Beacon`] can do with a beacon.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BeaconAction {
    /// Checks the configuration. The request fails if it is invalid.
    Validate,
    /// Checks the configuration and then the host. The response is a list of events' data.
    Check,
    /// Lets the module release its resources, if it has the function `close`.
    Close,
}

impl<'a> From<&SlsSource<'a>> for Request<'a> {
    fn from(
        &SlsSource { environment, sls, path, source, variables: names }: &SlsSource<'a>,
    ) -> Self {
        Self::Render { environment, sls, path, source, names: to_lossless_json(names) }
    }
}

/// Converts template data to JSON. Unlike [`to_json`], this preserves bytes and non-string map
/// keys.
///
/// Bytes become `{"__bytes__": HEX}`. A map with a non-string key, or with a key named `__bytes__`
/// or `__pairs__`, becomes `{"__pairs__": [[KEY, VALUE], …]}`. The Python side converts both back.
pub fn to_lossless_json(value: &data::Value) -> Value {
    if is_binary(value) {
        return json!({"__bytes__": hex::encode(value.as_bytes().unwrap_or_default())});
    }
    if value.kind() == ValueKind::Seq {
        return value
            .try_iter()
            .into_iter()
            .flatten()
            .map(|item| to_lossless_json(&item))
            .collect();
    }
    if value.kind() != ValueKind::Map {
        return to_json(value);
    }

    let pairs = pairs(value);
    let has_plain_keys = pairs
        .iter()
        .all(|(key, _)| key.as_str().is_some_and(|key| !matches!(key, "__bytes__" | "__pairs__")));
    if has_plain_keys {
        return pairs
            .iter()
            .map(|(key, value)| (data::python_str(key), to_lossless_json(value)))
            .collect();
    }

    let entries: Value = pairs
        .iter()
        .map(|(key, value)| json!([to_lossless_json(key), to_lossless_json(value)]))
        .collect();
    json!({"__pairs__": entries})
}
