//! Translates the arguments of `docker_container.running` into the body of the API request that
//! creates a container.

use super::values::*;
use saltern_host::{Args, ArgumentError, parameters};
use saltern_wire::catalog::{self, Parameter};
use serde_json::{Value, json};

/// A Docker setting: the name of the state's argument, the name of the field in Docker's API, and
/// the parser for its value.
pub(super) type Setting = (&'static str, &'static str, Notation);

/// The settings in a container's `Config` section, which an image can also have.
pub(super) const CONFIG: &[Setting] = &[
    ("command", "Cmd", COMMAND),
    ("domainname", "Domainname", TEXT),
    ("entrypoint", "Entrypoint", COMMAND),
    ("environment", "Env", ENVIRONMENT),
    ("healthcheck", "Healthcheck", HEALTHCHECK),
    ("hostname", "Hostname", TEXT),
    ("labels", "Labels", LABELS),
    ("mac_address", "MacAddress", TEXT),
    ("network_disabled", "NetworkDisabled", FLAG),
    ("ports", "ExposedPorts", PORTS),
    ("stdin_open", "OpenStdin", FLAG),
    ("stop_signal", "StopSignal", TEXT),
    ("stop_timeout", "StopTimeout", NUMBER),
    ("tty", "Tty", FLAG),
    ("user", "User", TEXT),
    ("volumes", "Volumes", VOLUMES),
    ("working_dir", "WorkingDir", TEXT),
];

/// The settings in a container's `HostConfig` section, which depend on the host.
pub(super) const HOST_CONFIG: &[Setting] = &[
    ("auto_remove", "AutoRemove", FLAG),
    ("binds", "Binds", BINDS),
    ("blkio_weight", "BlkioWeight", NUMBER),
    ("blkio_weight_device", "BlkioWeightDevice", WEIGHTS),
    ("cap_add", "CapAdd", TEXTS),
    ("cap_drop", "CapDrop", TEXTS),
    ("cgroup_parent", "CgroupParent", TEXT),
    ("cgroupns", "CgroupnsMode", TEXT),
    ("cpu_period", "CpuPeriod", NUMBER),
    ("cpu_quota", "CpuQuota", NUMBER),
    ("cpu_rt_period", "CpuRealtimePeriod", NUMBER),
    ("cpu_rt_runtime", "CpuRealtimeRuntime", NUMBER),
    ("cpu_shares", "CpuShares", NUMBER),
    ("cpuset_cpus", "CpusetCpus", TEXT),
    ("cpuset_mems", "CpusetMems", TEXT),
    ("device_cgroup_rules", "DeviceCgroupRules", TEXTS),
    ("device_read_bps", "BlkioDeviceReadBps", RATES),
    ("device_read_iops", "BlkioDeviceReadIOps", RATES),
    ("device_requests", "DeviceRequests", RECORDS),
    ("device_write_bps", "BlkioDeviceWriteBps", RATES),
    ("device_write_iops", "BlkioDeviceWriteIOps", RATES),
    ("devices", "Devices", DEVICES),
    ("dns", "Dns", TEXTS),
    ("dns_opt", "DnsOptions", TEXTS),
    ("dns_search", "DnsSearch", TEXTS),
    ("extra_hosts", "ExtraHosts", COLON_PAIRS),
    ("group_add", "GroupAdd", TEXTS),
    ("init", "Init", FLAG),
    ("ipc_mode", "IpcMode", TEXT),
    ("isolation", "Isolation", TEXT),
    ("kernel_memory", "KernelMemory", BYTES),
    ("links", "Links", COLON_PAIRS),
    ("log_config", "LogConfig", RECORD),
    ("mem_limit", "Memory", BYTES),
    ("mem_reservation", "MemoryReservation", BYTES),
    ("mem_swappiness", "MemorySwappiness", NUMBER),
    ("memswap_limit", "MemorySwap", BYTES),
    ("mounts", "Mounts", RECORDS),
    ("nano_cpus", "NanoCpus", NUMBER),
    ("network_mode", "NetworkMode", TEXT),
    ("oom_kill_disable", "OomKillDisable", FLAG),
    ("oom_score_adj", "OomScoreAdj", NUMBER),
    ("pid_mode", "PidMode", TEXT),
    ("pids_limit", "PidsLimit", NUMBER),
    ("port_bindings", "PortBindings", PORT_BINDINGS),
    ("privileged", "Privileged", FLAG),
    ("publish_all_ports", "PublishAllPorts", FLAG),
    ("read_only", "ReadonlyRootfs", FLAG),
    ("restart_policy", "RestartPolicy", RESTART),
    ("runtime", "Runtime", TEXT),
    ("security_opt", "SecurityOpt", TEXTS),
    ("shm_size", "ShmSize", BYTES),
    ("storage_opt", "StorageOpt", PAIRS),
    ("sysctls", "Sysctls", PAIRS),
    ("tmpfs", "Tmpfs", TMPFS),
    ("ulimits", "Ulimits", ULIMITS),
    ("userns_mode", "UsernsMode", TEXT),
    ("uts_mode", "UTSMode", TEXT),
    ("volume_driver", "VolumeDriver", TEXT),
    ("volumes_from", "VolumesFrom", TEXTS),
];

/// Alternative argument names from Docker's command line, each with the canonical name that it is
/// an alias of.
const ALIASES: &[(&str, &str)] = &[
    ("cmd", "command"),
    ("cpuset", "cpuset_cpus"),
    ("dns_option", "dns_opt"),
    ("env", "environment"),
    ("expose", "ports"),
    ("interactive", "stdin_open"),
    ("ipc", "ipc_mode"),
    ("label", "labels"),
    ("memory", "mem_limit"),
    ("memory_swap", "memswap_limit"),
    ("publish", "port_bindings"),
    ("publish_all", "publish_all_ports"),
    ("restart", "restart_policy"),
    ("rm", "auto_remove"),
    ("security_opts", "security_opt"),
    ("sysctl", "sysctls"),
    ("ulimit", "ulimits"),
    ("user_ns_mode", "userns_mode"),
    ("volume", "volumes"),
    ("workdir", "working_dir"),
];

/// The parameters of `docker_container.running` other than the container settings in [`CONFIG`] and
/// [`HOST_CONFIG`] and their aliases.
const STATE_PARAMETERS: &[Parameter] = parameters!(
    "name, image, skip_translate=None, ignore_collisions=False, validate_ip_addrs=True, \
     force=False, watch_action='force', start=True, shutdown_timeout=None, client_timeout=60, \
     networks=None, detach=False, host_config=None, log_driver=None, log_opt=None"
);

const PARAMETER_COUNT: usize =
    STATE_PARAMETERS.len() + CONFIG.len() + HOST_CONFIG.len() + ALIASES.len();

/// All parameters of `docker_container.running`.
///
/// Salt accepts the settings through `**kwargs`. Listing each by name allows an unknown setting to
/// be told apart, because only that ends up in `**kwargs`.
pub(super) const PARAMETERS: [Parameter; PARAMETER_COUNT + 1] = {
    let mut all = [catalog::value("").or("None"); PARAMETER_COUNT + 1];
    all[PARAMETER_COUNT].name = "kwargs";
    all[PARAMETER_COUNT].form = catalog::ParameterKind::Keywords;

    // Concatenate the four tables by index, because iterators are not available in constants.
    let config_start = STATE_PARAMETERS.len();
    let host_config_start = STATE_PARAMETERS.len() + CONFIG.len();
    let aliases_start = PARAMETER_COUNT - ALIASES.len();
    let mut index = 0;
    while index < PARAMETER_COUNT {
        if index < config_start {
            all[index] = STATE_PARAMETERS[index];
        } else if index < host_config_start {
            all[index].name = CONFIG[index - config_start].0;
        } else if index < aliases_start {
            all[index].name = HOST_CONFIG[index - host_config_start].0;
        } else {
            all[index].name = ALIASES[index - aliases_start].0;
        }
        index += 1;
    }

    all
};

/// Builds the body of the API request that creates the container that `args` describe.
///
/// Fails if a setting is malformed or is given under two names.
pub(super) fn create_request_body(args: &Args) -> Result<Value, ArgumentError> {
    let args = &resolve_aliases(args, ALIASES)?;

    // Each table maps Salt's arguments to API fields, as (argument, field, converter).
    let mut body = api_fields(args, CONFIG)?;
    let mut host_config = api_fields(args, HOST_CONFIG)?;
    let log = api_fields(args, &[("log_driver", "Type", TEXT), ("log_opt", "Config", PAIRS)])?;
    if log != json!({}) && args.get("log_config").is_none() {
        host_config["LogConfig"] = log;
    }

    // The `host_config` argument sets API fields directly, and overrides the other arguments.
    for (field, value) in args.mapping("host_config")? {
        host_config[field] = value;
    }

    // Published ports must also be exposed, and the targets of bind mounts are also volumes.
    for (port, _) in host_config["PortBindings"].as_object().into_iter().flatten() {
        body["ExposedPorts"][port] = json!({});
    }

    for path in
        items(&host_config["Binds"]).iter().filter_map(|bind| bind.as_str()?.split(':').nth(1))
    {
        body["Volumes"][path] = json!({});
    }

    // Like `docker run`, attach the standard streams unless the container is detached.
    if !args.flag("detach", false)? {
        let has_stdin = body["OpenStdin"] == true;
        for (field, value) in [
            ("AttachStdout", true),
            ("AttachStderr", true),
            ("AttachStdin", has_stdin),
            ("StdinOnce", has_stdin),
        ] {
            body[field] = value.into();
        }
    }

    body["Image"] = args.required_text("image")?.into();
    body["HostConfig"] = host_config;
    Ok(body)
}

/// Parses the arguments that `settings` lists, and returns an object with their API fields. Absent
/// arguments are skipped.
///
/// Fails if a value is malformed. The error does not quote the value, which may be a password.
pub(super) fn api_fields(args: &Args, settings: &[Setting]) -> Result<Value, ArgumentError> {
    let mut fields = json!({});
    for (argument, field, Notation(read, example)) in settings {
        let Some(given) = args.get(argument) else { continue };
        fields[field] = read(given).ok_or_else(|| {
            ArgumentError(format!(
                "invalid value for {argument}; expected something like {example}"
            ))
        })?;
    }
    Ok(fields)
}

/// Returns a copy of `args` in which each argument given under an alias is also set under its
/// canonical name.
///
/// Fails if both names are given, unless `ignore_collisions` is set. The canonical name wins then.
pub(super) fn resolve_aliases(
    args: &Args,
    aliases: &[(&'static str, &'static str)],
) -> Result<Args, ArgumentError> {
    let mut resolved = args.clone();
    for &(alias, name) in aliases {
        if !args.flag("ignore_collisions", false)? {
            args.at_most_one(&[alias, name])?;
        }
        resolved = resolved.with_default(name, args.get(alias).cloned());
    }
    Ok(resolved)
}
