//! Checks a master's configuration against the values with which it created or joined the cluster.
//!
//! A master's name, addresses, region and zone are stored in its certificates and in the signed
//! master list, where other masters and minions read them. With different values, the master would
//! listen where no peer connects. It therefore refuses to start, and explains how to change the
//! values.
//!
//! A change that concerns only this machine, such as a new `interface` with the same `advertise`,
//! is allowed.

use saltern_config::Config;
use saltern_consensus::pki::Credentials;
use saltern_system::disk::SystemDisk;
use saltern_wire::master::{Endpoints, MasterRecord, MasterState, Role};
use std::path::PathBuf;

/// The advice for changing a master's settings if the other masters have no majority without it,
/// and so cannot give it a new id.
const REPLACE_ADVICE: &str = "to change them, join a new master with the new values while this \
                              one runs, then remove this one with `saltern cluster remove` (it \
                              cannot rejoin, because the other masters have no quorum without \
                              it)";

/// A mismatch between a master's configuration and its data directory.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    /// The data directory belongs to a different master.
    #[error(
        "{dir} belongs to master {owner}, but this master is configured as {configured}; correct \
         `data_dir`, or set `id: {owner}` if this is that master (to rename a master, remove it \
         with `saltern cluster remove` and join with an empty directory)"
    )]
    Owner { dir: PathBuf, owner: String, configured: String },
    /// The cluster knows this master under different addresses, or a different region or zone.
    #[error(
        "this master's configuration differs from the values that it joined the cluster with: \
         {changes}; restore the old values; {remedy}"
    )]
    Settings { changes: String, remedy: String },
}

/// Checks that the data directory belongs to the master that `config` names.
///
/// Fails if it holds another master's credentials. Unreadable credentials are ignored here, because
/// the command itself reports them in more detail.
pub fn require_own_dir(config: &Config) -> Result<(), Mismatch> {
    match Credentials::load(&SystemDisk, &config.data_dir) {
        Ok(credentials) if credentials.name != config.id => Err(Mismatch::Owner {
            dir: config.data_dir.clone(),
            owner: credentials.name,
            configured: config.id.clone(),
        }),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Checks that the configured addresses, region and zone are those that the cluster knows.
///
/// Fails with the differences and advice on how to change them. `rejoin` is the `rejoin` command
/// line with this master's flags, for use in that advice.
pub fn require_same_settings(
    config: &Config,
    credentials: &Credentials,
    rejoin: &str,
) -> Result<(), Mismatch> {
    let known = settings(&credentials.endpoints, &credentials.region, &credentials.zone);
    let configured = settings(&config.endpoints(), &config.region, &config.zone);
    let differing = known.iter().zip(&configured).filter(|(known, configured)| known != configured);
    let changes: Vec<_> =
        differing.map(|((key, known), (_, now))| format!("`{key}: {known}` (now {now})")).collect();
    if changes.is_empty() {
        return Ok(());
    }

    // A rejoin enrols this master again under a new id. It needs a quorum without this master,
    // which takes at least two other voters.
    let is_other_voter = |peer: &&MasterRecord| {
        peer.id != credentials.master
            && peer.role == Role::Voter
            && peer.state != MasterState::Joining
    };
    let other_voters = credentials
        .master_list
        .verify(&credentials.ca)
        .map_or(0, |master_list| master_list.masters.iter().filter(is_other_voter).count());

    let remedy = if other_voters < 2 {
        REPLACE_ADVICE.to_owned()
    } else {
        format!(
            "or, to use the new values, run `{rejoin} --force` while the other masters have a \
             quorum"
        )
    };

    Err(Mismatch::Settings { changes: changes.join(", "), remedy })
}

/// Returns the values that the master list records for a master, each with its configuration key.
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
