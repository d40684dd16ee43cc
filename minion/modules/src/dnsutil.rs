//! The `dnsutil.*` functions, which look up the addresses of a host name.

use crate::{Args, Function, FunctionError, FunctionResult, Host};
use serde_json::json;
use std::net::{IpAddr, ToSocketAddrs};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("dnsutil.A", |host, args| look_up(host, args, "A")),
    Function::reads("dnsutil.AAAA", |host, args| look_up(host, args, "AAAA")),
];

/// Returns the addresses in the DNS records of the type `record`. As in Salt, the program `dig` is
/// preferred to the system's resolver.
fn look_up(host: &Host, args: &Args, record: &str) -> FunctionResult {
    let name = args.required_text("host")?;
    let nameserver = args.text("nameserver")?;
    let is_wanted = |ip: &IpAddr| ip.is_ipv4() == (record == "A");

    if host.has_tool("dig") {
        // `-q` keeps a name such as `-f/etc/shadow` from being read as an option.
        let dig = host.tool("dig +short").args(["-t", record, "-q", &name]);
        let output = host.output(&dig.args(nameserver.map(|server| format!("@{server}"))))?;
        let addresses = output.lines().filter_map(|line| line.parse::<IpAddr>().ok());
        return Ok(json!(addresses.filter(is_wanted).collect::<Vec<_>>()).into());
    }
    if nameserver.is_some() {
        return Err(FunctionError::Failed(
            "the argument nameserver needs the program dig; install it".into(),
        ));
    }

    let found = (name.as_str(), 0_u16).to_socket_addrs().into_iter().flatten();
    let addresses: Vec<IpAddr> = found.map(|socket| socket.ip()).filter(is_wanted).collect();
    if addresses.is_empty() {
        // Templates recognise this result by its type, so it is not an error.
        return Ok(json!(format!("Unable to resolve {name}")).into());
    }
    Ok(json!(addresses).into())
}
