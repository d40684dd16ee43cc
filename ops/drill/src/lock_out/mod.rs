//! The action that rehearses a lock-out: a guarded state run blocks one host's new connections to
//! the masters, and the host must undo that run by itself (ADR 148).
//!
//! The drill tests the run's guard, so it must be safe without it. The minion's session stays open,
//! and the drill removes through it whatever is left. If the drill has died too, the kernel ends
//! the block, because the blocked addresses have a timeout.

mod commands;

use crate::clients::{MasterClients, REQUEST_TIMEOUT, with_request_timeout};
use crate::note::Note;
use crate::probe::ProbeContext;
use saltern_api_types::endpoints::{ShowClusterStatus, ShowMinion};
use saltern_api_types::{MinionView, Presence, ReturnView, SubmitJobRequest};
use saltern_fleet::jobs;
use saltern_wire::freeze::Blocks;
use saltern_wire::target::TargetKind;
use saltern_wire::undo::{CONFIRM_KEYWORD, REPORT_KEY, UNDONE_TAG, UndoReport};
use saltern_wire::{JobId, MinionId, Value};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// The time by which the block outlasts the guard's period if nothing removes it. It is long enough
/// that a slow guard does not find the block gone, and confirm the run.
const EXPIRY_MARGIN: Duration = Duration::from_secs(120);

/// The time within which the minion must start a job, in milliseconds. A minion that has just gone
/// offline must not be locked out after the drill.
const JOB_TTL_MS: u64 = 15_000;

/// The maximum time to wait for a job that does not wait for the guard.
const JOB_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the reason why the host of `minion` must not be locked out, or `None` if it may be. Runs
/// jobs on the minion, which change nothing.
pub async fn refusal(clients: &MasterClients, minion: &str) -> Option<String> {
    SacrificedHost { clients, minion }.addresses_to_block().await.err()
}

/// Locks the host of `minion` out in a run that is guarded for `period`, waits for the run, and
/// cleans up. Returns a [`Note::LockedOut`].
///
/// Fails if the host must not be locked out, or if the block could not be set up.
pub(crate) async fn rehearse(
    context: &ProbeContext,
    minion: &str,
    period: Duration,
) -> Result<Note, String> {
    // The host may have changed while the operator was reading the plan.
    let host = SacrificedHost { clients: &context.clients, minion };
    let addresses = host.addresses_to_block().await?;
    let expiry = period + EXPIRY_MARGIN;
    let block = commands::block(&addresses, expiry);

    let mut job = host.job("state.high", state(&block, json!({ "undo": commands::unblock() })));
    job.keywords.insert(CONFIRM_KEYWORD.to_owned(), period.as_secs().into());
    let from_ms = context.elapsed_ms();
    let jid = host.submit(&job).await?;
    let remark = format!(
        "job {jid} is the guarded run; unless {minion} undoes it, the block expires after {} s",
        expiry.as_secs()
    );
    context.remark(remark).await;

    let returned = host.wait_for_return(jid, expiry + JOB_TIMEOUT).await;
    let at_ms = context.elapsed_ms();
    let leftovers = host.call("cmd.run", commands::remove_leftovers().into()).await;

    let mut problems = Vec::new();
    let mut undone_ms = None;
    match returned.map(|returned| undo_report(&returned.value)) {
        Ok(Ok(Some(report))) => {
            undone_ms = Some(at_ms.saturating_sub(from_ms));
            problems.extend(problems_in(&report));
            context.remark(format!("{minion} has undone the run: {}", report.cause)).await;
        }
        Ok(Ok(None)) => problems.push(format!(
            "the host kept the run {jid}; check whether it reaches a master at another address"
        )),
        Ok(Err(reason)) => return Err(format!("job {jid} did not lock {minion} out: {reason}")),
        Err(reason) => problems.push(reason),
    }

    match leftovers {
        Ok(output) if output == "" => {}
        Ok(_) => problems.push("the firewall rules were left, so the drill removed them".into()),
        Err(reason) => problems.push(format!("cannot check the firewall: {reason}")),
    }

    // A successful run of the same state ends the conditions that the undone run has caused.
    let skipped = state(&block, json!({ "onlyif": "exit 1" }));
    if let Err(reason) = host.call("state.high", skipped).await {
        problems.push(format!("cannot run a state afterwards: {reason}"));
    }

    Ok(Note::LockedOut { at_ms, minion: minion.to_owned(), undone_ms, problems })
}

/// The host that the operator has named with `--sacrifice`. All methods fail with a message for the
/// operator.
struct SacrificedHost<'a> {
    clients: &'a MasterClients,
    minion: &'a str,
}

impl SacrificedHost<'_> {
    /// Returns the addresses at which the host opens sessions, as the host itself resolves them.
    /// Fails if the host must not be locked out.
    async fn addresses_to_block(&self) -> Result<BTreeSet<SocketAddr>, String> {
        let id = self.minion.parse::<MinionId>().map_err(|error| error.to_string())?;
        let mut client = self.clients.any();
        let view = with_request_timeout(REQUEST_TIMEOUT * 3, client.send(ShowMinion { id })).await;
        check_minion(&view.map_err(|error| error.to_string())?.value)?;

        // Behind NAT or a load balancer, the configured addresses are not the advertised ones.
        let configured = self.call("config.get", "master".into()).await?;
        let port = self.call("config.get", "master_port".into()).await?;
        let mut masters = configured_masters(&configured, &port);

        let status = with_request_timeout(REQUEST_TIMEOUT, client.send(ShowClusterStatus)).await;
        for member in status.map_err(|error| error.to_string())?.value.members {
            let address = member.endpoints.session;
            masters.insert((address.host().to_owned(), address.port()));
        }

        let output = self.call("cmd.run", commands::inspect(&masters).into()).await?;
        commands::parse_inspection(output.as_str().unwrap_or_default())
    }

    /// Runs `function` with one argument, and returns its value. Fails unless it succeeds.
    async fn call(&self, function: &str, argument: Value) -> Result<Value, String> {
        let mut job = self.job(function, argument);
        if function == "cmd.run" {
            job.keywords.insert("shell".to_owned(), commands::SHELL.into());
        }

        let jid = self.submit(&job).await?;
        let returned = self.wait_for_return(jid, JOB_TIMEOUT).await?;
        if !returned.is_complete_success() {
            return Err(format!("{function} has failed (see `saltern job show {jid}`)"));
        }
        Ok(returned.value)
    }

    fn job(&self, function: &str, argument: Value) -> SubmitJobRequest {
        let job = jobs::job(TargetKind::List, self.minion, function, &[argument]);
        SubmitJobRequest { ttl_ms: Some(JOB_TTL_MS), ..job }
    }

    async fn submit(&self, job: &SubmitJobRequest) -> Result<JobId, String> {
        let mut client = self.clients.any();
        let submitted = with_request_timeout(REQUEST_TIMEOUT * 3, jobs::submit(&mut client, job));
        Ok(submitted.await.map_err(|error| error.to_string())?.jid)
    }

    async fn wait_for_return(&self, jid: JobId, timeout: Duration) -> Result<ReturnView, String> {
        let mut client = self.clients.any();
        let waiting = jobs::wait(&mut client, jid, timeout);
        let view = with_request_timeout(timeout + REQUEST_TIMEOUT, waiting).await;
        let returned = view.map_err(|error| error.to_string())?.returns.into_values().next();
        returned.ok_or_else(|| format!("the minion did not return (see `saltern job why {jid}`)"))
    }
}

/// Checks that `minion` can start a guarded run now. Fails with the reason why it cannot.
fn check_minion(minion: &MinionView) -> Result<(), &'static str> {
    if !minion.kind.is_native() {
        return Err("it is a stock minion, which cannot undo a run");
    }
    if minion.presence != Presence::Connected {
        return Err("it is not connected");
    }
    if minion.freezes.iter().any(|freeze| freeze.blocks == Blocks::AllRuns) {
        return Err("it is frozen");
    }
    Ok(())
}

/// Returns the hosts and ports in a minion's options `master` and `master_port`.
fn configured_masters(master: &Value, master_port: &Value) -> BTreeSet<(String, u16)> {
    let default_port = master_port.as_u64().and_then(|port| u16::try_from(port).ok());
    let entries = master.as_array().map_or(std::slice::from_ref(master), Vec::as_slice);

    let parse = |entry: &Value| {
        let entry = entry.as_str()?;
        let (host, port) = match entry.rsplit_once(':') {
            // An IPv6 address has a port only after its brackets.
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
                (host, port.parse::<u16>().ok()?)
            }
            Some(_) | None => (entry, default_port?),
        };
        Some((host.trim_matches(['[', ']']).to_owned(), port))
    };
    entries.iter().filter_map(parse).collect()
}

/// Returns the data for `state.high` that runs `command`, with one more `argument` of the state.
fn state(command: &str, argument: Value) -> Value {
    json!({ "saltern-drill-lock-out": { "cmd": ["run", { "name": command }, argument] } })
}

/// Returns the report in the `results` of the guarded run, or `None` if the host has kept the run.
///
/// Fails with the minion's words if the run was refused or its command failed. Such a run says
/// nothing about the guard.
fn undo_report(results: &Value) -> Result<Option<UndoReport>, String> {
    let Some(states) = results.as_object() else { return Err(results.to_string()) };
    for (tag, result) in states {
        if tag != UNDONE_TAG && result["result"] == false {
            return Err(result["changes"].get("stderr").unwrap_or(&result["comment"]).to_string());
        }
    }

    Ok(UndoReport::deserialize(&results[UNDONE_TAG][REPORT_KEY]).ok())
}

/// Returns a description of everything in `report` that falls short of a full recovery.
fn problems_in(report: &UndoReport) -> Vec<String> {
    let mut problems: Vec<String> =
        report.not_undone.iter().map(|change| format!("not undone: {change}")).collect();
    if report.contact_returned != Some(true) {
        problems.push("the host does not report that contact returned with the undo".into());
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_master_has_its_own_port_or_the_default() {
        for (master, host, port) in [
            (json!("m1"), "m1", 4506),
            (json!(["balancer:443"]), "balancer", 443),
            (json!("fd00::1"), "fd00::1", 4506),
            (json!("[fd00::1]:7"), "fd00::1", 7),
        ] {
            let expected = BTreeSet::from([(host.to_owned(), port)]);
            assert_eq!(configured_masters(&master, &json!(4506)), expected);
        }
    }

    #[test]
    fn a_run_is_undone_or_kept_only_if_it_has_set_up_the_block() {
        let mut results = json!({ "block": { "result": true } });
        assert_eq!(undo_report(&results), Ok(None));

        results[UNDONE_TAG] = json!({ "result": false, REPORT_KEY: UndoReport::default() });
        assert_eq!(undo_report(&results), Ok(Some(UndoReport::default())));

        results["block"] = json!({ "result": false, "comment": "Nothing was changed" });
        assert!(undo_report(&results).is_err_and(|reason| reason.contains("Nothing was changed")));
        assert!(undo_report(&json!(["Refused: frozen"])).is_err());
    }

    #[test]
    fn an_undo_must_be_complete_and_bring_contact_back() {
        let good = UndoReport { contact_returned: Some(true), ..UndoReport::default() };
        assert!(problems_in(&good).is_empty());

        let partial = UndoReport { not_undone: vec!["nft".into()], ..good.clone() };
        assert_eq!(problems_in(&partial), ["not undone: nft"]);
        assert_eq!(problems_in(&UndoReport { contact_returned: Some(false), ..good }).len(), 1);
    }
}
