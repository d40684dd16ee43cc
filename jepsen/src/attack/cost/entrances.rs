//! Lists the entrances for expensive inputs. An entrance is a route or a minion's call that takes
//! an input whose processing cost the sender controls.
//!
//! The lists cannot fall behind the code. A new route fails the test below until it is classified,
//! and a new call does not compile until it has an arm in [`entrance_of_call`]. An attack run fails
//! unless it has sent each kind of input through every entrance that is listed for that kind.

use saltern_wire::session::Call;

/// A kind of input that can be small and still be expensive for a master to process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpensiveInput {
    /// A target, a glob or a regular expression.
    Target,
    /// A request that makes the master render pillar.
    Pillar,
    /// A commit that the master imports.
    Commit,
}

/// The name under which reports list a minion's `MineGet` call, whose target can be expensive to
/// evaluate.
const MINE_GET: &str = "call MineGet";
const MINE_REPORT: &str = "call MineReport";
const PEER: &str = "call Peer";
const PILLAR: &str = "call Pillar";

impl ExpensiveInput {
    /// Returns the HTTP routes and the minions' session calls through which this kind of expensive
    /// input can reach a master. The constants name session calls.
    pub fn entrances(self) -> &'static [&'static str] {
        match self {
            Self::Target => &[
                MINE_GET,
                MINE_REPORT,
                PEER,
                "POST /v1/jobs",
                "GET /v1/jobs",
                "GET /v1/mine",
                "POST /v1/preview",
                "GET /v1/statistics",
                "GET /v1/statistics/top",
                "GET /v1/hosts",
                "GET /v1/inventory.csv",
                "GET /v1/inventory.json",
                "POST /v1/runners",
                "GET /v1/audit",
                "GET /v1/event-history",
                "POST /v1/keys/accept",
                "POST /v1/keys/reject",
                "POST /v1/keys/delete",
                "POST /v1/tokens",
                "POST /v1/access",
                "POST /v1/secrets",
                "POST /v1/enrolments",
                "POST /v1/freezes",
                "POST /v1/freezes/lift",
                "POST /v1/automations",
                "POST /v1/reactor/try",
                "GET /ui/run",
                "POST /ui/run",
                "POST /ui/plan",
                "POST /ui/tokens",
                "GET /ui/audit",
                "POST /ui/freezes/change",
                "GET /ui/mine",
                "GET /ui/minions",
                "GET /ui/inventory",
                "GET /ui/statistics",
                "GET /ui/jobs",
                "GET /ui/keys",
                "GET /ui/events",
            ],
            Self::Pillar => &[
                PILLAR,
                "POST /v1/jobs",
                "POST /v1/runners",
                "GET /v1/minions/{id}/pillar",
                "GET /ui/minions/{id}/pillar",
                "GET /v1/pillar",
                "POST /v1/preview",
            ],
            Self::Commit => &[
                "POST /v1/files/offer",
                "POST /v1/files/push",
                "POST /v1/files/update",
                "POST /v1/preview",
                "POST /git/{tree}/{service}",
                "POST /git/update",
            ],
        }
    }
}

/// Returns the name under which `call` is listed as a way to send an expensive input. Returns
/// `None` if the call's cost is bounded by its length.
pub fn entrance_of_call(call: &Call) -> Option<&'static str> {
    match call {
        Call::MineGet { .. } => Some(MINE_GET),
        Call::MineReport(_) => Some(MINE_REPORT),
        Call::Peer(_) => Some(PEER),
        Call::Pillar(_) => Some(PILLAR),
        Call::Accept(_)
        | Call::ClaimSlot(_)
        | Call::Return(_)
        | Call::Facts(_)
        | Call::Files(_)
        | Call::Plan(_)
        | Call::Freeze { .. }
        | Call::Events(_)
        | Call::CheckEventTag(_)
        | Call::TemplateAnswers(_)
        | Call::ScheduledRun { .. }
        | Call::Statistics(_)
        | Call::Startup(..) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attack::permissions::{routes, routes_in};
    use std::collections::BTreeSet;

    /// The routes that take no target, import no commit and render no pillar.
    const OTHER_ROUTES: &[&str] = &[
        "GET /v1/openapi.json",
        "GET /v1/whoami",
        "GET /v1/login",
        "POST /v1/login",
        "POST /v1/login/device",
        "POST /v1/login/device/poll",
        "POST /v1/logout",
        "GET /v1/access",
        "GET /v1/keys",
        "GET /v1/enrolments",
        "DELETE /v1/enrolments/{id}",
        "GET /v1/gateway",
        "POST /v1/gateway/init",
        "POST /v1/gateway/rotate",
        "POST /v1/gateway/key",
        "POST /v1/gateway/minion-keys",
        "GET /v1/jobs/{jid}",
        "GET /v1/jobs/{jid}/events",
        "GET /v1/jobs/{jid}/history",
        "GET /v1/jobs/{jid}/output",
        "POST /v1/jobs/{jid}/pause",
        "POST /v1/jobs/{jid}/resume",
        "POST /v1/jobs/{jid}/kill",
        "GET /v1/jobs/{jid}/changes",
        "GET /v1/drift",
        "GET /v1/hosts/{id}",
        "GET /v1/hosts/{id}/state-runs",
        "GET /v1/hosts/{id}/grain-changes",
        "GET /v1/minions",
        "GET /v1/minions/{id}",
        "GET /v1/minions/{id}/statistics",
        "POST /v1/minions/{id}/labels",
        "POST /v1/minions/{id}/park",
        "POST /v1/minions/{id}/switch",
        "GET /v1/secrets",
        "POST /v1/secrets/delete",
        "GET /v1/files/environments",
        "GET /v1/files/log",
        "GET /v1/files/list",
        "GET /v1/files/content",
        "GET /v1/files/diff",
        "POST /v1/files/remove",
        "POST /v1/files/rollback",
        "POST /v1/files/resume",
        "GET /v1/machines",
        "POST /v1/machines/operations",
        "GET /v1/machines/operations/{jid}",
        "GET /v1/rollouts",
        "POST /v1/rollouts",
        "POST /v1/rollouts/preview",
        "GET /v1/rollouts/{jid}",
        "POST /v1/rollouts/{jid}/approve",
        "POST /v1/rollouts/{jid}/pause",
        "POST /v1/rollouts/{jid}/resume",
        "POST /v1/rollouts/{jid}/kill",
        "POST /v1/rollouts/{jid}/dismiss",
        "GET /ui/rollouts",
        "GET /ui/rollouts/{jid}",
        "GET /ui/rollouts/{jid}/change",
        "POST /ui/rollouts/{jid}/change",
        "GET /v1/binaries",
        // Only admins may call this route. It stores a single file, and traverses no tree.
        "POST /v1/binaries/{sha256}",
        "DELETE /v1/binaries/{sha256}",
        "GET /v1/commands",
        // This route never matches its target, and compiles it within the small budget.
        "POST /v1/commands",
        "GET /v1/commands/{name}",
        "DELETE /v1/commands/{name}",
        "POST /ui/commands",
        "GET /ui/commands/{name}/delete",
        "POST /ui/commands/{name}/delete",
        "GET /ui/plan",
        "GET /ui/plans/{jid}/apply",
        // This route needs a plan. It hands its target to the same function as `POST /ui/plan`.
        "POST /ui/plans/{jid}/apply",
        "GET /ui/plans/{jid}/rollout",
        "POST /ui/plans/{jid}/rollout",
        "GET /ui/tokens",
        "GET /ui/tokens/{id}/revoke",
        "POST /ui/tokens/{id}/revoke",
        "GET /ui/secrets",
        "GET /v1/freezes",
        "GET /ui/freezes",
        "GET /v1/holds",
        "GET /v1/windows",
        "GET /ui/windows",
        "GET /v1/automations",
        "GET /v1/automations/{id}",
        "POST /v1/automations/{id}/pause",
        "POST /v1/automations/{id}/resume",
        "GET /v1/automations/{id}/reactions",
        "POST /v1/automations/{id}/retry",
        "POST /v1/automations/{id}/run",
        "POST /v1/automations/{id}/reset",
        "GET /v1/reactor/config",
        "GET /v1/reactor/warnings",
        "GET /v1/orchestrations",
        "GET /v1/orchestrations/{jid}",
        "GET /v1/orchestrations/{jid}/result",
        "POST /v1/orchestrations/{jid}/pause",
        "POST /v1/orchestrations/{jid}/resume",
        "POST /v1/orchestrations/{jid}/kill",
        "GET /ui/machines",
        "GET /ui/machines/operations/{jid}",
        "GET /ui/machines/change",
        "POST /ui/machines/change",
        "GET /ui/orchestrations",
        "GET /ui/orchestrations/{jid}",
        "GET /ui/orchestrations/{jid}/change",
        "POST /ui/orchestrations/{jid}/change",
        "GET /v1/events/{id}",
        "GET /ui/events/{id}",
        "GET /ui/reactor",
        "GET /ui/schedules",
        "GET /ui/returners",
        "GET /ui/peers",
        "GET /ui/automations/{id}",
        "POST /ui/automations/{id}/change",
        "POST /v1/moves",
        "GET /v1/cluster/status",
        "GET /v1/cluster/forecast",
        "GET /v1/cluster/secrets",
        "POST /v1/cluster/join-token",
        "POST /v1/cluster/join",
        "POST /v1/cluster/members",
        "POST /v1/cluster/transfer-leader",
        "POST /v1/cluster/activate-level",
        "POST /v1/cluster/discard-row",
        "POST /v1/cluster/confirm-clock",
        "POST /v1/cluster/rotate-secrets",
        "POST /v1/master/stop",
        "GET /v1/config",
        "PUT /v1/config/{name}",
        "GET /v1/drill",
        "POST /v1/drill",
        "GET /v1/drills",
        "GET /v1/drills/{name}",
        "POST /v1/drills/{name}",
        "GET /v1/tokens",
        "DELETE /v1/tokens/{id}",
        "GET /v1/events",
        "POST /v1/events",
        "GET /v1/webhooks",
        "POST /v1/webhooks",
        "DELETE /v1/webhooks/{name}",
        "POST /hook/{name}",
        "POST /hook/{name}/",
        "POST /hook/{name}/{*path}",
        "GET /v1/snapshot",
        "GET /metrics",
        "GET /metrics/hosts/{id}",
        "GET /v1/discovery",
        "GET /readyz",
        "GET /livez",
        "GET /ui/",
        "GET /ui/minions/{id}",
        "GET /ui/minions/{id}/states",
        "GET /ui/minions/{id}/jobs",
        "GET /ui/minions/{id}/grains",
        "GET /ui/minions/{id}/mine",
        "GET /ui/minions/{id}/schedules",
        "GET /ui/minions/{id}/connection",
        "GET /ui/jobs/{jid}",
        "GET /ui/jobs/{jid}/{minion}",
        "GET /ui/drift",
        "GET /ui/files",
        "GET /ui/drills",
        "GET /ui/drills/{name}",
        "GET /ui/jobs/{jid}/change",
        "POST /ui/jobs/{jid}/change",
        "GET /ui/keys/decide",
        "POST /ui/keys/decide",
        "GET /ui/stream/events",
        "GET /ui/stream/jobs/{jid}",
        "GET /ui/stream/jobs/{jid}/output",
        "POST /ui/logout",
        "POST /ui/login",
        "GET /ui/login",
        "POST /ui/login/password",
        "GET /ui/login/oidc",
        "GET /ui/login/oidc/callback",
        "GET /ui/asset/{name}",
        "GET /",
        "GET /ui",
        "GET /git/{tree}/info/refs",
    ];

    #[test]
    fn every_route_is_classified() {
        let mut served = BTreeSet::new();
        for (path, handlers) in
            routes().chain(routes_in(include_str!("../../../../cluster/api/src/routes/git.rs")))
        {
            for method in ["GET", "POST", "PUT", "DELETE"] {
                if handlers.contains(&format!("{}(", method.to_lowercase())) {
                    served.insert(format!("{method} {path}"));
                }
            }
        }

        // Every served route must be listed, either as an entrance or as harmless.
        let entrances = [ExpensiveInput::Target, ExpensiveInput::Pillar, ExpensiveInput::Commit]
            .into_iter()
            .flat_map(ExpensiveInput::entrances);
        let listed = entrances.filter(|name| !name.starts_with("call ")).chain(OTHER_ROUTES);
        let listed: BTreeSet<String> = listed.map(|name| (*name).to_owned()).collect();

        let differing: Vec<&String> = served.symmetric_difference(&listed).collect();
        assert!(
            differing.is_empty(),
            "add these to `ExpensiveInput::entrances` or OTHER_ROUTES, or remove them: \
             {differing:#?}"
        );
    }
}
