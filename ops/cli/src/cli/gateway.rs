//! `saltern cluster gateway status|init|rotate|minion-config`: manages the gateway, which serves
//! stock minions.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, GenerateGatewayKey, RotateGatewayKeys, ShowGateway};
use saltern_api_types::gateway::{
    GatewayKeyChange, GatewayKeyView, GatewayView, InitGateway, StockCounts,
};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_wire::io::Address;
use saltern_wire::stock::{RECOMMENDED_ALIVE_INTERVAL, RECOMMENDED_MAX_EVENT_SIZE};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// The remedy for a gateway without a key.
const HOW_TO_GET_A_KEY: &str = "import a Salt master's with `saltern migrate import --role keys`, \
                                or run `saltern cluster gateway init`";

/// The subcommands of `saltern cluster gateway`.
#[derive(Debug, clap::Subcommand)]
pub enum GatewayCommand {
    /// Show the gateway's fingerprint, its state on each master and the numbers of stock minions
    #[command(after_help = "Example:\n  saltern cluster gateway status")]
    Status,
    /// Generate the RSA key that all masters present to stock minions
    ///
    /// An existing key is kept. To take over the minions of a Salt master, run `saltern migrate
    /// import
    /// --role keys` instead, because they accept only that master's key.
    #[command(after_help = "Example:\n  saltern cluster gateway init")]
    Init {
        /// Replace the existing key. Each stock minion then refuses the masters until you delete
        /// its minion_master.pub and correct its master_finger
        #[arg(long)]
        replace: bool,
    },
    /// Renew the symmetric keys that encrypt the traffic of stock minions
    ///
    /// Every stock minion signs in again by itself. The RSA key stays the same.
    #[command(after_help = "Example:\n  saltern cluster gateway rotate")]
    Rotate,
    /// Print the recommended configuration for a stock minion of this cluster
    ///
    /// Install the output as /etc/salt/minion.d/saltern.conf, and restart salt-minion.
    #[command(after_help = "Examples:\n  saltern cluster gateway minion-config > saltern.conf\n  \
                            saltern cluster gateway minion-config --master salt.example.org:4506")]
    MinionConfig {
        /// Use this address, such as a load balancer's, instead of the masters' own. May be
        /// repeated
        #[arg(long = "master", value_name = "HOST:PORT")]
        #[arg(value_parser = |text: &str| Address::parse(text, None))]
        masters: Vec<Address>,
        /// Connect each minion to one master at a time, instead of to all of them
        #[arg(long)]
        failover: bool,
    },
}

/// The status of the gateway, for printing.
struct Status(GatewayView);

/// The keys of a stock minion's configuration, in groups that each have a comment.
#[derive(Default)]
struct MinionConfig(Vec<(&'static str, Map)>);

/// Runs a `saltern cluster gateway` subcommand and returns the exit code 0.
///
/// Fails if the operator declines, a request fails, the cluster cannot serve the minions that
/// `minion-config` would configure, or output cannot be written.
pub async fn run(command: GatewayCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        GatewayCommand::Status => {
            let view = fetch(session).await?;
            session.screen.show(&Status(view))?;
        }
        GatewayCommand::Init { replace } => {
            if replace {
                session
                    .confirm("This locks out every stock minion that has pinned the old key.")?;
            }
            let response =
                session.client.send(GenerateGatewayKey.body(&InitGateway { replace })).await?;
            let change: GatewayKeyChange = session.unwrap_response(response)?;
            session.screen.show(&change)?;
        }
        GatewayCommand::Rotate => {
            let response = session.client.send(RotateGatewayKeys).await?;
            let _: GatewayKeyView = session.unwrap_response(response)?;
            session.screen.note("Renewed the symmetric keys. Stock minions sign in again.")?;
        }
        GatewayCommand::MinionConfig { masters, failover } => {
            let view = fetch(session).await?;
            let config = MinionConfig::recommend(&view, masters, failover)
                .map_err(|failure| ClientError::Refused { failure })?;
            session.screen.show(&config)?;
        }
    }
    Ok(0)
}

async fn fetch(session: &mut Session) -> Result<GatewayView, CliError> {
    let response = session.client.send(ShowGateway).await?;
    session.unwrap_response(response)
}

/// Returns the address of the request port of each master whose gateway is on.
///
/// Fails if a master is unreachable, because a list without it would outlast its outage.
fn request_addresses(view: &GatewayView) -> Result<Vec<Address>, ApiError> {
    let mut addresses = Vec::new();
    for master in &view.masters {
        if !master.reachable {
            let message = format!(
                "{} is unreachable, so its port for stock minions is unknown; try again later, or \
                 name all addresses with --master",
                master.name
            );
            return Err(ApiError::new(ApiErrorCode::Busy, message));
        }
        let port = master.ports.as_ref().map(|ports| ports.ret_port);
        addresses.extend(port.map(|port| Address::new(&master.host, port)));
    }
    Ok(addresses)
}

impl MinionConfig {
    /// Returns the recommended configuration. `masters` replaces the masters' own addresses, unless
    /// it is empty.
    ///
    /// Fails if the gateway has no key, or if the addresses are unknown.
    fn recommend(
        view: &GatewayView,
        masters: Vec<Address>,
        failover: bool,
    ) -> Result<Self, ApiError> {
        let Some(key) = &view.key else {
            let message = format!("the gateway has no key; {HOW_TO_GET_A_KEY}");
            return Err(ApiError::new(ApiErrorCode::NotFound, message));
        };
        let masters = if masters.is_empty() { request_addresses(view)? } else { masters };
        let Some(port) = masters.first().map(Address::port) else {
            let message = "no master serves stock minions; set `salt_gateway: true` in each \
                           master's configuration, and restart it";
            return Err(ApiError::new(ApiErrorCode::NotFound, message));
        };

        let shares_port = masters.iter().all(|master| master.port() == port);
        let name = |master: &Address| {
            if shares_port { master.host().to_owned() } else { master.to_string() }
        };
        let names: Vec<String> = masters.iter().map(name).collect();

        let mut config = Self::default();
        config.add("The masters of the cluster.", json!({"master": names, "master_port": port}));
        if masters.iter().any(|master| master.host().contains(':')) {
            config.add("Salt uses only IPv4 by default.", json!({"ipv6": true}));
        }

        // The check of `master_alive_interval` looks for a connection to the configured port, not
        // to the one that the master has named. Without one, the minion leaves a healthy master.
        // Salt 3007 starts that check after a reconnection, even if no interval is set.
        let ports = view.masters.iter().filter_map(|master| master.ports.as_ref());
        let publish_ports: BTreeSet<u16> = ports.map(|ports| ports.publish_port).collect();
        if publish_ports.len() == 1 {
            let keys = json!({"publish_port": publish_ports.first()});
            config.add("The port on which the masters publish jobs.", keys);
        } else if publish_ports.len() > 1 {
            let message = format!(
                "the masters publish on different ports {publish_ports:?}, and a stock minion \
                 can watch only one; give them the same salt_gateway_publish_port"
            );
            return Err(ApiError::new(ApiErrorCode::Conflict, message));
        }

        if failover {
            let keys = json!({
                "master_type": "failover",
                // With a random order, Salt 3007 can choose the failed master and stay there.
                "random_master": false,
                "master_alive_interval": RECOMMENDED_ALIVE_INTERVAL,
                "retry_dns": 0,
            });
            config.add("Connect to one master at a time.", keys);
        } else {
            config.add("Connect to all masters at once.", json!({"master_type": "str"}));
        }

        config.add(
            "Trust only this cluster. The fingerprint needs Salt's default hash_type, sha256.",
            json!({"master_finger": key.master_finger}),
        );
        config.add("Run only jobs that a master has signed.", json!({"sign_pub_messages": true}));
        config.add("Keep returns, so that any master can fetch them.", json!({"cache_jobs": true}));
        let monitor = if failover {
            "Notice a closed connection at once."
        } else {
            "Let ZeroMQ reconnect by itself. Salt's own reconnection can hang."
        };
        config.add(monitor, json!({"zmq_monitor": failover}));
        config.add("Reconnect within 2 s instead of 11 s.", json!({"recon_max": 1000}));
        config.add("Keep running while a master is down.", json!({"master_tries": -1}));
        config.add("Keep running after a rejection.", json!({"rejected_retry": true}));
        config.add(
            "Do not replace large returns with VALUE_TRIMMED.",
            json!({"max_event_size": RECOMMENDED_MAX_EVENT_SIZE}),
        );
        Ok(config)
    }

    /// Appends the entries of the JSON object `keys` as a group.
    fn add(&mut self, comment: &'static str, keys: Value) {
        if let Value::Object(keys) = keys {
            self.0.push((comment, keys));
        }
    }
}

impl Printable for MinionConfig {
    fn document(&self) -> Value {
        Value::Object(self.0.iter().flat_map(|(_, keys)| keys.clone()).collect())
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (comment, keys) in &self.0 {
            text += &format!("# {comment}\n");

            // JSON quotes every string, so Salt's YAML cannot take an address for a number.
            text.extend(keys.iter().map(|(name, value)| format!("{name}: {value}\n")));
        }
        text
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KEY", "VALUE"]);
        for (name, value) in self.0.iter().flat_map(|(_, keys)| keys) {
            table.row([name.clone(), value.to_string()]);
        }
        table
    }
}

impl Printable for Status {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn table(&self) -> Table {
        let key = match &self.0.key {
            Some(GatewayKeyView { master_finger, rotated, .. }) => {
                let rotated = rotated.to_the_second();
                format!("master_finger: {master_finger}\nlast rotation: {rotated}")
            }
            None => format!("master_finger: no key yet; {HOW_TO_GET_A_KEY}"),
        };
        let StockCounts { accepted, connected, pending, rejected } = self.0.minions;
        let minions = format!(
            "stock minions: {connected} of {accepted} connected, {pending} pending, {rejected} \
             rejected"
        );

        let mut table = Table::new(&["MASTER", "ADDRESS", "MINIONS", "GATEWAY"]);
        table.add_preamble(key.lines().chain([minions.as_str()]));
        for master in &self.0.masters {
            let (minions, state) = match &master.ports {
                Some(ports) => (ports.minions.to_string(), ports.to_string()),
                None if master.reachable => (String::new(), "off: salt_gateway is false".into()),
                None => (String::new(), "unknown: the master is unreachable".into()),
            };
            table.row([master.name.clone(), master.host.clone(), minions, state]);
        }
        table
    }
}

impl Printable for GatewayKeyChange {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let verb = if self.changed { "Generated" } else { "Kept" };
        format!("{verb} the gateway's key.\nmaster_finger: {}\n", self.master_finger)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MASTER FINGER", "NEW"]);
        table.row([self.master_finger.clone(), if self.changed { "yes" } else { "no" }.into()]);
        table
    }
}
