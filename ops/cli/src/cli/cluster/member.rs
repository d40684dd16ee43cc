//! `saltern cluster promote|demote|remove|drain|undrain`: changes to one master's membership.
//!
//! Each command shows a plan, asks for confirmation, and then makes the change. A master computes
//! the plan and decides whether to refuse it. This module only displays it. If another operator
//! changes the master list in between, so that the plan no longer holds, nothing is done and the
//! error explains why. Every command is safe to repeat.

use super::{CliError, Session};
use crate::cli::lookup::TimeBound;
use crate::output::Printable;
use crate::output::table::Table;
use saltern_api_types::endpoints::{ChangeMember, Endpoint};
use saltern_api_types::member::{MemberChange, MemberPlan, MemberRequest, MemberResponse};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_wire::Value;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt::Write as _;
use std::time::Duration;

/// The interval between two polls of a membership change that is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of polls before the command stops waiting for a membership change. They take
/// ten minutes, which is enough for a learner to catch up or for the largest master to hand its
/// minions over to others.
const POLLS_MAX: u32 = 1_200;

/// The maximum number of attempts at a membership change that conflicts with concurrent updates of
/// the master list. It is retried only while its steps remain those that the operator confirmed.
const ATTEMPTS_MAX: u32 = 4;

/// Arguments that name a master and control how its membership change is made.
#[derive(Debug, Clone, clap::Args)]
pub struct MemberArguments {
    /// The name or number of the master
    #[arg(value_name = "MASTER")]
    pub(super) master: String,
    /// Show what would be done, without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not wait for the change to complete
    #[arg(long = "async")]
    pub(super) is_async: bool,
}

/// Removes a master from the cluster and returns the exit code.
///
/// Removal does not undo the changes that were submitted through that master. If `since` is given,
/// lists those changes from the audit log from that time on.
pub(super) async fn remove(
    arguments: &MemberArguments,
    since: Option<TimeBound>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let Some(since) = since else { return run(MemberChange::Remove, arguments, session).await };

    // Resolve the master's name to its number first, which is impossible after the removal.
    let request = MemberRequest {
        change: MemberChange::Remove,
        master: arguments.master.clone(),
        master_list: None,
        dry_run: true,
    };

    let master = send_member_request(&request, session).await?.plan.master;

    // The number 0 means that no master has this name.
    if master.0 == 0 {
        let remedy = "if it has already been removed, list the changes made through it with \
                      `saltern audit --via NUMBER --since TIME`";
        let message = format!("master {} not found; {remedy}", arguments.master);
        let failure = ApiError::new(ApiErrorCode::NotFound, message);
        return Err(ClientError::Refused { failure }.into());
    }

    let (change, code) = plan_and_apply(MemberChange::Remove, arguments, session).await?;
    session.screen.note(&change.outcome())?;

    // List the changes that were submitted through the removed master.
    session.screen.note(&format!(
        "Changes made through {} (master {master}), newest first, excluding jobs:",
        arguments.master
    ))?;
    crate::cli::audit::show_via(master, since, session).await?;
    Ok(code)
}

/// Makes a membership change, prints the result and returns the exit code.
pub(super) async fn run(
    change: MemberChange,
    arguments: &MemberArguments,
    session: &mut Session,
) -> Result<u8, CliError> {
    let (change, code) = plan_and_apply(change, arguments, session).await?;

    // The API accepts the removal of an unknown master, so that a repeated request can wait for the
    // first one to complete. A mistyped name must not look as if a compromised master were gone.
    let plan = &change.answer.plan;
    if code == 0 && plan.master.0 == 0 {
        let failure = ApiError::new(ApiErrorCode::NotFound, plan.warnings.join("; "));
        return Err(ClientError::Refused { failure }.into());
    }

    session.screen.show(&change)?;
    Ok(code)
}

/// Shows the plan of a membership change, asks for confirmation, makes the change, and waits for it
/// to complete.
///
/// Returns the result to print and the exit code. The code is 75 if the change is still in
/// progress, the code for a conflict if a dry run is refused, and otherwise 0.
async fn plan_and_apply(
    change: MemberChange,
    arguments: &MemberArguments,
    session: &mut Session,
) -> Result<(Change, u8), CliError> {
    let mut request = MemberRequest {
        change,
        master: arguments.master.clone(),
        master_list: None,
        dry_run: true,
    };

    // Fetch the plan. With `--dry-run`, that is the whole result.
    let planned = send_member_request(&request, session).await?;
    if arguments.dry_run {
        let refused = planned.plan.refused.is_some();
        let code = if refused { ApiErrorCode::Conflict.exit_code() } else { 0 };
        return Ok((Change { answer: planned, dry_run: true }, code));
    }

    // Stop if there is nothing to do. Otherwise have the operator confirm the plan.
    let plan = &planned.plan;
    if plan.refused.is_none() && plan.steps.is_empty() && planned.complete {
        return Ok((Change { answer: planned, dry_run: false }, 0));
    }
    if plan.refused.is_none() && !session.screen.assumes_yes() {
        session.screen.note(format_plan(plan).trim_end())?;
        session.confirm(&format!("This will {change} master {}.", plan.name))?;
    }

    // A refused plan is submitted too, so that the command fails with the master's own error
    // message and exit code.
    let mut response = submit_change(&mut request, plan, session).await?;

    // If a response was lost, the repeated request finds the change made and has no steps left.
    let was_repeated = response.plan.steps.is_empty() && plan.refused.is_none();
    let applied_plan = if was_repeated { plan.clone() } else { response.plan.clone() };

    // Poll with dry runs until the change is complete, and report each new reason for waiting.
    let mut last_reported = None;
    let mut polls = 0;
    while !response.complete && !arguments.is_async && polls < POLLS_MAX {
        polls += 1;
        if response.waits_for != last_reported {
            last_reported.clone_from(&response.waits_for);
            session.screen.note(&format!(
                "in progress: {}",
                last_reported.as_deref().unwrap_or("waiting for the Raft membership to be updated")
            ))?;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        request.dry_run = true;
        response = send_member_request(&request, session).await?;
    }

    // Show the plan that was applied, not the plan of the last poll.
    response.plan = applied_plan;

    // The exit code 75 (`EX_TEMPFAIL`) means that the change is still in progress.
    let code = if response.complete { 0 } else { 75 };
    Ok((Change { answer: response, dry_run: false }, code))
}

/// Submits the change that `plan` describes, on condition that the master list is unchanged.
///
/// If the list has changed, for example because a joining master was activated, fetches the plan
/// again. Retries only if the new plan is identical to the one that the operator confirmed.
/// Otherwise fails with the conflict.
async fn submit_change(
    request: &mut MemberRequest,
    plan: &MemberPlan,
    session: &mut Session,
) -> Result<MemberResponse, CliError> {
    let mut master_list = plan.master_list;
    for retries_left in (0..ATTEMPTS_MAX).rev() {
        request.master_list = Some(master_list);
        request.dry_run = false;
        match send_member_request(request, session).await {
            Err(error)
                if retries_left > 0 && error.api_error_code() == Some(ApiErrorCode::Conflict) =>
            {
                request.dry_run = true;
                let new_plan = send_member_request(request, session).await?.plan;
                master_list = new_plan.master_list;
                if new_plan.refused.is_some()
                    || new_plan != (MemberPlan { master_list, ..plan.clone() })
                {
                    return Err(error);
                }
            }
            outcome => return outcome,
        }
    }

    Err(CliError::Usage(
        "cannot apply the change because the master list keeps changing; check `saltern cluster \
         status` and try again"
            .into(),
    ))
}

/// Sends a membership request, which may be a dry run, to a master.
async fn send_member_request(
    request: &MemberRequest,
    session: &mut Session,
) -> Result<MemberResponse, CliError> {
    let response = session.client.send(ChangeMember.body(request)).await?;
    session.unwrap_response(response)
}

/// Formats the plan of a membership change for the operator: its steps or the reason for refusing
/// it, the change in voters, and any warnings.
fn format_plan(plan: &MemberPlan) -> String {
    let mut out = format!("{} {}:\n", plan.change, plan.name);
    if let Some(cause) = &plan.refused {
        let _ = writeln!(out, "  refused: {cause}");
    }

    for (number, step) in plan.steps.iter().enumerate() {
        let _ = writeln!(out, "  {}. {step}", number + 1);
    }

    if plan.refused.is_none() && !plan.steps.is_empty() && plan.voters.0 != plan.voters.1 {
        let before = &plan.voters.0;
        let after = &plan.voters.1;
        let (tolerance_before, tolerance_after) = plan.tolerance;
        let _ = writeln!(
            out,
            "  voters {} ({}) → {} ({}); failure tolerance {tolerance_before} → {tolerance_after}",
            before.len(),
            before.join(", "),
            after.len(),
            after.join(", ")
        );
    }

    for warning in &plan.warnings {
        let _ = writeln!(out, "  note: {warning}");
    }

    out
}

/// A change to a master's membership, either planned or made.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Change {
    #[serde(flatten)]
    answer: MemberResponse,
    dry_run: bool,
}

impl Change {
    /// Returns one line that tells the operator whether the change is done, in progress or
    /// unnecessary.
    fn outcome(&self) -> String {
        let answer = &self.answer;
        if self.dry_run {
            return "nothing was changed (--dry-run)".into();
        }

        match (&answer.waits_for, answer.complete, answer.plan.steps.is_empty()) {
            // Complete, and the plan had no steps.
            (_, true, true) => "nothing to do: the master is already in the requested state".into(),
            // Complete, after the plan's steps were carried out.
            (_, true, false) => "done".into(),
            // Not complete, and the answer names the step in progress.
            (Some(what), false, _) => format!("in progress: {what}"),
            (None, false, _) => "in progress".into(),
        }
    }
}

impl Printable for Change {
    fn document(&self) -> Value {
        crate::output::document(self)
    }

    fn text(&self) -> String {
        format!("{}{}\n", format_plan(&self.answer.plan), self.outcome())
    }

    fn table(&self) -> Table {
        let plan = &self.answer.plan;
        let mut table = Table::new(&["CHANGE", "MASTER", "STEP"]);
        for step in &plan.steps {
            table.row([plan.change.to_string(), plan.name.clone(), step.clone()]);
        }
        table.row([plan.change.to_string(), plan.name.clone(), self.outcome()]);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::style::strip_colors;
    use crate::output::{Format, text};
    use saltern_wire::MasterId;

    fn plan() -> MemberPlan {
        MemberPlan {
            change: MemberChange::Demote,
            master: MasterId(1),
            name: "m1".into(),
            master_list: (1, 7),
            steps: vec![
                "m1 leads now: it hands leadership over first".into(),
                "m1 votes no more".into(),
            ],
            warnings: vec!["the cluster bears the loss of 0 more voters instead of 1".into()],
            refused: None,
            voters: (vec!["m1".into(), "m2".into(), "m3".into()], vec!["m2".into(), "m3".into()]),
            tolerance: (1, 0),
        }
    }

    #[test]
    fn plan_shows_steps_and_resulting_failure_tolerance() {
        let answer = MemberResponse {
            plan: plan(),
            complete: false,
            waits_for: Some("m1 still leads".into()),
        };

        let expect = "\
demote m1:
  1. m1 leads now: it hands leadership over first
  2. m1 votes no more
  voters 3 (m1, m2, m3) → 2 (m2, m3); failure tolerance 1 → 0
  note: the cluster bears the loss of 0 more voters instead of 1
in progress: m1 still leads
";
        assert_eq!(strip_colors(&text(&Change { answer, dry_run: false }, Format::Text)), expect);
    }

    #[test]
    fn refused_plan_shows_only_the_reason() {
        let refused = MemberPlan {
            steps: Vec::new(),
            warnings: Vec::new(),
            refused: Some("no".into()),
            ..plan()
        };

        let answer = MemberResponse { plan: refused, complete: false, waits_for: None };
        let shown = strip_colors(&text(&Change { answer, dry_run: true }, Format::Text));
        assert_eq!(shown, "demote m1:\n  refused: no\nnothing was changed (--dry-run)\n");
    }
}
