//! Builders of master lists and Raft group states for the membership tests.

use saltern_consensus::raft::LeaderState;
use saltern_consensus::replica::memory::certificate;
use saltern_wire::MasterId;
use saltern_wire::io::Address;
use saltern_wire::master::{Endpoints, MasterList, MasterRecord, MasterState, Role};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn ids(ids: &[u64]) -> BTreeSet<MasterId> {
    ids.iter().copied().map(MasterId).collect()
}

/// Returns a master list at version 7 in which `voters` and `learners` have those desired roles.
/// All masters are active, are in the region `eu`, and are named `m<id>`.
pub(super) fn master_list(voters: &[u64], learners: &[u64]) -> MasterList {
    let record = |id: u64, role: Role| {
        let address = |port| Address::new(format!("m{id}"), port);
        MasterRecord {
            id: MasterId(id),
            name: format!("m{id}"),
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout: address(4505),
                session: address(4506),
                mesh: address(4510),
                api: address(4511),
            },
            region: "eu".into(),
            zone: "a".into(),
            weight: 100,
            certificate: certificate(id),
            public_key: saltern_consensus::replica::memory::master_key(id).public_key(),
            role,
        }
    };

    let voters = voters.iter().map(|id| record(*id, Role::Voter));
    let mut masters: Vec<_> =
        voters.chain(learners.iter().map(|id| record(*id, Role::Learner))).collect();
    masters.sort_by_key(|master| master.id);

    MasterList {
        cluster: saltern_consensus::replica::memory::CLUSTER,
        generation: 1,
        version: 7,
        masters,
        succeeds: vec![],
        retired: vec![],
    }
}

/// Returns the state of a Raft group that master 1 leads and in which every member has caught up.
pub(super) fn group(voters: &[u64], learners: &[u64]) -> LeaderState {
    let matched = voters.iter().chain(learners).map(|id| (MasterId(*id), Some(10_000)));
    LeaderState {
        leader: Some(MasterId(1)),
        is_self: true,
        term: 3,
        quorum_age: None,
        last_log: 10_000,
        applied: 10_000,
        voters: ids(voters),
        learners: ids(learners),
        joint: false,
        membership_index: 1,
        matched: matched.collect::<BTreeMap<_, _>>(),
        stopped: None,
    }
}

/// Applies `change` to the record of the master `id` in `master_list`.
pub(super) fn edit_master(
    master_list: &mut MasterList,
    id: u64,
    change: impl Fn(&mut MasterRecord),
) {
    master_list.masters.iter_mut().filter(|master| master.id == MasterId(id)).for_each(change);
}
