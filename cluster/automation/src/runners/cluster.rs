//! The functions that describe the masters and the reactor, with Salt's field names.

use super::Reading;
use saltern_api_types::ApiError;
use saltern_model::automation::DefinitionKind;
use saltern_wire::master::MasterRecord;
use saltern_wire::{MasterId, Value};
use serde_json::json;

impl Reading<'_> {
    /// Runs `cluster.members`.
    pub(super) fn members(&self) -> Result<Value, ApiError> {
        let raft = self.runners.services()?.files.consensus().status();
        let (masters, version) = self.masters();
        let names_where = |predicate: &dyn Fn(MasterId) -> bool| -> Vec<String> {
            let matching = masters.iter().filter(|master| predicate(master.id));
            matching.map(|master| master.name.clone()).collect()
        };
        let member = |id: MasterId| raft.members.iter().find(|member| member.id == id);

        let voters = names_where(&|id| member(id).is_some_and(|member| member.voter));
        let learners = names_where(&|id| member(id).is_none_or(|member| !member.voter));
        let unhealthy =
            names_where(&|id| member(id).is_some_and(|member| member.voter && !member.reachable));
        let leader = names_where(&|id| raft.quorum.leader == Some(id)).pop();
        let own_name = names_where(&|id| id == self.runners.replica.id()).pop();
        Ok(json!({
            "leader_id": leader,
            "learner_count": learners.len(),
            "learners": learners,
            "membership_version": version,
            "node_id": own_name,
            "recently_demoted": [],
            "term": raft.quorum.term,
            "unhealthy_voters": unhealthy,
            "voter_count": voters.len(),
            "voters": voters,
        }))
    }

    /// Runs `cluster.ring_info`. Salt spreads keys over a hash ring, but here every master holds
    /// all data, so the number of virtual nodes is 0.
    pub(super) fn ring(&self) -> Value {
        let nodes: Vec<String> = self.masters().0.into_iter().map(|master| master.name).collect();
        json!({
            "is_clustered": nodes.len() > 1,
            "node_count": nodes.len(),
            "nodes": nodes,
            "vnodes": 0,
        })
    }

    /// Runs `config.values`. Salt returns its whole configuration, including passwords. This
    /// returns only what clients of salt-api read, and `reactor` only if the caller may see it.
    pub(super) fn configuration(&self) -> Result<Value, ApiError> {
        let mut values = json!({
            "id": self.tables.salt_master_id(),
            "nodegroups": self.tables.nodegroups().definitions(),
            // These are the defaults of `salt`, which no key of a master changes.
            "state_output": "full",
            "state_verbose": true,
        });
        if self.scope.is_unrestricted() {
            values["reactor"] = self.rules()?;
        }
        Ok(values)
    }

    /// Runs `reactor.list`, which returns one map from a tag to its files for each rule.
    pub(super) fn rules(&self) -> Result<Value, ApiError> {
        if !self.scope.is_unrestricted() {
            return Err(self.out_of_scope("the reactor's rules"));
        }

        let mut rules = Vec::new();
        for automation in self.tables.automations() {
            if let DefinitionKind::Rule(rule) = automation.definition.kind {
                rules.push(json!({ (rule.tag): rule.files }));
            }
        }
        Ok(rules.into())
    }

    /// Returns the masters and the version of their list.
    fn masters(&self) -> (Vec<MasterRecord>, u64) {
        let master_list = self.tables.decoded_master_list();
        master_list.map(|list| (list.masters, list.version)).unwrap_or_default()
    }
}
