//! Turns the configuration keys into a [`Config`]: applies the defaults, and rejects keys that
//! contradict each other.

mod pillar;
mod sources;

use crate::auth::{LdapConfig, PamConfig};
use crate::error::ConfigError;
use crate::keys::MasterKeys;
use crate::oidc::OidcConfig;
use crate::remote_write::RemoteWrite;
use crate::salt_api::SaltApiConfig;
use crate::values::{Host, HostAndPort, Name, Port};
use crate::{AuditDestination, BackupPlan, CertificateFiles, Config, SaltGateway};
use saltern_model::profile::{Profile, Timing};
use saltern_model::settings::{ConfiguredSettings, SettingError, Settings};
use saltern_wire::io::Address;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The default of `statistics_bytes_max`, which is meant for a fleet of 6,000 hosts.
const STATISTICS_BYTES_DEFAULT: u64 = 8 * 1024 * 1024 * 1024;

/// The lowest value of `statistics_bytes_max`. It is a few times the database's write buffer.
const STATISTICS_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The TCP ports that a master listens on.
struct Ports {
    publish: u16,
    ret: u16,
    mesh: u16,
    api: u16,
    gateway: Option<SaltGateway>,
}

/// Builds a master's configuration from the raw configuration `keys`, filling in defaults.
/// `hostname` is the default for `id` and `advertise`.
///
/// Fails if a value is invalid or keys contradict each other.
pub(crate) fn config(keys: MasterKeys, hostname: &str) -> Result<Config, ConfigError> {
    let sources = sources::resolve(keys.clone()).map_err(ConfigError::Contradiction)?;
    let pillar = pillar::resolve(&keys);
    let id = id(&keys, hostname)?;

    // The addresses that the master listens on and that it advertises.
    let interface = match &keys.interface {
        Some(interface) => interface.0,
        None => Ipv4Addr::UNSPECIFIED.into(),
    };
    let advertise = advertised_host(&keys, interface, hostname)?;
    let ports = ports(&keys, interface)?;
    let mesh_advertise = mesh_address(&keys, &advertise, ports.mesh)?;

    let timing = timing(&keys)?;
    let has_explicit_timing = overrides_timing(&keys);
    let api_tls = api_tls(&keys)?;
    let backup = backup_plan(&keys)?;
    let statistics_bytes_max = statistics_bytes_max(&keys)?;
    let remote_write = remote_write(&keys)?;
    let auth_ldap = auth_ldap(&keys)?;
    let auth_pam = auth_pam(&keys)?;
    let auth_oidc = auth_oidc(&keys)?;
    let salt_api = salt_api(&keys)?;

    // Cluster-wide settings live in the replicated state. The configuration only gives their
    // initial values (the seeds).
    let configured_settings = keys.cluster_settings();
    let seeds = initial_settings(&configured_settings)?;

    let mut audit_copies = Vec::new();
    audit_copies.extend(keys.audit_file.map(AuditDestination::File));
    audit_copies.extend(keys.audit_syslog.map(AuditDestination::Syslog));

    let data_dir = keys.data_dir.unwrap_or_else(|| "/var/lib/saltern/master".into());
    Ok(Config {
        id,
        interface,
        advertise,
        mesh_advertise,
        publish_port: ports.publish,
        ret_port: ports.ret,
        mesh_port: ports.mesh,
        api_port: ports.api,
        api_token_file: keys.api_token_file.unwrap_or_else(|| data_dir.join("api.token")),
        api_tls,
        data_dir,
        socket: keys.socket.unwrap_or_else(|| "/run/saltern/master.sock".into()),
        auth_ldap,
        auth_pam,
        auth_oidc,
        region: keys.region.map_or_else(|| "default".into(), |name| name.0),
        zone: keys.zone.map_or_else(|| "default".into(), |name| name.0),
        log_level: keys.log_level.unwrap_or_default(),
        log_format: keys.log_format.unwrap_or_default(),
        timing,
        has_explicit_timing,
        snapshot_entries: keys.snapshot_entries.unwrap_or(100_000).max(1),
        log_keep_entries: keys.log_keep_entries.unwrap_or(2_000),
        log_compact_mib: keys.log_compact_mib.unwrap_or(256).max(1),
        log_keep_mib: keys.log_keep_mib.unwrap_or(64),
        disk_reserve_mib: keys.disk_reserve_mib,
        statistics_bytes_max,
        remote_write,
        salt_api,
        minions_max: keys.minions_max,
        connections_per_address_max: keys.connections_per_address_max,
        quic: keys.quic.unwrap_or(false),
        salt_gateway: ports.gateway,
        tcp_congestion: keys.tcp_congestion.unwrap_or_default(),
        backup,
        audit_copies,
        pillar,
        sources,
        seeds,
        configured_settings,
    })
}

/// Returns the disk space for statistics, in bytes. Fails if it is too small to hold any.
fn statistics_bytes_max(keys: &MasterKeys) -> Result<u64, ConfigError> {
    let bytes = keys.statistics_bytes_max.unwrap_or(STATISTICS_BYTES_DEFAULT);
    if bytes < STATISTICS_BYTES_MIN {
        return Err(ConfigError::Contradiction(format!(
            "statistics_bytes_max is {bytes}, which is too small; give it in bytes, and use at \
             least {STATISTICS_BYTES_MIN} (64 MiB)"
        )));
    }
    Ok(bytes)
}

/// Returns the first problem of each independent group of keys. [`config`] stops at the first of
/// them.
pub(crate) fn contradictions(keys: &MasterKeys, hostname: &str) -> Vec<ConfigError> {
    let interface =
        keys.interface.as_ref().map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.0);
    let problems = [
        sources::resolve(keys.clone()).err().map(ConfigError::Contradiction),
        id(keys, hostname).err(),
        advertised_host(keys, interface, hostname).err(),
        ports(keys, interface).err(),
        mesh_address(keys, hostname, 0).err(),
        timing(keys).err(),
        api_tls(keys).err(),
        backup_plan(keys).err(),
        remote_write(keys).err(),
        auth_ldap(keys).err(),
        auth_pam(keys).err(),
        auth_oidc(keys).err(),
        salt_api(keys).err(),
        initial_settings(&keys.cluster_settings()).err(),
    ];
    problems.into_iter().flatten().collect()
}

/// Returns the LDAP directory, if there is one. Fails if its options are invalid.
fn auth_ldap(keys: &MasterKeys) -> Result<Option<LdapConfig>, ConfigError> {
    match keys.auth_ldap.as_ref().and_then(LdapConfig::problem) {
        Some(problem) => contradiction(format!("in `auth_ldap`, {problem}")),
        None => Ok(keys.auth_ldap.clone()),
    }
}

/// Returns the PAM service, if there is one. Fails if its options are invalid.
fn auth_pam(keys: &MasterKeys) -> Result<Option<PamConfig>, ConfigError> {
    match keys.auth_pam.as_ref().and_then(PamConfig::problem) {
        Some(problem) => contradiction(format!("in `auth_pam`, {problem}")),
        None => Ok(keys.auth_pam.clone()),
    }
}

/// Returns the OpenID Connect provider, if there is one. Fails if its options are invalid.
fn auth_oidc(keys: &MasterKeys) -> Result<Option<OidcConfig>, ConfigError> {
    match keys.auth_oidc.as_ref().and_then(OidcConfig::problem) {
        Some(problem) => contradiction(format!("in `auth_oidc`, {problem}")),
        None => Ok(keys.auth_oidc.clone()),
    }
}

/// Returns the master's name: the key `id`, or else the host name in lower case.
fn id(keys: &MasterKeys, hostname: &str) -> Result<String, ConfigError> {
    if let Some(name) = &keys.id {
        return Ok(name.0.clone());
    }

    match Name::parse(&hostname.to_lowercase()) {
        Ok(name) => Ok(name.0),
        Err(cause) => contradiction(format!(
            "cannot use the host name as this master's id: {cause}; set `id` in master.yaml"
        )),
    }
}

/// Returns the host that this master advertises to minions and other masters.
fn advertised_host(
    keys: &MasterKeys,
    interface: IpAddr,
    hostname: &str,
) -> Result<String, ConfigError> {
    let host = match &keys.advertise {
        Some(host) => host.0.clone(),
        None if interface.is_unspecified() => match Host::parse(hostname) {
            Ok(host) => host.0,
            Err(cause) => {
                return contradiction(format!(
                    "cannot advertise this machine's host name to minions and masters: {cause}; \
                     set `advertise` in master.yaml"
                ));
            }
        },
        None => interface.to_string(),
    };

    require_reachable("advertise", &host)?;
    Ok(host)
}

/// Returns the address at which other masters reach this one.
fn mesh_address(
    keys: &MasterKeys,
    advertise: &str,
    mesh_port: u16,
) -> Result<Address, ConfigError> {
    let Some(HostAndPort((host, port))) = &keys.mesh_advertise else {
        return Ok(Address::new(advertise.to_owned(), mesh_port));
    };

    require_reachable("mesh_advertise", host)?;
    Ok(Address::new(host.clone(), port.unwrap_or(mesh_port)))
}

/// Fails if `host`, the value of `key`, is a wildcard address such as `0.0.0.0`.
fn require_reachable(key: &str, host: &str) -> Result<(), ConfigError> {
    if host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        return contradiction(format!(
            "`{key}` is the wildcard address {host}, which other machines cannot connect to; set \
             `{key}` to this master's host name or IP address"
        ));
    }
    Ok(())
}

/// Returns the ports to listen on. Fails if two of them are equal and on the same address.
fn ports(keys: &MasterKeys, interface: IpAddr) -> Result<Ports, ConfigError> {
    let or_default = |port: Option<Port>, default: u16| port.map_or(default, |port| port.0);
    let ports = Ports {
        publish: or_default(keys.publish_port, 4505),
        ret: or_default(keys.ret_port, 4506),
        mesh: or_default(keys.mesh_port, 4510),
        api: or_default(keys.api_port, 4511),
        gateway: salt_gateway(keys, interface)?,
    };

    let mut named = vec![
        ("publish_port", interface, ports.publish),
        ("ret_port", interface, ports.ret),
        ("mesh_port", interface, ports.mesh),
        ("api_port", interface, ports.api),
    ];
    if let Some(address) = keys.salt_api.as_ref().map(|options| options.address(interface)) {
        named.push(("salt_api.port", address.ip(), address.port()));
    }
    if let Some(gateway) = ports.gateway {
        named.push(("salt_gateway_publish_port", gateway.interface, gateway.publish_port));
        named.push(("salt_gateway_ret_port", gateway.interface, gateway.ret_port));
    }

    for (index, (name, address, number)) in named.iter().enumerate() {
        let conflict = named[..index].iter().find(|(_, bound, taken)| {
            taken == number
                && (bound == address || bound.is_unspecified() || address.is_unspecified())
        });
        if let Some((other, ..)) = conflict {
            return contradiction(format!(
                "`{other}` and `{name}` are both {number}; give each its own port"
            ));
        }
    }

    Ok(ports)
}

/// Returns the addresses for stock minions, or `None` if the gateway is off. They may stay in the
/// configuration beside an explicit `salt_gateway: false`.
fn salt_gateway(keys: &MasterKeys, interface: IpAddr) -> Result<Option<SaltGateway>, ConfigError> {
    let has_addresses = keys.salt_gateway_interface.is_some()
        || keys.salt_gateway_ret_port.is_some()
        || keys.salt_gateway_publish_port.is_some();
    if has_addresses && keys.salt_gateway.is_none() {
        return contradiction(
            "salt_gateway_interface, salt_gateway_ret_port and salt_gateway_publish_port have no \
             effect without `salt_gateway`; set `salt_gateway: true` or remove them",
        );
    }

    Ok((keys.salt_gateway == Some(true)).then(|| SaltGateway {
        interface: keys.salt_gateway_interface.as_ref().map_or(interface, |address| address.0),
        ret_port: keys.salt_gateway_ret_port.map_or(4508, |port| port.0),
        publish_port: keys.salt_gateway_publish_port.map_or(4507, |port| port.0),
    }))
}

/// Returns the Raft timing of the configured profile (`lan`, `metro` or `geo`), overridden by
/// `heartbeat_ms`, `election_ms_min` and `election_ms_max` where they are set.
///
/// Fails if the values are inconsistent, or if the overridden timing equals that of a profile.
fn timing(keys: &MasterKeys) -> Result<Timing, ConfigError> {
    // If the configuration names no fixed profile, start from the default one.
    let profile = keys.profile.unwrap_or_default().fixed().unwrap_or_default();
    let defaults = profile.timing();
    let heartbeat_ms = keys.heartbeat_ms.unwrap_or(defaults.heartbeat_ms);
    let election_ms_min = keys.election_ms_min.unwrap_or(defaults.election_ms_min);
    let election_ms_max = keys.election_ms_max.unwrap_or(defaults.election_ms_max);

    let is_valid = heartbeat_ms > 0
        && election_ms_min >= 2 * heartbeat_ms
        && election_ms_max > election_ms_min;
    if !is_valid {
        return contradiction(format!(
            "inconsistent Raft timing (heartbeat_ms {heartbeat_ms}, election_ms_min \
             {election_ms_min}, election_ms_max {election_ms_max}); election_ms_min must be at \
             least twice heartbeat_ms, and election_ms_max must be greater than election_ms_min"
        ));
    }

    // A master whose timing equals a profile follows the cluster's profile, and so it would
    // silently ignore these keys.
    let timing = Timing { heartbeat_ms, election_ms_min, election_ms_max };
    if overrides_timing(keys)
        && let Some(same) = Profile::from_timing(timing)
    {
        return contradiction(format!(
            "heartbeat_ms, election_ms_min and election_ms_max have the same values as the \
             profile {same}; remove them and set `profile: {same}` instead"
        ));
    }

    Ok(timing)
}

/// Returns whether the configuration sets the Raft heartbeat or election timeout explicitly.
fn overrides_timing(keys: &MasterKeys) -> bool {
    keys.heartbeat_ms.is_some() || keys.election_ms_min.is_some() || keys.election_ms_max.is_some()
}

/// Returns the files of the operator's certificate, if there is one. Fails if only its key is set.
fn api_tls(keys: &MasterKeys) -> Result<Option<CertificateFiles>, ConfigError> {
    let Some(certificate) = keys.api_tls_certificate_file.clone() else {
        if keys.api_tls_key_file.is_some() {
            return contradiction(
                "api_tls_key_file has no effect without `api_tls_certificate_file`; set both or \
                 remove it",
            );
        }
        return Ok(None);
    };

    let key = keys.api_tls_key_file.clone().unwrap_or_else(|| certificate.clone());
    Ok(Some(CertificateFiles { certificate, key }))
}

/// Returns the schedule of backups, or `None` if `backup_dir` is not set.
fn backup_plan(keys: &MasterKeys) -> Result<Option<BackupPlan>, ConfigError> {
    let Some(dir) = &keys.backup_dir else {
        if keys.backup_every_seconds.is_some() || keys.backup_keep.is_some() {
            return contradiction(
                "backup_every_seconds and backup_keep have no effect without `backup_dir`; set \
                 `backup_dir` or remove them",
            );
        }
        return Ok(None);
    };

    let every = Duration::from_secs(keys.backup_every_seconds.unwrap_or(3600));
    let keep = keys.backup_keep.unwrap_or(24) as usize;
    if every.is_zero() || keep == 0 {
        return contradiction(
            "backup_every_seconds and backup_keep must be at least 1; to turn off scheduled \
             backups, remove them and `backup_dir`",
        );
    }

    Ok(Some(BackupPlan { dir: dir.clone(), every, keep }))
}

/// Returns the receiver of remote write, if there is one. Fails if its options are invalid.
fn remote_write(keys: &MasterKeys) -> Result<Option<RemoteWrite>, ConfigError> {
    match keys.statistics_remote_write.as_ref().and_then(RemoteWrite::problem) {
        Some(problem) => contradiction(format!("in `statistics_remote_write`, {problem}")),
        None => Ok(keys.statistics_remote_write.clone()),
    }
}

/// Returns the options of salt-api, if it is on. Fails if they are invalid.
fn salt_api(keys: &MasterKeys) -> Result<Option<SaltApiConfig>, ConfigError> {
    match keys.salt_api.as_ref().and_then(SaltApiConfig::problem) {
        Some(problem) => contradiction(format!("in `salt_api`, {problem}")),
        None => Ok(keys.salt_api.clone()),
    }
}

/// Returns the settings of a new cluster: the defaults, with the `configured` ones applied.
fn initial_settings(configured: &ConfiguredSettings) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    for (name, value) in configured {
        match Settings::check_range(name, value) {
            Ok(()) => {}
            // This cause already names the invalid group.
            Err(SettingError::Value { cause, .. }) if name == "nodegroups" => {
                return contradiction(cause);
            }
            Err(error) => return contradiction(error.to_string()),
        }
        settings = settings.with(name, value).or_else(|error| contradiction(error.to_string()))?;
    }
    Ok(settings)
}

fn contradiction<T>(message: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Contradiction(message.into()))
}
