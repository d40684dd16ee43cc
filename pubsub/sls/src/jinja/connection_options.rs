//! The options that Salt's minion adds to `opts` when it connects to its master.

use super::{current_renderer, warn};
use crate::data::{Value, ValueKind, items, template_error};
use std::net::SocketAddr;

/// The port on which Salt's master takes requests, unless it is configured.
const REQUEST_PORT_DEFAULT: u16 = 4506;

/// The port on which Salt's master publishes jobs, unless it is configured.
const PUBLISH_PORT_DEFAULT: u16 = 4505;

/// The remedy for an option whose value is not known.
const REMEDY: &str = "give it a value under salt_options in the minion's configuration";

/// Returns the value of the option `name`. Returns `None` if it is not one of these options, or has
/// no value. Fails if it is the master's address, and that is not known.
pub(super) fn value_of(name: &str) -> Option<Result<Value, minijinja::Error>> {
    match name {
        "master_ip" => Some(address_of(&master()?, name).map(|at| at.ip().to_string().into())),
        "master_uri" => Some(address_of(&master()?, name).map(|at| format!("tcp://{at}").into())),
        // As in Salt, a minion with a single master has no list.
        "master_list" | "local_masters" => {
            master().filter(|master| master.kind() == ValueKind::Seq).map(Ok)
        }
        "publish_port" if master().is_some() => {
            warn(format!(
                "Salt's option '{name}' has no meaning in Saltern, and has Salt's default value; \
                 {REMEDY}"
            ));
            Some(Ok(PUBLISH_PORT_DEFAULT.into()))
        }
        "beacons_leader" | "detect_mode" | "master_uri_list" | "multimaster"
            if master().is_some() =>
        {
            warn(format!("Salt's option '{name}' is undefined in Saltern; {REMEDY}"));
            None
        }
        _ => None,
    }
}

/// Returns the option `master`, or `None` if the current rendering uses no master.
fn master() -> Option<Value> {
    let renderer = current_renderer()?;
    (renderer.option("file_client").as_str() == Some("remote")).then(|| renderer.option("master"))
}

/// Returns the address in `master`, for the option `name`. Fails unless that is one IP address.
fn address_of(master: &Value, name: &str) -> Result<SocketAddr, minijinja::Error> {
    let masters =
        if master.kind() == ValueKind::Seq { items(master) } else { vec![master.clone()] };
    let only = masters.first().filter(|_| masters.len() == 1);
    let text = only.and_then(Value::as_str).unwrap_or_default();
    let without_port = text.parse().map(|ip| SocketAddr::new(ip, REQUEST_PORT_DEFAULT));
    without_port.or_else(|_| text.parse::<SocketAddr>()).map_err(|_| {
        template_error(format!(
            "Salt's option '{name}' is known only if `master` is a single IP address; use the \
             option `master`, or {REMEDY}"
        ))
    })
}
