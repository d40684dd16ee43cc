//! Findings about stock minions, and about the gateways through which the masters serve them.

use super::Finding;
use super::hosts::warn_by_problem;
use saltern_api_types::{GatewayState, MemberStatus, MinionView};
use saltern_wire::stock::MinionKind;
use saltern_wire::text::plural;

const CONFIG_REMEDY: &str = "these minions may lose returns or stay away when a master fails, and \
                             without `sign_pub_messages` they accept unsigned jobs; \
                             install the output of `saltern cluster gateway minion-config` on \
                             them, unset `process_count_max`, replace `state_queue: True` with a \
                             number, and restart salt-minion; `saltern minion list` shows all of \
                             them";

/// Returns a finding for the gateway of each reachable master, and the findings about the
/// configuration of stock minions. Returns nothing for a cluster that has neither.
pub fn judge(masters: &[MemberStatus], minions: &[MinionView]) -> Vec<Finding> {
    let has_stock = minions.iter().any(|minion| minion.kind == MinionKind::Stock);
    let has_gateway = masters.iter().any(|master| master.gateway.is_some());
    if !has_stock && !has_gateway {
        return Vec::new();
    }

    let reachable = masters.iter().filter(|master| master.reachable);
    let mut findings: Vec<Finding> = reachable.map(judge_master).collect();
    if !has_gateway {
        let text = "the cluster has stock minions, but no reachable master serves them";
        let remedy = "set `salt_gateway: true` on the masters, or delete those minions' keys";
        findings.push(Finding::error("gateway", "cluster", text, remedy));
    }
    findings.extend(judge_configurations(minions));
    findings
}

fn judge_master(master: &MemberStatus) -> Finding {
    let name = &master.name;
    let Some(ports) = &master.gateway else {
        let remedy = "set `salt_gateway: true` in its master.yaml and restart it";
        return Finding::warning("gateway", name, "it does not serve stock minions", remedy);
    };

    let text = ports.to_string();
    match ports.state {
        GatewayState::Listening | GatewayState::Draining => Finding::ok("gateway", name, text),
        GatewayState::NoKey if ports.error.is_none() => {
            let remedy = "take over the key of your Salt master with `saltern migrate import \
                          --role keys`, or generate a new one with `saltern cluster gateway init`";
            Finding::error("gateway", name, text, remedy)
        }
        GatewayState::NoKey => {
            let remedy = "this master cannot read the gateway's key; if no master can, store it \
                          again with `saltern migrate import --role keys --force`";
            Finding::error("gateway", name, text, remedy)
        }
        GatewayState::CannotBind => {
            let remedy = "stop the program that uses the port, such as salt-master, or change the \
                          salt_gateway keys in master.yaml; the master keeps trying";
            Finding::error("gateway", name, text, remedy)
        }
        GatewayState::NoQuorum | GatewayState::Starting => {
            let remedy = "the ports open when the master has caught up with a majority of the \
                          masters; if they stay closed, read its log";
            Finding::warning("gateway", name, text, remedy)
        }
    }
}

/// Returns one warning for each way in which connected stock minions differ from the recommended
/// configuration, and the number of those that have it.
fn judge_configurations(minions: &[MinionView]) -> Vec<Finding> {
    let mut problems = Vec::new();
    let mut recommended = 0_usize;
    let mut single = 0;
    for minion in minions {
        let Some(report) = minion.stock else { continue };
        let problem = match report.config {
            Some(config) if config.lacking().is_empty() => {
                recommended += 1;
                single += usize::from(!config.failover && minion.masters.len() == 1);
                continue;
            }
            Some(_) => format!("the configuration {}", report.config_text()),
            None => format!("the configuration is {}", report.config_text()),
        };
        problems.push((minion.id.as_str(), Some(problem)));
    }

    let problems = problems.iter().map(|(id, problem)| (*id, problem));
    let mut findings = warn_by_problem("stock_minions", problems, CONFIG_REMEDY);
    if recommended > 0 {
        let count = plural(recommended, "minion");
        let mut text = format!("{count} with the recommended configuration");
        if single > 0 {
            text += &format!(
                "; {single} connected to only one master, which needs a load balancer to \
                 survive the loss of that master"
            );
        }
        findings.push(Finding::ok("stock_minions", "cluster", text));
    }
    findings
}
