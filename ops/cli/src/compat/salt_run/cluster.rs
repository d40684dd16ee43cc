//! The `cluster.*` runners, which describe the masters with the same field names as Salt's cluster
//! runner.

use super::RunnerArguments;
use crate::cli::{CliError, Session};
use saltern_wire::Value;
use saltern_wire::api::{ClusterStatus, MemberStatus};
use serde_json::json;

/// Executes the runner `cluster.<verb>` and returns its result and the exit code.
///
/// Fails if any arguments were passed, or if the cluster status cannot be read.
pub async fn run(
    verb: &str,
    arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    arguments.reject_unused()?;
    let response = session.client.get("/v1/cluster/status", "").await?;
    let master = response.master.clone();
    let status: ClusterStatus = session.unwrap_response(response)?;
    Ok((if verb == "members" { members(&status, &master) } else { ring_info(&status) }, 0))
}

/// Returns whether the master is a Raft voter.
fn is_voter(member: &MemberStatus) -> bool {
    matches!(member.role.as_str(), "leader" | "follower")
}

/// Builds the result of `cluster.members`. `master` is the name of the master that reported
/// `status`.
fn members(status: &ClusterStatus, master: &str) -> Value {
    let names_where = |predicate: &dyn Fn(&MemberStatus) -> bool| -> Vec<&str> {
        status
            .members
            .iter()
            .filter(|member| predicate(member))
            .map(|member| member.name.as_str())
            .collect()
    };

    let learners = names_where(&|member| !is_voter(member));
    let voters = names_where(&is_voter);
    json!({
        "leader_id": names_where(&|member| member.role == "leader").first(),
        "learner_count": learners.len(),
        "learners": learners,
        "membership_version": status.master_list.1,
        "node_id": master,
        "recently_demoted": [],
        "term": status.term,
        "unhealthy_voters": names_where(&|member| is_voter(member) && !member.reachable),
        "voter_count": voters.len(),
        "voters": voters,
    })
}

/// Builds the result of `cluster.ring_info`. Salt spreads keys over a hash ring, but here every
/// master holds all data, so the number of virtual nodes is 0.
fn ring_info(status: &ClusterStatus) -> Value {
    let nodes: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
    json!({
        "is_clustered": nodes.len() > 1,
        "node_count": nodes.len(),
        "nodes": nodes,
        "vnodes": 0,
    })
}
