//! The `firewalld.*` execution functions. Most are one call of `firewall-cmd`, and do not reload.

use super::entries::{Notation, forward};
use super::{NAME_PUNCTUATION, parse_listing, words};
use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut, Program};
use saltern_wire::Value;
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("firewalld.add_interface", |host, args| {
        change_zone(host, require_zone(args)?, &option("--add-interface", args, "interface")?)
    }),
    Function::writes("firewalld.add_masquerade", |host, args| {
        change_zone(host, args, "--add-masquerade")
    }),
    Function::writes("firewalld.add_port", |host, args| {
        change_zone(host, require_zone(args)?, &option("--add-port", args, "port")?)
    }),
    Function::writes("firewalld.add_port_fwd", |host, args| {
        change_zone(host, require_zone(args)?, &format!("--add-forward-port={}", forwarding(args)?))
    }),
    Function::writes("firewalld.add_rich_rule", |host, args| {
        change_zone(host, require_zone(args)?, &option("--add-rich-rule", args, "rule")?)
    }),
    Function::writes("firewalld.add_service", |host, args| {
        change_zone(host, args, &option("--add-service", args, "service")?)
    }),
    Function::writes("firewalld.add_service_port", |host, args| {
        change(host, &of_service(host, args)?.arg(option("--add-port", args, "port")?))
    }),
    Function::writes("firewalld.add_service_protocol", |host, args| {
        change(host, &of_service(host, args)?.arg(option("--add-protocol", args, "protocol")?))
    }),
    Function::writes("firewalld.add_source", |host, args| {
        change_zone(host, require_zone(args)?, &option("--add-source", args, "source")?)
    }),
    Function::writes("firewalld.allow_icmp", |host, args| {
        change_icmp(host, require_zone(args)?, "--remove-icmp-block")
    }),
    Function::writes("firewalld.block_icmp", |host, args| {
        change_icmp(host, require_zone(args)?, "--add-icmp-block")
    }),
    Function::reads("firewalld.default_zone", |host, _| {
        Ok(json!(host.output(&host.tool("firewall-cmd --get-default-zone"))?).into())
    }),
    Function::writes("firewalld.delete_service", |host, args| {
        define(host, args, &option("--delete-service", args, "name")?)
    }),
    Function::writes("firewalld.delete_zone", |host, args| {
        define(host, args, &option("--delete-zone", args, "zone")?)
    }),
    Function::reads("firewalld.get_icmp_types", |host, args| list(host, args, "--get-icmptypes")),
    Function::reads("firewalld.get_interfaces", |host, args| {
        list(host, require_zone(args)?, "--list-interfaces")
    }),
    Function::reads("firewalld.get_masquerade", |host, args| {
        Ok(json!(query(host, args, "--list-all")?.contains("\n  masquerade: yes")).into())
    }),
    Function::reads("firewalld.get_rich_rules", |host, args| {
        Ok(Value::from_iter(query(host, require_zone(args)?, "--list-rich-rules")?.lines()).into())
    }),
    Function::reads("firewalld.get_service_ports", |host, args| {
        Ok(json!(words(&host.output(&of_service(host, args)?.arg("--get-ports"))?)).into())
    }),
    Function::reads("firewalld.get_service_protocols", |host, args| {
        Ok(json!(words(&host.output(&of_service(host, args)?.arg("--get-protocols"))?)).into())
    }),
    Function::reads("firewalld.get_services", |host, args| list(host, args, "--get-services")),
    Function::reads("firewalld.get_sources", |host, args| {
        list(host, require_zone(args)?, "--list-sources")
    }),
    Function::reads("firewalld.get_zones", |host, args| list(host, args, "--get-zones")),
    Function::reads("firewalld.list_all", |host, args| describe(host, args, "--list-all")),
    Function::reads("firewalld.list_icmp_block", |host, args| {
        list(host, require_zone(args)?, "--list-icmp-blocks")
    }),
    Function::reads("firewalld.list_port_fwd", |host, args| {
        Ok(Notation::Forward
            .report(&words(&query(host, require_zone(args)?, "--list-forward-ports")?))
            .into())
    }),
    Function::reads("firewalld.list_ports", |host, args| {
        list(host, require_zone(args)?, "--list-ports")
    }),
    Function::reads("firewalld.list_services", |host, args| list(host, args, "--list-services")),
    Function::reads("firewalld.list_zones", |host, args| describe(host, args, "--list-all-zones")),
    Function::writes("firewalld.make_permanent", |host, _| {
        change(host, &host.tool("firewall-cmd --runtime-to-permanent"))
    }),
    Function::writes("firewalld.new_service", |host, args| {
        define(host, args, &option("--new-service", args, "name")?)
    }),
    Function::writes("firewalld.new_zone", |host, args| {
        define(host, args, &option("--new-zone", args, "zone")?)
    }),
    Function::writes("firewalld.reload_rules", |host, _| {
        change(host, &host.tool("firewall-cmd --reload"))
    }),
    Function::writes("firewalld.remove_interface", |host, args| {
        change_zone(host, require_zone(args)?, &option("--remove-interface", args, "interface")?)
    }),
    Function::writes("firewalld.remove_masquerade", |host, args| {
        change_zone(host, args, "--remove-masquerade")
    }),
    Function::writes("firewalld.remove_port", |host, args| {
        change_zone(host, require_zone(args)?, &option("--remove-port", args, "port")?)
    }),
    Function::writes("firewalld.remove_port_fwd", |host, args| {
        change_zone(
            host,
            require_zone(args)?,
            &format!("--remove-forward-port={}", forwarding(args)?),
        )
    }),
    Function::writes("firewalld.remove_rich_rule", |host, args| {
        change_zone(host, require_zone(args)?, &option("--remove-rich-rule", args, "rule")?)
    }),
    Function::writes("firewalld.remove_service", |host, args| {
        change_zone(host, args, &option("--remove-service", args, "service")?)
    }),
    Function::writes("firewalld.remove_service_port", |host, args| {
        change(host, &of_service(host, args)?.arg(option("--remove-port", args, "port")?))
    }),
    Function::writes("firewalld.remove_service_protocol", |host, args| {
        change(host, &of_service(host, args)?.arg(option("--remove-protocol", args, "protocol")?))
    }),
    Function::writes("firewalld.remove_source", |host, args| {
        change_zone(host, require_zone(args)?, &option("--remove-source", args, "source")?)
    }),
    Function::writes("firewalld.set_default_zone", |host, args| {
        change(host, &host.tool("firewall-cmd").arg(option("--set-default-zone", args, "zone")?))
    }),
    Function::reads("firewalld.version", |host, _| {
        Ok(json!(host.output(&host.tool("firewall-cmd --version"))?).into())
    }),
];

/// Returns `args`. Fails if their `zone` is null or empty, which would select the default zone.
fn require_zone(args: &Args) -> Result<&Args, ArgumentError> {
    match args.non_empty("zone") {
        Some(_) => Ok(args),
        None => Err(ArgumentError("argument zone needs a value".into())),
    }
}

/// Returns the base command for the arguments `permanent` and `zone`.
fn of_zone(host: &Host, args: &Args) -> Result<Program, ArgumentError> {
    let mut program = host.tool("firewall-cmd");
    if args.non_empty("zone").is_some() {
        program = program.arg(format!("--zone={}", args.word("zone", NAME_PUNCTUATION)?));
    }
    Ok(program.args(args.flag("permanent", true)?.then_some("--permanent")))
}

/// Returns `firewall-cmd --permanent --service=NAME`, where NAME is the argument `service`.
fn of_service(host: &Host, args: &Args) -> Result<Program, ArgumentError> {
    let name = args.word("service", NAME_PUNCTUATION)?;
    Ok(host.tool("firewall-cmd --permanent").arg(format!("--service={name}")))
}

/// Returns the option `name` with the value of `argument`.
fn option(name: &str, args: &Args, argument: &str) -> Result<String, ArgumentError> {
    Ok(format!("{name}={}", args.required_text(argument)?))
}

fn forwarding(args: &Args) -> Result<String, ArgumentError> {
    // A colon would begin another field, and `=` does so in the last one.
    let optional = |name: &str, punctuation: &str, default: &str| match args.non_empty(name) {
        Some(_) => args.word(name, punctuation),
        None => Ok(default.to_owned()),
    };
    Ok(forward(
        &args.word("src", "-")?,
        &optional("proto", "", "tcp")?,
        &optional("dest", "-", "")?,
        &optional("dstaddr", ".:", "")?,
    ))
}

fn query(host: &Host, args: &Args, option: &str) -> Result<String, FunctionError> {
    host.output(&of_zone(host, args)?.arg(option))
}

/// Returns the words that `option` prints.
fn list(host: &Host, args: &Args, option: &str) -> FunctionResult {
    Ok(json!(words(&query(host, args, option)?)).into())
}

/// Returns the settings of the zones that `option` prints.
fn describe(host: &Host, args: &Args, option: &str) -> FunctionResult {
    Ok(json!(parse_listing(&query(host, args, option)?)).into())
}

/// Runs `program` and returns its output.
fn change(host: &HostMut, program: &Program) -> FunctionResult {
    Ok(json!(host.run(program)?.checked()?).into())
}

fn change_zone(host: &HostMut, args: &Args, option: &str) -> FunctionResult {
    let zone = of_zone(host, args)?;
    if args.flag("force_masquerade", false)? {
        host.execute(&zone.clone().arg("--add-masquerade"))?;
    }
    change(host, &zone.arg(option))
}

/// Passes the argument `icmp` to the option `name`. Returns false if there is no such ICMP type.
fn change_icmp(host: &HostMut, args: &Args, name: &str) -> FunctionResult {
    let kind = args.required_text("icmp")?;
    let known = query(host, &args.clone().with("zone", ""), "--get-icmptypes")?;
    if !words(&known).contains(&kind) {
        return Ok(json!(false).into());
    }
    change_zone(host, args, &format!("{name}={kind}"))
}

/// Creates or deletes a zone or service with `option`, and reloads unless `restart` is false.
fn define(host: &HostMut, args: &Args, option: &str) -> FunctionResult {
    let reloads = args.flag("restart", true)?;
    let output = change(host, &host.tool("firewall-cmd --permanent").arg(option))?;
    if reloads { change(host, &host.tool("firewall-cmd --reload")) } else { Ok(output) }
}
