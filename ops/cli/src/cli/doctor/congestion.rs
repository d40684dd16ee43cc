//! Findings about masters and minions whose kernel refuses the configured `tcp_congestion`.

use super::Finding;
use super::hosts::warn_by_problem;
use saltern_api_types::{MemberStatus, MinionView};

const REMEDY: &str = "until this is fixed, transfers over long-distance or lossy links may be \
                      much slower; to keep the system's congestion control instead, set \
                      `tcp_congestion: system` on these hosts";

/// Returns one warning for each distinct error with which a kernel refused the configured TCP
/// congestion control, naming the affected hosts.
pub fn judge(masters: &[MemberStatus], minions: &[MinionView]) -> Vec<Finding> {
    let masters = masters.iter().map(|master| (master.name.as_str(), &master.congestion_refusal));
    let minions = minions.iter().map(|minion| (minion.id.as_str(), &minion.congestion_refusal));
    warn_by_problem("congestion", masters.chain(minions), REMEDY)
}
