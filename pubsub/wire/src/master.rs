//! The masters of a cluster: their certificates, and the signed master list that minions obey.

use crate::codec::Encoded;
use crate::crypto::identity::Statement;
use crate::crypto::{PublicKey, Signed};
use crate::id::{ClusterId, MasterId};
use crate::io::Address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A statement that a public key belongs to a master of a cluster. The cluster's CA signs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The cluster that the master belongs to.
    pub cluster: ClusterId,
    /// The id of the master.
    pub master: MasterId,
    /// The human-readable name of the master.
    pub name: String,
    /// The master's public identity key.
    pub public_key: PublicKey,
    /// The cluster's generation when the certificate was issued.
    pub generation: u64,
}

impl Encoded for Certificate {
    const KIND: u8 = 20;
}

impl Statement for Certificate {
    const CONTEXT: &'static str = "saltern master certificate";
}

/// The network addresses of a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoints {
    /// The address from which the master broadcasts to minions (the fan-out). The default port is
    /// 4505.
    pub fanout: Address,
    /// The address for minion sessions. The default port is 4506.
    pub session: Address,
    /// The address for connections from other masters. The default port is 4510.
    pub mesh: Address,
    /// The address of the HTTP API for operators. The default port is 4511.
    pub api: Address,
}

impl Endpoints {
    /// Returns the first host among these addresses that ends in `.saltern`, if any.
    ///
    /// Such names are reserved, because masters identify each other by them in TLS. A master with
    /// such a host in its certificate could impersonate another master.
    pub fn reserved_host(&self) -> Option<&str> {
        let mut hosts =
            [&self.fanout, &self.session, &self.mesh, &self.api].into_iter().map(Address::host);
        hosts.find(|host| host.to_ascii_lowercase().trim_end_matches('.').ends_with(".saltern"))
    }
}

/// The lifecycle stage of a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MasterState {
    /// The master has a certificate and is catching up with the Raft log.
    Joining,
    /// The master is a voter or a learner, publishes jobs and accepts minion sessions.
    Active,
    /// The master is moving its minions to other masters.
    Draining,
}

/// The Raft role that an operator has requested for a master. The leader changes the membership to
/// match, as far as the limit on voters allows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The master becomes a voter once it has caught up, provided that there are fewer than
    /// [`VOTERS_MAX`] voters.
    #[default]
    Voter,
    /// The master never votes. It replicates the log, publishes jobs, accepts minion sessions and
    /// serves reads.
    Learner,
}

impl Role {
    /// Returns whether this is the default role, `Voter`, which is omitted when serializing.
    fn is_ordinary(&self) -> bool {
        *self == Self::Voter
    }
}

/// One master in the master list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterRecord {
    /// The master's Raft node id, which is never reused.
    pub id: MasterId,
    /// The master's name, which is unique in the cluster.
    pub name: String,
    /// The master's lifecycle stage.
    pub state: MasterState,
    /// The master's network addresses.
    pub endpoints: Endpoints,
    /// The master's region: a failure domain about the size of a country.
    pub region: String,
    /// The master's zone: a failure domain about the size of a building.
    pub zone: String,
    /// The master's share of minions, relative to other masters that are equally close to those
    /// minions. The default is 100.
    pub weight: u32,
    /// The master's certificate, signed by the cluster's CA.
    pub certificate: Signed<Certificate>,
    /// A copy of the key in `certificate`, so that readers do not have to decode the certificate
    /// each time.
    pub public_key: PublicKey,
    /// The Raft role requested for the master.
    #[serde(default, skip_serializing_if = "Role::is_ordinary")]
    pub role: Role,
}

/// The list of all masters of a cluster, signed by the cluster's CA. A minion stores the newest
/// list that it has seen, and obeys only the masters in that list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterList {
    /// The cluster that the masters belong to.
    pub cluster: ClusterId,
    /// The cluster's generation. It increases on restore and recovery, which fences off all masters
    /// of older generations.
    pub generation: u64,
    /// The version of the list. It increases with every change within a generation.
    pub version: u64,
    /// The masters, ordered by id.
    pub masters: Vec<MasterRecord>,
    /// The clusters that this cluster was restored from, most recent first. A minion of one of
    /// those clusters switches to this list if its generation is higher than that of the minion's
    /// list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub succeeds: Vec<ClusterId>,
    /// The masters that have left the cluster, oldest first. Minions no longer obey them, but still
    /// run the jobs that they signed before leaving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<RetiredMaster>,
}

/// A master that has left the cluster, with the key that verifies the jobs it signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredMaster {
    /// The master's Raft node id.
    pub id: MasterId,
    /// The master's public identity key.
    pub public_key: PublicKey,
}

/// The maximum number of retired masters in a master list. A job waits at most a week for a minion,
/// and replacing more masters than this within a week is not expected.
pub const RETIRED_MAX: usize = 16;

impl Encoded for MasterList {
    const KIND: u8 = 21;
}

impl Statement for MasterList {
    const CONTEXT: &'static str = "saltern directory";
}

impl MasterList {
    /// Returns the id that the cluster had when it was founded, which no restore changes.
    pub fn founding_cluster(&self) -> ClusterId {
        self.succeeds.last().copied().unwrap_or(self.cluster)
    }

    /// Returns the current master with this id, or `None` if the list has no such master.
    pub fn master(&self, id: MasterId) -> Option<&MasterRecord> {
        self.masters.iter().find(|master| master.id == id)
    }

    /// Returns the key that verifies jobs signed by the current or retired master `id`, or `None`
    /// if that master is unknown.
    ///
    /// A retired master's signature may be trusted only for a job that is in the replicated state.
    pub fn signer(&self, id: MasterId) -> Option<&PublicKey> {
        let retired = || {
            self.retired.iter().find(|retired| retired.id == id).map(|retired| &retired.public_key)
        };
        self.master(id).map(|master| &master.public_key).or_else(retired)
    }

    /// Removes the master `id` from the list and returns its record, or `None` if it is not in the
    /// list.
    ///
    /// The master's key is added to `retired`, so that the jobs it signed can still be verified.
    /// Only the newest [`RETIRED_MAX`] such keys are retained.
    pub fn retire(&mut self, id: MasterId) -> Option<MasterRecord> {
        let index = self.masters.iter().position(|master| master.id == id)?;
        let removed = self.masters.remove(index);
        self.retired.push(RetiredMaster { id, public_key: removed.public_key });
        let excess = self.retired.len().saturating_sub(RETIRED_MAX);
        self.retired.drain(..excess);
        Some(removed)
    }

    /// Returns whether a minion that holds the master list `other` should replace it with this
    /// list.
    ///
    /// This list must either be a newer list of the same cluster, or belong to a cluster that was
    /// restored from `other`'s cluster and has a higher generation. Requiring a higher generation
    /// ensures that a minion never switches back.
    pub fn replaces(&self, other: &Self) -> bool {
        if self.cluster == other.cluster {
            return (self.generation, self.version) > (other.generation, other.version);
        }
        self.succeeds.contains(&other.cluster) && self.generation > other.generation
    }
}

/// The maximum number of Raft voters. Additional masters remain learners, because more voters would
/// make every write wait for more disks.
pub const VOTERS_MAX: usize = 5;

/// Returns the number of voters that form a majority of `voters`.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the name of the master `id` for display, or `master <id>` if it is not in `master_list`.
pub fn master_name(master_list: Option<&MasterList>, id: MasterId) -> String {
    master_list
        .and_then(|master_list| master_list.master(id))
        .map_or_else(|| format!("master {id}"), |record| record.name.clone())
}

#[cfg(test)]
saltern_formats::fixtures!(
    crate::codec,
    "wire-certificate" => Certificate,
    "wire-master-list" => MasterList,
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cast;
    use crate::crypto::Identity;

    /// Returns a master list without masters. Each cluster id is given as a single repeated byte.
    fn master_list(cluster: u8, generation: u64, version: u64, succeeds: &[u8]) -> MasterList {
        let id = |byte: &u8| ClusterId::from_bytes([*byte; 16]);
        MasterList {
            cluster: id(&cluster),
            generation,
            version,
            masters: vec![],
            succeeds: succeeds.iter().map(id).collect(),
            retired: vec![],
        }
    }

    #[test]
    fn only_a_newer_or_successor_list_replaces_a_master_list() {
        // The arguments are the cluster, generation, version and the clusters it was restored from.
        let old = master_list(1, 3, 9, &[]);
        for (new, should_replace) in [
            (master_list(1, 3, 10, &[]), true),
            (master_list(1, 4, 1, &[]), true),
            (master_list(1, 3, 9, &[]), false),
            (master_list(1, 2, 99, &[]), false),
            (master_list(2, 4, 1, &[1]), true),
            (master_list(3, 5, 1, &[2, 1]), true),
            (master_list(2, 3, 99, &[1]), false),
            (master_list(2, 4, 1, &[]), false),
            (master_list(2, 4, 1, &[3]), false),
        ] {
            assert_eq!(new.replaces(&old), should_replace, "{new:?}");
            assert!(!should_replace || !old.replaces(&new), "the old list replaces {new:?}");
        }
    }

    #[test]
    fn empty_succeeds_and_retired_are_omitted_from_the_encoding() {
        let bytes = crate::encode(&master_list(1, 3, 9, &[]));
        assert!(!bytes.windows(8).any(|window| window == b"succeeds"));
        assert!(!bytes.windows(7).any(|window| window == b"retired"));
        assert_eq!(crate::decode::<MasterList>(&bytes), Ok(master_list(1, 3, 9, &[])));
        let bytes = crate::encode(&master_list(2, 4, 1, &[1]));
        assert_eq!(crate::decode::<MasterList>(&bytes), Ok(master_list(2, 4, 1, &[1])));
    }

    /// Returns the record of an active voter with a self-signed certificate.
    fn record(id: u64) -> MasterRecord {
        let identity = Identity::from_seed([cast::saturating::<u8>(id); 32]);
        let public_key = identity.public_key();
        let cluster = ClusterId::from_bytes([1; 16]);
        let certificate = Certificate {
            cluster,
            master: MasterId(id),
            name: format!("m{id}"),
            public_key,
            generation: 1,
        };

        let localhost = |port| Address::new("127.0.0.1", port);
        MasterRecord {
            id: MasterId(id),
            name: format!("m{id}"),
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout: localhost(4505),
                session: localhost(4506),
                mesh: localhost(4510),
                api: localhost(4511),
            },
            region: "eu".into(),
            zone: "a".into(),
            weight: 100,
            certificate: Signed::new(&certificate, &identity),
            public_key,
            role: Role::Voter,
        }
    }

    #[test]
    fn a_retired_master_is_remembered_only_as_a_job_signer() {
        let masters = vec![record(1), record(2)];
        let mut master_list = MasterList { masters, ..master_list(1, 1, 1, &[]) };
        let key = record(2).public_key;

        // A retired master is no longer listed, but its key is still available.
        assert_eq!(master_list.retire(MasterId(2)).map(|removed| removed.name), Some("m2".into()));
        assert_eq!(
            (master_list.master(MasterId(2)), master_list.signer(MasterId(2))),
            (None, Some(&key))
        );
        assert_eq!(
            (master_list.retire(MasterId(2)), master_list.signer(MasterId(3))),
            (None, None)
        );

        // Retiring many more masters evicts the oldest key.
        for id in 3..40 {
            master_list.masters.push(record(id));
            master_list.retire(MasterId(id));
        }

        assert_eq!(
            (master_list.retired.len(), master_list.signer(MasterId(2))),
            (RETIRED_MAX, None),
            "the oldest key is evicted at the limit"
        );
    }
}
