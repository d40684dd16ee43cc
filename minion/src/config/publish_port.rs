//! The setting `publish_port`: where a minion subscribes to the fan-out of a master that it reaches
//! through forwarded ports.

use super::SESSION_PORT_DEFAULT;
use saltern_wire::Value;
use saltern_wire::io::Address;
use std::collections::BTreeMap;

/// The port on which the minion reaches a master's broadcast socket (its fan-out), as seen from the
/// minion's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PublishPort {
    /// The port that each master announces when it grants a session.
    #[default]
    Granted,
    /// One port for every master, as in Salt.
    Fixed(u16),
    /// A port for each of these master addresses. Other addresses use the port that the master
    /// announces.
    PerAddress(BTreeMap<Address, u16>),
}

impl PublishPort {
    /// Reads the setting: a port, or a mapping from addresses to ports.
    ///
    /// Fails with a message for the operator if a port is not in 1 to 65535, or if an address is
    /// not among `masters`.
    pub(crate) fn parse(value: &Value, masters: &[Address]) -> Result<Self, String> {
        let Value::Object(entries) = value else { return parse_port(value).map(Self::Fixed) };

        let mut ports = BTreeMap::new();
        for (text, port) in entries {
            let address = Address::parse(text, Some(SESSION_PORT_DEFAULT))
                .map_err(|error| error.to_string())?;
            if !masters.contains(&address) {
                return Err(format!(
                    "{address} is not listed in `master`; write the address as it is written there"
                ));
            }
            ports.insert(address, parse_port(port)?);
        }

        Ok(Self::PerAddress(ports))
    }

    /// Returns the address of a master's fan-out (its PUB socket). `session` is the address at
    /// which the minion opened its session, and `granted_port` is the port that the master
    /// announced.
    ///
    /// The host is always taken from `session`, because that host is known to be reachable.
    pub fn fanout_address(&self, session: &Address, granted_port: u16) -> Address {
        let port = match self {
            Self::Granted => granted_port,
            Self::Fixed(port) => *port,
            Self::PerAddress(ports) => ports.get(session).copied().unwrap_or(granted_port),
        };
        Address::new(session.host(), port)
    }
}

fn parse_port(value: &Value) -> Result<u16, String> {
    let port = value.as_u64().and_then(|number| u16::try_from(number).ok());
    port.filter(|port| *port != 0).ok_or_else(|| {
        format!(
            "{value} is not a port; write a number from 1 to 65535, \
             or a mapping such as {{'gw:14506': 14505}}"
        )
    })
}
