//! The `networks` argument of `docker_container.running`. It lists the networks that a container is
//! connected to. Docker calls each connection, with its aliases and addresses, an endpoint.

use super::compare::normalize_json;
use super::daemon::{self, DockerDaemon, SHORT_ID_LEN, id};
use super::settings::{Setting, api_fields};
use super::values::{PAIRS, TEXT, TEXTS, items};
use saltern_host::{Args, ArgumentError, FunctionError, HostMut, parameters, python};
use serde_json::{Map, Value, json};

/// The settings of a container's connection to a network (a Docker endpoint), other than addresses.
const ENDPOINT_SETTINGS: &[Setting] = &[
    ("aliases", "Aliases", TEXTS),
    ("links", "Links", TEXTS),
    ("driver_opt", "DriverOpts", PAIRS),
];

/// The address settings of a container's connection to a network. Docker's API has them in
/// `IPAMConfig`.
const ADDRESSES: &[Setting] = &[
    ("ipv4_address", "IPv4Address", TEXT),
    ("ipv6_address", "IPv6Address", TEXT),
    ("link_local_ips", "LinkLocalIPs", TEXTS),
];

/// The desired endpoint settings of a container, by network name. Holds `None` if the state does
/// not manage the container's networks.
pub(super) struct Endpoints(Option<Map<String, Value>>);

impl Endpoints {
    /// Parses the `networks` argument. Each item is a network name, or a map from network names to
    /// their settings.
    ///
    /// Fails if a name or a setting is malformed.
    pub(super) fn read(args: &Args) -> Result<Self, ArgumentError> {
        let Some(networks) = args.get("networks") else { return Ok(Self(None)) };
        let parameters = parameters!(
            "aliases=None, links=None, driver_opt=None, ipv4_address=None, ipv6_address=None, \
             link_local_ips=None"
        );
        let named = |item: &Value| {
            item.as_object()
                .cloned()
                .unwrap_or_else(|| Map::from_iter([(python::text(item), Value::Null)]))
        };

        let mut endpoints = Map::new();
        for (network, given) in items(networks).iter().flat_map(named) {
            let given = Args::bind(
                parameters,
                &[],
                &Args::default().with(&network, given).mapping(&network)?,
            )?;
            let mut endpoint = api_fields(&given, ENDPOINT_SETTINGS)?;
            endpoint["IPAMConfig"] = api_fields(&given, ADDRESSES)?;
            endpoints.insert(daemon::validate_name(&network)?, normalize_endpoint(&endpoint));
        }

        Ok(Self(Some(endpoints)))
    }

    /// Returns the names of the desired networks.
    pub(super) fn networks(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(Map::keys)
    }

    /// Compares the desired network connections with those of `container`, as `docker inspect`
    /// shows it.
    ///
    /// Returns `{"old": …, "new": …}` for each network where they differ. `null` means not
    /// connected.
    pub(super) fn differences(&self, container: &Value) -> Map<String, Value> {
        let Some(desired) = &self.0 else { return Map::new() };
        let connected =
            container["NetworkSettings"]["Networks"].as_object().into_iter().flat_map(Map::keys);

        let change = |network: &String| {
            let old = endpoint(container, network);
            let new = desired.get(network);
            let comparable = |endpoint: &Value| without_automatic_aliases(container, endpoint);
            (old.as_ref().map(comparable) != new.map(comparable))
                .then(|| (network.clone(), json!({"old": old, "new": new})))
        };
        connected.chain(desired.keys()).filter_map(change).collect()
    }

    /// Disconnects and connects `container` so that it has exactly the desired networks and
    /// settings.
    ///
    /// Fails if a request to the daemon fails.
    pub(super) fn apply(
        &self,
        host: &HostMut,
        daemon: &DockerDaemon,
        container: &Value,
    ) -> Result<(), FunctionError> {
        for (network, change) in self.differences(container) {
            if !change["old"].is_null() {
                disconnect(host, daemon, &network, container)?;
            }
            if !change["new"].is_null() {
                connect(host, daemon, &network, container, &change["new"])?;
            }
        }
        Ok(())
    }
}

/// Returns the settings that `container` was connected to `network` with, or `None` if it is not
/// connected.
pub(super) fn endpoint(container: &Value, network: &str) -> Option<Value> {
    let settings = container["NetworkSettings"]["Networks"].get(network)?;
    Some(normalize_endpoint(
        &["Aliases", "Links", "DriverOpts", "IPAMConfig"]
            .into_iter()
            .map(|field| (field, settings[field].clone()))
            .collect(),
    ))
}

/// Connects `container` to `network` with the settings in `endpoint`.
///
/// Fails if the request to the daemon fails.
pub(super) fn connect(
    host: &HostMut,
    daemon: &DockerDaemon,
    network: &str,
    container: &Value,
    endpoint: &Value,
) -> Result<(), FunctionError> {
    let body = json!({"Container": id(container), "EndpointConfig": endpoint});
    daemon.post(host, &format!("/networks/{network}/connect"), &body).map(drop)
}

/// Disconnects `container` from `network`, by force if necessary.
///
/// Fails if the request to the daemon fails.
pub(super) fn disconnect(
    host: &HostMut,
    daemon: &DockerDaemon,
    network: &str,
    container: &Value,
) -> Result<(), FunctionError> {
    daemon
        .post(
            host,
            &format!("/networks/{network}/disconnect"),
            &json!({"Container": id(container), "Force": true}),
        )
        .map(drop)
}

/// Returns `endpoint` without the aliases that the daemon adds by itself: the container's short id
/// and its host name.
fn without_automatic_aliases(container: &Value, endpoint: &Value) -> Value {
    let automatic =
        [json!(id(container).get(..SHORT_ID_LEN)), container["Config"]["Hostname"].clone()];
    let mut stripped = endpoint.clone();
    stripped["Aliases"] = items(&endpoint["Aliases"])
        .into_iter()
        .filter(|alias| !automatic.contains(alias))
        .collect();
    normalize_endpoint(&stripped)
}

/// Normalizes endpoint settings for comparison. An endpoint without settings becomes `{}`, because
/// `null` means not connected.
fn normalize_endpoint(endpoint: &Value) -> Value {
    Some(normalize_json(endpoint)).filter(Value::is_object).unwrap_or(json!({}))
}
