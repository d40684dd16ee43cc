//! The parts that the drivers of HTTP APIs share: requests, waiting, and the labels of an instance.
//!
//! **Invariant.** Only requests that change nothing are repeated here.

use crate::driver::{DriverError, NewMachine};
use crate::settings::{ConfigError, Settings};
use parking_lot::Mutex;
use saltern_modules::http::{self, Response};
use saltern_modules::{FunctionError, Host, python};
use saltern_system::curl;
use saltern_wire::cloud::{Instance, Tag};
use saltern_wire::{ClusterId, Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// The label that holds an instance's [`Tag`]. Our other labels begin with the same word.
pub(super) const TAG_LABEL: &str = "saltern";
const NAME_LABEL: &str = "saltern-name";
const PROFILE_LABEL: &str = "saltern-profile";
const ISLAND_LABEL: &str = "saltern-island";

/// The maximum number of pages of one listing, in case a provider never sends the last one.
const PAGES_MAX: usize = 1000;

/// The time limit of one request, which is the default of AWS's own client.
const REQUEST_SECONDS_MAX: u32 = 60;

/// The pauses before the repetitions of a request.
const RETRY_PAUSES_MS: [u64; 3] = [250, 750, 2000];

/// The sum of the pauses after which a driver stops waiting for an instance to change its state.
/// The masters then repeat the order.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The first and the longest pause while a driver waits for an instance.
const WAIT_PAUSE_MIN: Duration = Duration::from_millis(250);
const WAIT_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The way in which the certificate of a server is checked.
#[derive(Clone, Default)]
pub(super) struct Trust {
    /// A file of certificates to trust in place of the system's.
    pub ca_file: Option<String>,
    /// Whether any certificate is accepted.
    pub is_insecure: bool,
}

/// An HTTP request. It follows no redirects, which could take its credentials to another host.
pub(super) struct Request {
    options: Vec<(&'static str, String)>,
}

impl Request {
    /// Creates a request without a body.
    pub fn new(method: &str, url: &str) -> Self {
        Self { options: Vec::new() }
            .option("request", method)
            .option("url", url)
            .option("max-time", REQUEST_SECONDS_MAX.to_string())
    }

    /// Adds an option of `curl`, which gets it on standard input.
    pub fn option(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.options.push((name, value.into()));
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.options.push(curl::header(name, value));
        self
    }

    /// Sets a JSON body.
    pub fn json(self, body: &Value) -> Self {
        self.header("Content-Type", "application/json").option("data-raw", body.to_string())
    }

    /// Sends the request once, and returns the response whatever its status is.
    ///
    /// Fails if there is no response. The error is `Unknown` if the request may have arrived.
    pub fn send(&self, host: &Host, trust: &Trust) -> Result<Response, DriverError> {
        let mut options = self.options.clone();
        options.extend(trust.is_insecure.then(|| ("insecure", String::new())));
        let config = curl::config(&options).map_err(FunctionError::from)?;

        // A local failure, such as a killed job, can happen after the request was sent.
        let sent = http::send(host, trust.ca_file.as_deref(), |_| Ok(config))
            .map_err(|error| DriverError::Unknown(error.to_string()))?;

        sent.map_err(|output| {
            let cause = output.stderr.lines().next().unwrap_or_default();
            let message = format!("the provider has not answered: {cause}");
            match output.retcode {
                // curl(1): a wrong protocol, option or URL, or an untrusted certificate.
                1..=4 | 60 | 77 => DriverError::Refused(message),
                // The name lookup, the connection or the TLS handshake has failed.
                6 | 7 | 35 => DriverError::Unavailable(message),
                _ => DriverError::Unknown(message),
            }
        })
    }
}

/// Answers that the threads of one job share, such as credentials and the ids of images.
pub(super) struct Cache<K, V>(Mutex<BTreeMap<K, V>>);

impl<K: Ord, V: Clone> Cache<K, V> {
    /// Creates an empty cache.
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns the value of `key`, and calls `fetch` if there is none yet. Other threads wait
    /// meanwhile, so that the provider is asked once.
    pub fn get(
        &self,
        key: K,
        fetch: impl FnOnce() -> Result<V, DriverError>,
    ) -> Result<V, DriverError> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key) {
            return Ok(value.clone());
        }
        Ok(values.entry(key).or_insert(fetch()?).clone())
    }
}

/// Returns the error for a response that reports a failure or cannot be understood. `explanation`
/// is the provider's own, and `secrets` are removed from it.
pub(super) fn failure(
    response: &Response,
    explanation: Option<&str>,
    secrets: &[&str],
) -> DriverError {
    let status = response.status;
    let mut message =
        explanation.unwrap_or("the provider's answer cannot be understood").to_owned();
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        message = message.replace(secret, "<redacted>");
    }
    let words: Vec<&str> = message.split_whitespace().collect();
    let message = format!("{} (HTTP {status})", words.join(" "));

    match status {
        408 | 429 => DriverError::Unavailable(message),
        300..500 => DriverError::Refused(message),
        // Even 503 proves nothing, because a gateway may send it after forwarding the request.
        _ => DriverError::Unknown(message),
    }
}

/// Calls `request`, and repeats it a few times after a temporary failure. A call that fails must
/// have changed nothing, so the error is never `Unknown`.
pub(super) fn retry<T>(
    host: &Host,
    mut request: impl FnMut() -> Result<T, DriverError>,
) -> Result<T, DriverError> {
    let mut pauses = RETRY_PAUSES_MS.into_iter();
    loop {
        let message = match request() {
            Err(DriverError::Unavailable(message) | DriverError::Unknown(message)) => message,
            result => return result,
        };
        if pauses.next().is_none_or(|pause| host.sleep(Duration::from_millis(pause)).is_err()) {
            return Err(DriverError::Unavailable(message));
        }
    }
}

/// Returns the items of all pages of a listing. `page` takes the marker of a page, or `None` for
/// the first one, and returns its items and the marker of the next page.
pub(super) fn all_pages(
    mut page: impl FnMut(Option<String>) -> Result<(Vec<Value>, Option<String>), DriverError>,
) -> Result<Vec<Value>, DriverError> {
    let mut all = Vec::new();
    let mut marker = None;
    for _ in 0..PAGES_MAX {
        let (items, next) = page(marker)?;
        all.extend(items);
        if next.is_none() {
            return Ok(all);
        }
        marker = next;
    }
    Err(DriverError::Refused(format!("the provider's listing has more than {PAGES_MAX} pages")))
}

/// Calls `check` until it returns a value, which means that the instance `id` is in the state
/// `goal`. The provider has accepted a change by now, so every error is `Unknown`.
pub(super) fn wait_until<T>(
    host: &Host,
    id: &str,
    goal: &str,
    mut check: impl FnMut() -> Result<Option<T>, DriverError>,
) -> Result<T, DriverError> {
    let mut waited = Duration::ZERO;
    loop {
        let checked = check().map_err(|error| {
            DriverError::Unknown(format!("cannot tell whether {id} is {goal}: {error}"))
        })?;
        if let Some(value) = checked {
            return Ok(value);
        }

        let pause = waited.clamp(WAIT_PAUSE_MIN, WAIT_PAUSE_MAX);
        if waited >= WAIT_MAX || host.sleep(pause).is_err() {
            return Err(DriverError::Unknown(format!("{id} is not {goal} yet")));
        }
        waited += pause;
    }
}

/// Returns the labels that a profile sets in `key`, with their values as text.
///
/// Fails if a label is one of ours, or if its value is a list or a map.
pub(super) fn own_labels(settings: &Settings, key: &str) -> Result<Map, ConfigError> {
    let mut labels: Map = settings.get(key)?.unwrap_or_default();
    for (name, value) in &mut labels {
        let ours = [TAG_LABEL, NAME_LABEL, PROFILE_LABEL, ISLAND_LABEL];
        if ours.iter().any(|label| label.eq_ignore_ascii_case(name.trim())) {
            return Err(settings.error(key, format!("Saltern sets {name} itself; remove it")));
        }
        if value.is_array() || value.is_object() || value.is_null() {
            return Err(settings.error(key, format!("the value of {name} must be a string")));
        }
        *value = python::text(value).into();
    }
    Ok(labels)
}

/// Returns the labels of a new instance: the profile's `own`, and those that identify `machine`.
pub(super) fn labels(machine: &NewMachine, own: &Map) -> Map {
    let mut labels = own.clone();
    labels.insert(TAG_LABEL.into(), machine.tag.to_string().into());
    labels.insert(NAME_LABEL.into(), machine.name.to_string().into());
    labels.insert(PROFILE_LABEL.into(), machine.profile.clone().into());
    if let Some(island) = &machine.island {
        labels.insert(ISLAND_LABEL.into(), island.clone().into());
    }
    labels
}

/// Returns the instance `id` as far as its labels describe it, or `None` if it has no tag of
/// `cluster`.
pub(super) fn labelled(id: &str, labels: &Value, cluster: ClusterId) -> Option<Instance> {
    let tag = Tag::parse(text(&labels[TAG_LABEL])).filter(|tag| tag.cluster == cluster)?;

    // An instance must stay in the listing even if someone has removed the label with its name.
    let name = text(&labels[NAME_LABEL]).parse().or_else(|_| id.parse()).ok()?;
    Some(Instance {
        id: id.into(),
        machine: tag.machine,
        name,
        profile: text(&labels[PROFILE_LABEL]).into(),
        island: labels[ISLAND_LABEL].as_str().map(Into::into),
        state: String::new(),
        image: None,
        size: None,
        private_ips: Vec::new(),
        public_ips: Vec::new(),
    })
}

/// Returns the only one of `ids`, which are the objects of a `kind` that are called `name`.
pub(super) fn only_id<'a>(
    kind: &str,
    name: &str,
    ids: impl Iterator<Item = &'a str>,
) -> Result<String, DriverError> {
    let problem = match ids.collect::<Vec<_>>().as_slice() {
        [id] => return Ok((*id).into()),
        [] => format!("the provider has no {kind} {name:?}; check the profile"),
        ids => format!("more than one {kind} is called {name:?}; use an id: {}", ids.join(", ")),
    };
    Err(DriverError::Refused(problem))
}

/// Returns the maps in the list of `key`.
///
/// Fails if a map has a field that is not `known`. Only the part before a dot is compared.
pub(super) fn entries(
    settings: &Settings,
    key: &str,
    known: &[&str],
) -> Result<Vec<Map>, ConfigError> {
    let entries: Vec<Map> = settings.get(key)?.unwrap_or_default();
    for field in entries.iter().flat_map(Map::keys) {
        if !known.contains(&field.split('.').next().unwrap_or_default()) {
            return Err(settings.error(key, unsupported(field, known)));
        }
    }
    Ok(entries)
}

/// Returns the message for a `name` that is not one of the `known` ones.
pub(super) fn unsupported(name: &str, known: &[&str]) -> String {
    format!("{name} is not supported; use one of {}", known.join(", "))
}

/// Returns the string in `value`, or an empty one if it has another type.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of `value`, or none if it is not a list.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
