//! Findings about the transports of minions.

use super::Finding;
use super::hosts::warn_by_problem;
use saltern_api_types::{MinionView, Presence};
use saltern_wire::io::TransportKind;
use saltern_wire::text::plural;

const REMEDY: &str = "these minions use TCP instead of QUIC, so they reconnect when their address \
                      changes; they try QUIC again with their next session";

/// Returns one warning for each distinct reason why connected minions have fallen back to TCP, and
/// the number of minions on each transport. Returns nothing if no minion is configured for QUIC.
pub fn judge(minions: &[MinionView]) -> Vec<Finding> {
    let connected: Vec<_> = (minions.iter())
        .filter(|minion| minion.presence == Presence::Connected)
        .filter_map(|minion| Some((minion.id.as_str(), minion.transport.as_ref()?)))
        .collect();

    let fallbacks = connected.iter().map(|(id, transport)| (*id, &transport.fallback));
    let mut findings = warn_by_problem("transport", fallbacks, REMEDY);

    let over_quic = connected.iter().filter(|(_, each)| each.kind == TransportKind::Quic).count();
    if over_quic > 0 {
        let over_tcp = connected.len() - over_quic;
        let text =
            format!("{} over QUIC, {over_tcp} over ZeroMQ", plural(over_quic as u64, "minion"));
        findings.push(Finding::ok("transport", "minions", text));
    }
    findings
}
