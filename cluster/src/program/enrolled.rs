//! Checks a master's configuration against what it was bootstrapped or joined with.
//!
//! Name, addresses, region and zone stand in its certificates and in the signed master list, where
//! masters and minions read them. A master that obeyed other values would listen where no peer
//! calls, so it refuses to start and says how they are changed. What concerns this machine only
//! (`interface` beside an unchanged `advertise`) takes effect.

use saltern_config::Config;
use saltern_consensus::pki::Credentials;
use saltern_pubsub::disk::SystemDisk;
use saltern_wire::master::{Endpoints, MasterRecord, MasterState, Role};
use std::path::PathBuf;

/// How a master changes whose peers have no majority without it, so that they cannot give it a
/// fresh id.
const REPLACE: &str = "the other masters are too few to enrol it anew, so to change that, \
                       join a new master with the new values while this one runs, \
                       and then remove this one (saltern cluster remove)";

/// Why a configuration does not fit its data directory.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    /// The directory is another master's.
    #[error(
        "{dir} belongs to the master {owner}, and this one is configured as {configured}: \
         correct `data_dir`, or set `id: {owner}` if this is that master. \
         To rename a master, remove it (saltern cluster remove) and join with an empty directory"
    )]
    Owner { dir: PathBuf, owner: String, configured: String },
    /// The master list holds other values.
    #[error(
        "the cluster knows this master with {changes}: configure what the cluster knows; {remedy}"
    )]
    Settings { changes: String, remedy: String },
}

/// Refuses the data directory of another master. Credentials that cannot be read are left to the
/// command, which says more of them.
pub fn require_own_dir(config: &Config) -> Result<(), Mismatch> {
    match Credentials::load(&SystemDisk, &config.data_dir) {
        Ok(held) if held.name != config.id => Err(Mismatch::Owner {
            dir: config.data_dir.clone(),
            owner: held.name,
            configured: config.id.clone(),
        }),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Refuses addresses, a region or a zone that the cluster does not know. `rejoin` is that command,
/// with this master's flags.
pub fn require_same_settings(
    config: &Config,
    held: &Credentials,
    rejoin: &str,
) -> Result<(), Mismatch> {
    let known = settings(&held.endpoints, &held.region, &held.zone);
    let configured = settings(&config.endpoints(), &config.region, &config.zone);
    let differing = known.iter().zip(&configured).filter(|(known, configured)| known != configured);
    let changes: Vec<_> =
        differing.map(|((key, known), (_, now))| format!("`{key}: {known}` (now {now})")).collect();
    if changes.is_empty() {
        return Ok(());
    }

    let votes = |peer: &&MasterRecord| {
        peer.id != held.master && peer.role == Role::Voter && peer.state != MasterState::Joining
    };
    let others = held
        .master_list
        .verify(&held.ca)
        .map_or(0, |master_list| master_list.masters.iter().filter(votes).count());

    let remedy = if others < 2 {
        REPLACE.to_owned()
    } else {
        format!(
            "or enrol it with the new values while the other masters have a quorum: \
             {rejoin} --force"
        )
    };

    Err(Mismatch::Settings { changes: changes.join(", "), remedy })
}

/// What the master list says of a master, by the keys of the configuration.
fn settings(endpoints: &Endpoints, region: &str, zone: &str) -> [(&'static str, String); 7] {
    [
        ("advertise", endpoints.session.host().to_string()),
        ("publish_port", endpoints.fanout.port().to_string()),
        ("ret_port", endpoints.session.port().to_string()),
        ("api_port", endpoints.api.port().to_string()),
        ("mesh_advertise", endpoints.mesh.to_string()),
        ("region", region.to_owned()),
        ("zone", zone.to_owned()),
    ]
}
