//! `docker_network.*`. A network cannot be changed, only replaced; if the daemon refuses the new
//! one, the old one is made again.
//!
//! **Caveat.** After a run that was killed in the middle of that, only containers that a state
//! names are connected again.

use super::compare::{essence, includes};
use super::daemon::{self, Daemon, id};
use super::endpoints::{connect, disconnect, endpoint};
use super::settings::{Setting, fields, without_aliases};
use super::values::{FLAG, LABELS, PAIRS, RECORD, TEXT, items};
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, parameters};
use serde_json::{Value, json};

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

/// Fields to which the daemon adds. Only what a state says of them is compared.
const FILLED_BY_DAEMON: [&str; 3] = ["IPAM", "Options", "Scope"];

const POOL: &[Setting] = &[
    ("subnet", "Subnet", TEXT),
    ("iprange", "IPRange", TEXT),
    ("gateway", "Gateway", TEXT),
    ("aux_addresses", "AuxiliaryAddresses", PAIRS),
];

const ALIASES: &[(&str, &str)] = &[
    ("aux_address", "aux_addresses"),
    ("driver_opt", "options"),
    ("driver_opts", "options"),
    ("ip_range", "iprange"),
    ("ipv6", "enable_ipv6"),
];

struct Network {
    daemon: Daemon,
    name: String,
}

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let network = Network::read(host, args)?;
    let body = settings(args)?;
    let old = network.daemon.network(host, &network.name)?;

    let mut changes = old.as_ref().map_or(json!({"created": true}), |old| differences(old, &body));
    let creates = changes != json!({});
    let mut joining = Vec::new();
    for name in args.items("containers")? {
        // As in Salt, a container that is not there is passed over: its own state usually comes
        // later.
        let Some(found) = network.daemon.container(host, &daemon::name(&name)?)? else { continue };
        if creates || endpoint(&found, &network.name).is_none() {
            changes["connected"][name] = json!(true);
            joining.push(found);
        }
    }

    let subject = format!("Network '{}'", network.name);
    if changes == json!({}) {
        return Found::as_wanted(format!(
            "{subject} already exists, and is configured as specified"
        ));
    }

    let reconnects = args.get("containers").is_none() && args.flag("reconnect", true)?;
    Found::to_be(
        &subject,
        if old.is_some() { "updated" } else { "created" },
        changes,
        move |host| match old {
            None => network.create(host, &body).and_then(|()| network.connect(host, &joining)),
            Some(_) if !creates => network.connect(host, &joining),
            Some(old) => {
                let former = network.remove(host, &old)?;
                if let Err(refusal) = network.create(host, &body) {
                    network.create(host, &old)?;
                    return network.connect(host, &former).and(Err(refusal));
                }
                network.connect(host, if reconnects { &former } else { &joining })
            }
        },
    )
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let network = Network::read(host, args)?;
    let subject = format!("Network '{}'", network.name);
    let Some(old) = network.daemon.network(host, &network.name)? else {
        return Found::as_wanted(format!("{subject} already absent"));
    };

    Found::to_be(&subject, "removed", json!({"removed": true}), move |host| {
        network.remove(host, &old).map(drop)
    })
}

fn settings(args: &Args) -> Result<Value, ArgumentError> {
    let args = &without_aliases(args, ALIASES)?.or("driver", "bridge").or("ipam_driver", "default");
    args.at_most_one(&["ipam", "ipam_pools", "subnet"])?;

    let mut pools = Vec::from_iter(Some(fields(args, POOL)?).filter(|pool| *pool != json!({})));
    for pool in args.list("ipam_pools") {
        let parameters = parameters!(
            "subnet, iprange=None, ip_range=None, gateway=None, aux_addresses=None, \
             aux_address=None"
        );
        let pool = Args::bind(
            parameters,
            &[],
            &Args::default().with("a pool", pool.clone()).mapping("a pool")?,
        )?;
        pools.push(fields(&without_aliases(&pool, ALIASES)?, POOL)?);
    }

    let mut ipam =
        fields(args, &[("ipam_driver", "Driver", TEXT), ("ipam_opts", "Options", PAIRS)])?;
    ipam["Config"] = pools.into();
    fields(&args.clone().or("ipam", ipam), SETTINGS)
}

fn differences(found: &Value, body: &Value) -> Value {
    let differs = |field: &&str| {
        let [old, new] = [found, body].map(|network| essence(&network[field]));
        if FILLED_BY_DAEMON.contains(field) { !includes(&old, &new) } else { old != new }
    };
    let changed = SETTINGS.iter().map(|setting| setting.1).filter(differs);
    changed.map(|field| (field, json!({"old": found[field], "new": body[field]}))).collect()
}

impl Network {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Ok(Self {
            daemon: Daemon::new(host, args)?,
            name: daemon::name(&args.required_text("name")?)?,
        })
    }

    fn create(&self, host: &HostMut, settings: &Value) -> Result<(), FunctionError> {
        let mut body = json!({"Name": self.name, "CheckDuplicate": true});
        SETTINGS.iter().for_each(|(_, field, _)| body[field] = settings[field].clone());
        self.daemon.post(host, "/networks/create", &body).map(drop)
    }

    /// Each container gets the names that it had in this network, and its address if that still
    /// fits.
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

    /// Returns the containers that it had. Stopped ones count: they could not start with a network
    /// that is gone.
    fn remove(&self, host: &HostMut, found: &Value) -> Result<Vec<Value>, FunctionError> {
        if matches!(self.name.as_str(), "bridge" | "host" | "none") {
            return Err(FunctionError::Failed(format!(
                "Network '{}' is the daemon's own: change daemon.json",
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

        members.iter().try_for_each(|member| disconnect(host, &self.daemon, &self.name, member))?;
        self.daemon.delete(host, &format!("/networks/{}", id(found))).map(|()| members)
    }
}
