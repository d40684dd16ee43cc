//! Routes for liveness probes, readiness probes and metrics scrapers.
//!
//! `/livez` only shows that the process responds. It depends on nothing else, because restarting a
//! master that has lost its quorum would make things worse. `/readyz` shows whether operators and
//! minions should be sent to this master.

use crate::http::Operator;
use crate::http::error::HttpError;
use crate::routes::Api;
use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use saltern_api_types::{ApiErrorCode, GatewayPorts, GatewayState};
use saltern_consensus::handle::RaftStatus;
use saltern_consensus::space::{DiskSpace, SpaceLevel};
use saltern_wire::master::MasterState;
use std::fmt::Write;
use std::sync::Arc;

/// The maximum number of log entries by which a master may lag and still be ready. A busy cluster
/// lags by this much in normal operation, and catching up takes well under a second.
const LAG_READY_MAX: u64 = 1000;

/// The result of one readiness check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadinessCheck {
    /// The name of the check, as shown by `/readyz`.
    pub name: &'static str,
    /// The reason why the check failed, or `None` if it passed.
    pub failure: Option<String>,
}

/// Handles `GET /livez`: always responds with `ok`.
pub async fn livez() -> &'static str {
    "ok\n"
}

/// Handles `GET /readyz`: responds with success only if all readiness checks pass. With the query
/// parameter `verbose`, the response lists every check by name.
pub async fn readyz(State(api): State<Arc<Api>>, uri: Uri) -> Response {
    let own_state = api
        .master_list()
        .and_then(|master_list| master_list.master(api.consensus.id()).map(|master| master.state));
    let mut checks =
        readiness_checks(&api.consensus.status(), own_state, &api.consensus.space().disk_space());
    checks.extend(api.gateway.iter().map(|gateway| gateway_check(&gateway.ports())));
    let failures: Vec<String> = checks
        .iter()
        .filter_map(|check| Some(format!("{}: {}", check.name, check.failure.as_ref()?)))
        .collect();

    let verbose = uri.query().is_some_and(|query| {
        query.split('&').any(|part| part.split('=').next() == Some("verbose"))
    });
    match (verbose, failures.is_empty()) {
        (true, ready) => {
            let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            (status, format_checks(&checks)).into_response()
        }
        (false, true) => "ok\n".into_response(),
        (false, false) => {
            let message = format!("not ready: {}", failures.join("; "));
            HttpError::new(ApiErrorCode::NoQuorum, message).into_response()
        }
    }
}

/// Runs the readiness checks: this master has contact with a quorum, has caught up with the log, is
/// not draining, and has enough disk space.
///
/// `own_state` is this master's state in the master list, or `None` if it is not listed.
pub fn readiness_checks(
    raft: &RaftStatus,
    own_state: Option<MasterState>,
    disk: &DiskSpace,
) -> Vec<ReadinessCheck> {
    let quorum_failure = (!raft.quorum.fresh).then(|| match raft.quorum.stale_ms {
        Some(ms) => format!("no contact with a majority of the masters for {ms} ms"),
        None => "no contact with a majority of the masters".into(),
    });

    // The lag is the number of entries between the newest in any master's log and the last one
    // applied here.
    let newest =
        raft.members.iter().filter_map(|member| member.last_log).chain([raft.last_log]).max();
    let lag = newest.unwrap_or(0).saturating_sub(raft.applied);
    let lag_failure = match own_state {
        None => Some(
            "this master is not in its own copy of the master list; it has not caught up yet, or \
             was removed"
                .into(),
        ),
        Some(MasterState::Joining) => Some("this master is still joining the cluster".into()),
        Some(MasterState::Active | MasterState::Draining) if lag > LAG_READY_MAX => Some(format!(
            "this master is {lag} log entries behind, which exceeds the limit of {LAG_READY_MAX}"
        )),
        Some(MasterState::Active | MasterState::Draining) => None,
    };

    let draining_failure = (own_state == Some(MasterState::Draining)).then(|| {
        "this master is drained and accepts no minions; undo this with `saltern cluster undrain`"
            .to_owned()
    });

    // With a critically full disk the master accepts no jobs, so operators should not be sent to
    // it. Job returns wait on the minions meanwhile.
    let disk_failure = (disk.level() >= SpaceLevel::Critical).then(|| {
        let mib = |bytes: u64| bytes / (1024 * 1024);
        format!(
            "only {} MiB of disk space is free, which is less than the reserve of {} MiB; free up \
             space on the disk of the data directory",
            mib(disk.free_bytes),
            mib(disk.reserve_bytes)
        )
    });

    vec![
        ReadinessCheck { name: "quorum", failure: quorum_failure },
        ReadinessCheck { name: "caught_up", failure: lag_failure },
        ReadinessCheck { name: "not_draining", failure: draining_failure },
        ReadinessCheck { name: "disk_space", failure: disk_failure },
    ]
}

/// Checks that the ports for stock minions are open.
///
/// The check also passes while the cluster has no gateway key. No other master would do better, and
/// an operator needs the API to store a key.
fn gateway_check(ports: &GatewayPorts) -> ReadinessCheck {
    let is_ready = match ports.state {
        GatewayState::Listening => true,
        GatewayState::NoKey => ports.error.is_none(),
        GatewayState::NoQuorum
        | GatewayState::Starting
        | GatewayState::Draining
        | GatewayState::CannotBind => false,
    };
    let failure = (!is_ready).then(|| {
        format!(
            "the ports for stock minions are closed ({}); see `saltern cluster gateway status`",
            ports.state
        )
    });
    ReadinessCheck { name: "gateway", failure }
}

/// Formats the checks for `/readyz?verbose`, one on each line.
fn format_checks(checks: &[ReadinessCheck]) -> String {
    let mut text = String::new();
    for check in checks {
        // Writing to a String does not fail.
        let _ = match &check.failure {
            None => writeln!(text, "[+] {} ok", check.name),
            Some(fault) => writeln!(text, "[-] {} failed: {fault}", check.name),
        };
    }
    text
}

/// Handles `GET /metrics`: returns all metrics in the OpenMetrics text format.
pub async fn metrics(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> Response {
    let (statuses, minions, stalled) = tokio::join!(
        super::metrics::automation_statuses(&api),
        super::metrics::count_minions(&api, operator.scope.clone()),
        super::metrics::find_stalled_work(&api, operator.scope.clone())
    );
    match api.metrics.render(&api, &operator.scope, &statuses, minions, stalled.as_ref()) {
        Ok(text) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], text).into_response()
        }
        Err(error) => HttpError::new(
            ApiErrorCode::Internal,
            format!("cannot encode the metrics: {error}; this is a bug, please report it"),
        )
        .into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_ports_for_stock_minions_make_a_master_unready() {
        let is_ready = |state, error: Option<&str>| {
            let ports = GatewayPorts {
                state,
                interface: None,
                ret_port: 4506,
                publish_port: 4505,
                minions: 0,
                error: error.map(Into::into),
            };
            gateway_check(&ports).failure.is_none()
        };

        assert!(is_ready(GatewayState::Listening, None));
        assert!(is_ready(GatewayState::NoKey, None));
        assert!(!is_ready(GatewayState::NoKey, Some("cannot decrypt")));
        assert!(!is_ready(GatewayState::CannotBind, Some("address in use")));
    }
}
