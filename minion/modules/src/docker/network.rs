//! The `docker_network.*` states.
//!
//! Docker cannot change a network's settings, so the network is removed and created again. If the
//! daemon rejects the new settings, the old network is restored.
//!
//! If a run is killed during such a replacement, the list of connected containers is lost. The next
//! run reconnects only the containers that a state names.

use super::compare::{includes, normalize_json};
use super::daemon::{self, DockerDaemon, id};
use super::endpoints::{connect, disconnect, endpoint};
use super::settings::{Setting, api_fields, resolve_aliases};
use super::values::{FLAG, LABELS, PAIRS, RECORD, TEXT, items};
use saltern_host::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, parameters,
};
use serde_json::{Value, json};

/// The settings of a Docker network, as (state argument, API field, parser).
const SETTINGS: &[Setting] = &[
    ("attachable", "Attachable", FLAG),
    ("driver", "Driver", TEXT),
    ("enable_ipv6", "EnableIPv6", FLAG),
    ("ingress", "Ingress", FLAG),
    ("internal", "Internal", FLAG),
    ("ipam", "IPAM", RECORD),
    ("labels", "Labels", LABELS),
    ("options", "Options", PAIRS),
    ("scope", "Scope", TEXT),
];

/// The network fields to which the daemon adds values of its own. Only the values that the state
/// specifies for them are compared.
const FILLED_BY_DAEMON: [&str; 3] = ["IPAM", "Options", "Scope"];

/// The settings of one IP address pool of a Docker network, as (state argument, API field, parser).
const POOL: &[Setting] = &[
    ("subnet", "Subnet", TEXT),
    ("iprange", "IPRange", TEXT),
    ("gateway", "Gateway", TEXT),
    ("aux_addresses", "AuxiliaryAddresses", PAIRS),
];

/// Alternative argument names, each with the canonical name that it is an alias of.
const ALIASES: &[(&str, &str)] = &[
    ("aux_address", "aux_addresses"),
    ("driver_opt", "options"),
    ("driver_opts", "options"),
    ("ip_range", "iprange"),
    ("ipv6", "enable_ipv6"),
];

/// A network name and the daemon that manages the network. The network need not exist.
struct Network {
    daemon: DockerDaemon,
    name: String,
}

/// Checks the `docker_network.present` state. The change creates or replaces the network if its
/// settings differ, and connects the containers that the state lists.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let network = Network::read(host, args)?;
    let body = settings(args)?;
    let old = network.daemon.network(host, &network.name)?;

    let mut changes = old.as_ref().map_or(json!({"created": true}), |old| differences(old, &body));
    let needs_creation = changes != json!({});

    // Find the listed containers that have to be connected.
    let mut to_connect = Vec::new();
    for name in args.items("containers")? {
        // As in Salt, a container that does not exist is skipped, because its own state usually
        // runs later.
        let Some(container) = network.daemon.container(host, &daemon::validate_name(&name)?)?
        else {
            continue;
        };
        if needs_creation || endpoint(&container, &network.name).is_none() {
            changes["connected"][name] = json!(true);
            to_connect.push(container);
        }
    }

    let subject = format!("Network '{}'", network.name);
    if changes == json!({}) {
        return CheckOutcome::in_sync(format!(
            "{subject} already exists, and is configured as specified"
        ));
    }

    let reconnects = args.get("containers").is_none() && args.flag("reconnect", true)?;
    CheckOutcome::known_change(
        &subject,
        if old.is_some() { "updated" } else { "created" },
        changes,
        move |host| match old {
            None => network.create(host, &body).and_then(|()| network.connect(host, &to_connect)),
            Some(_) if !needs_creation => network.connect(host, &to_connect),
            Some(old) => {
                // Replace the network. If that fails, restore the old one with its containers.
                let previously_connected = network.remove(host, &old)?;
                if let Err(error) = network.create(host, &body) {
                    network.create(host, &old)?;
                    return network.connect(host, &previously_connected).and(Err(error));
                }
                network.connect(host, if reconnects { &previously_connected } else { &to_connect })
            }
        },
    )
}

/// Checks the `docker_network.absent` state.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let network = Network::read(host, args)?;
    let subject = format!("Network '{}'", network.name);
    let Some(old) = network.daemon.network(host, &network.name)? else {
        return CheckOutcome::in_sync(format!("{subject} already absent"));
    };

    CheckOutcome::known_change(&subject, "removed", json!({"removed": true}), move |host| {
        network.remove(host, &old).map(drop)
    })
}

/// Translates the arguments of `docker_network.present` into the network settings of Docker's API.
fn settings(args: &Args) -> Result<Value, ArgumentError> {
    let args = &resolve_aliases(args, ALIASES)?
        .with_default("driver", "bridge")
        .with_default("ipam_driver", "default");
    args.at_most_one(&["ipam", "ipam_pools", "subnet"])?;

    // Address pools come from the top-level arguments or from the list in `ipam_pools`.
    let mut pools = Vec::from_iter(Some(api_fields(args, POOL)?).filter(|pool| *pool != json!({})));
    for pool in args.list("ipam_pools") {
        let parameters = parameters!(
            "subnet, iprange=None, ip_range=None, gateway=None, aux_addresses=None, \
             aux_address=None"
        );
        let pool = Args::bind(
            parameters,
            &[],
            &Args::default()
                .with("an item of ipam_pools", pool.clone())
                .mapping("an item of ipam_pools")?,
        )?;
        pools.push(api_fields(&resolve_aliases(&pool, ALIASES)?, POOL)?);
    }

    let mut ipam =
        api_fields(args, &[("ipam_driver", "Driver", TEXT), ("ipam_opts", "Options", PAIRS)])?;
    ipam["Config"] = pools.into();
    api_fields(&args.clone().with_default("ipam", ipam), SETTINGS)
}

/// Compares an inspected network with the desired settings in `body`. Returns
/// `{"old": …, "new": …}` for each field that differs.
fn differences(actual: &Value, body: &Value) -> Value {
    let differs = |field: &&str| {
        let [old, new] = [actual, body].map(|network| normalize_json(&network[field]));
        if FILLED_BY_DAEMON.contains(field) { !includes(&old, &new) } else { old != new }
    };
    let changed = SETTINGS.iter().map(|setting| setting.1).filter(differs);
    changed.map(|field| (field, json!({"old": actual[field], "new": body[field]}))).collect()
}

impl Network {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Ok(Self {
            daemon: DockerDaemon::new(host, args)?,
            name: daemon::validate_name(&args.required_text("name")?)?,
        })
    }

    fn create(&self, host: &HostMut, settings: &Value) -> Result<(), FunctionError> {
        let mut body = json!({"Name": self.name, "CheckDuplicate": true});
        for (_, field, _) in SETTINGS {
            body[field] = settings[field].clone();
        }
        self.daemon.post(host, "/networks/create", &body).map(drop)
    }

    /// Connects `containers` to this network with the aliases and addresses that they had in it
    /// before.
    ///
    /// If a container cannot be connected, it is tried again without its fixed addresses, which may
    /// not fit the new subnet. All containers are attempted, and the first error is returned.
    fn connect(&self, host: &HostMut, containers: &[Value]) -> Result<(), FunctionError> {
        let mut outcome = Ok(());
        for container in containers {
            let mut endpoint = endpoint(container, &self.name).unwrap_or(json!({}));
            if connect(host, &self.daemon, &self.name, container, &endpoint).is_err() {
                endpoint["IPAMConfig"].take();
                outcome =
                    outcome.and(connect(host, &self.daemon, &self.name, container, &endpoint));
            }
        }
        outcome
    }

    /// Disconnects all containers from the network `inspected`, deletes it, and returns those
    /// containers.
    ///
    /// Stopped containers are disconnected too, because they could not start with a network that no
    /// longer exists.
    ///
    /// Fails for Docker's built-in networks. Also fails if the daemon refuses a step, and then
    /// connects the containers again.
    fn remove(&self, host: &HostMut, inspected: &Value) -> Result<Vec<Value>, FunctionError> {
        if matches!(self.name.as_str(), "bridge" | "host" | "none") {
            return Err(FunctionError::Failed(format!(
                "Cannot replace or remove the network '{}', because it is built into Docker; use \
                 another name, or configure the default bridge in daemon.json",
                self.name
            )));
        }

        let mut members = Vec::new();
        for listed in
            items(&self.daemon.get(host, "/containers/json?all=true")?.unwrap_or_default())
        {
            if endpoint(&listed, &self.name).is_some() {
                members.extend(self.daemon.container(host, id(&listed))?);
            }
        }

        let mut disconnected = Vec::new();
        for member in members {
            if let Err(error) = disconnect(host, &self.daemon, &self.name, &member) {
                return Err(self.reconnect_after(host, error, &disconnected));
            }
            disconnected.push(member);
        }

        match self.daemon.delete(host, &format!("/networks/{}", id(inspected))) {
            Ok(()) => Ok(disconnected),
            Err(error) => Err(self.reconnect_after(host, error, &disconnected)),
        }
    }

    /// Connects the `disconnected` containers again after `error` has stopped the removal of this
    /// network. Returns the error to report, which also says if that has failed.
    fn reconnect_after(
        &self,
        host: &HostMut,
        error: FunctionError,
        disconnected: &[Value],
    ) -> FunctionError {
        let Err(cause) = self.connect(host, disconnected) else { return error };
        FunctionError::Failed(format!(
            "{error}. Some containers of the network '{}' could not be connected again: {cause}; \
             connect them with `docker network connect`",
            self.name
        ))
    }
}
