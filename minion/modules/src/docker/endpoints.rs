//! The argument `networks`: to which networks a container is connected, with which names and
//! addresses.

use super::compare::essence;
use super::daemon::{self, Daemon, SHORT_ID_LEN, id};
use super::settings::{Setting, fields};
use super::values::{PAIRS, TEXT, TEXTS, items};
use saltern_host::{Args, ArgumentError, FunctionError, HostMut, parameters, python};
use serde_json::{Map, Value, json};

const NAMES: &[Setting] = &[
    ("aliases", "Aliases", TEXTS),
    ("links", "Links", TEXTS),
    ("driver_opt", "DriverOpts", PAIRS),
];

const ADDRESSES: &[Setting] = &[
    ("ipv4_address", "IPv4Address", TEXT),
    ("ipv6_address", "IPv6Address", TEXT),
    ("link_local_ips", "LinkLocalIPs", TEXTS),
];

/// The settings of each endpoint, by network; `None` if the state leaves a container's networks
/// alone.
pub(super) struct Endpoints(Option<Map<String, Value>>);

impl Endpoints {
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
            let mut endpoint = fields(&given, NAMES)?;
            endpoint["IPAMConfig"] = fields(&given, ADDRESSES)?;
            endpoints.insert(daemon::name(&network)?, tidy(&endpoint));
        }

        Ok(Self(Some(endpoints)))
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(Map::keys)
    }

    /// The `old` and the `new` endpoint in each network where they differ; `null` for none.
    pub(super) fn differences(&self, container: &Value) -> Map<String, Value> {
        let Some(wanted) = &self.0 else { return Map::new() };
        let connected =
            container["NetworkSettings"]["Networks"].as_object().into_iter().flat_map(Map::keys);

        let change = |network: &String| {
            let old = endpoint(container, network);
            let new = wanted.get(network);
            let plain = |endpoint: &Value| without_own_names(container, endpoint);
            (old.as_ref().map(plain) != new.map(plain))
                .then(|| (network.clone(), json!({"old": old, "new": new})))
        };
        connected.chain(wanted.keys()).filter_map(change).collect()
    }

    pub(super) fn apply(
        &self,
        host: &HostMut,
        daemon: &Daemon,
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

/// What a container has asked for in a network.
pub(super) fn endpoint(container: &Value, network: &str) -> Option<Value> {
    let found = container["NetworkSettings"]["Networks"].get(network)?;
    Some(tidy(
        &["Aliases", "Links", "DriverOpts", "IPAMConfig"]
            .into_iter()
            .map(|field| (field, found[field].clone()))
            .collect(),
    ))
}

pub(super) fn connect(
    host: &HostMut,
    daemon: &Daemon,
    network: &str,
    container: &Value,
    endpoint: &Value,
) -> Result<(), FunctionError> {
    let body = json!({"Container": id(container), "EndpointConfig": endpoint});
    daemon.post(host, &format!("/networks/{network}/connect"), &body).map(drop)
}

pub(super) fn disconnect(
    host: &HostMut,
    daemon: &Daemon,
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

/// The daemon adds a container's id and host name to its aliases.
fn without_own_names(container: &Value, endpoint: &Value) -> Value {
    let own = [json!(id(container).get(..SHORT_ID_LEN)), container["Config"]["Hostname"].clone()];
    let mut plain = endpoint.clone();
    plain["Aliases"] =
        items(&endpoint["Aliases"]).into_iter().filter(|alias| !own.contains(alias)).collect();
    tidy(&plain)
}

fn tidy(endpoint: &Value) -> Value {
    Some(essence(endpoint)).filter(Value::is_object).unwrap_or(json!({}))
}
