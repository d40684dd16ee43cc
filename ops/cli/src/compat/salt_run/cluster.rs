//! `cluster.*`: the masters, under the names of Salt's cluster runner.

use super::Given;
use crate::cli::{CliError, Session};
use saltern_wire::Value;
use saltern_wire::api::{ClusterStatus, MemberStatus};
use serde_json::json;

/// The value of a runner, and the exit code.
pub async fn run(verb: &str, given: Given, session: &mut Session) -> Result<(Value, u8), CliError> {
    given.end()?;
    let answer = session.client.get("/v1/cluster/status", "").await?;
    let master = answer.master.clone();
    let status: ClusterStatus = session.fresh(answer)?;
    Ok((if verb == "members" { members(&status, &master) } else { ring(&status) }, 0))
}

/// Whether it votes.
fn votes(member: &MemberStatus) -> bool {
    matches!(member.role.as_str(), "leader" | "follower")
}

fn members(status: &ClusterStatus, master: &str) -> Value {
    let named = |is: &dyn Fn(&MemberStatus) -> bool| -> Vec<&str> {
        status
            .members
            .iter()
            .filter(|member| is(member))
            .map(|member| member.name.as_str())
            .collect()
    };

    let learners = named(&|member| !votes(member));
    let voters = named(&votes);
    json!({
        "leader_id": named(&|member| member.role == "leader").first(),
        "learner_count": learners.len(),
        "learners": learners,
        "membership_version": status.master_list.1,
        "node_id": master,
        "recently_demoted": [],
        "term": status.term,
        "unhealthy_voters": named(&|member| votes(member) && !member.reachable),
        "voter_count": voters.len(),
        "voters": voters,
    })
}

/// Salt spreads keys over a ring; here every master holds everything.
fn ring(status: &ClusterStatus) -> Value {
    let nodes: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
    json!({ "is_clustered": nodes.len() > 1, "node_count": nodes.len(), "nodes": nodes, "vnodes": 0 })
}
