//! Plans and applies maps, for `saltern machine` and `salt-cloud`.
//!
//! A *hard* map also destroys the *surplus*: the machines of its island that it does not name. That
//! is a second operation, which starts only if the first has succeeded. A mistake in a map
//! therefore cannot destroy machines whose replacements do not exist.

use super::{Report, operation};
use crate::cli::{CliError, Session};
use saltern_model::cloud::MachineRequest;
use saltern_model::cloud::operation::{Apply, TaskStatus, UNCONFIRMED_MACHINES_MAX};
use saltern_wire::MinionId;
use saltern_wire::cloud::MachineSpec;
use saltern_wire::text::plural;
use std::time::Duration;

/// The changes that the operator has to confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirm {
    /// No change.
    Never,
    /// The destruction of any machine, and the creation of more than 100.
    IfRisky,
    /// Every change.
    Always,
}

impl Confirm {
    /// Returns whether to ask before creating and destroying these numbers of machines.
    fn is_needed(self, created: usize, destroyed: usize) -> bool {
        match self {
            Self::Never => false,
            Self::IfRisky => created > UNCONFIRMED_MACHINES_MAX || destroyed > 0,
            Self::Always => created + destroyed > 0,
        }
    }
}

/// Returns the request that creates `machines` in parallel, and gives each `wait` to enrol.
pub fn request(machines: Vec<MachineSpec>, island: Option<String>, wait: Duration) -> Apply {
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    Apply { machines, island, test: false, serial: false, wait_ms, new_machines_max: None }
}

/// Reports what [`apply`] would do. Fails if the request is invalid or refused.
pub async fn plan(
    request: Apply,
    is_hard: bool,
    session: &mut Session,
) -> Result<Report, CliError> {
    let surplus = if is_hard { surplus(&request, session).await? } else { Vec::new() };
    let dry_run = MachineRequest::Apply(Apply { test: true, ..request });
    Ok(Report { surplus, ..operation::inspect(dry_run, session).await?.into() })
}

/// Creates the missing machines of `request`, and destroys the surplus if `is_hard` is set. If the
/// plan that precedes a question has failed, returns that plan.
///
/// Fails if the request is invalid or refused, or if the operator declines.
pub async fn apply(
    mut request: Apply,
    is_hard: bool,
    confirm: Confirm,
    session: &mut Session,
) -> Result<Report, CliError> {
    let surplus = if is_hard { surplus(&request, session).await? } else { Vec::new() };

    // Only a plan tells how many of the machines are new.
    if confirm.is_needed(request.machines.len(), surplus.len()) {
        let dry_run = MachineRequest::Apply(Apply { test: true, ..request.clone() });
        let plan = operation::inspect(dry_run, session).await?;
        if plan.has_failed() {
            return Ok(plan.into());
        }

        let changed = plan.tasks.into_iter().filter(|task| task.status == TaskStatus::Changed);
        let new: Vec<MinionId> = changed.map(|task| task.name).collect();
        if confirm.is_needed(new.len(), surplus.len()) {
            ask(&new, &surplus, session)?;
        }
        request.new_machines_max = Some(new.len());
    }

    let created = operation::run(MachineRequest::Apply(request), session).await;
    let has_succeeded = created.as_ref().is_ok_and(|operation| !operation.has_failed());
    if !has_succeeded && !surplus.is_empty() {
        let warning = "the machines that are not in the map are kept until you apply it again";
        session.screen.warn(warning)?;
    }

    let mut report = Report { surplus, ..created?.into() };
    if has_succeeded && !report.surplus.is_empty() {
        let destroy = MachineRequest::Destroy(report.surplus.clone());
        report.removal = Some(operation::run(destroy, session).await?);
    }
    Ok(report)
}

/// Returns the machines that have the island of `request`, but are not in it.
async fn surplus(request: &Apply, session: &mut Session) -> Result<Vec<MinionId>, CliError> {
    let mut machines = operation::current_list(session).await?.machines;
    machines.retain(|machine| {
        machine.island == request.island
            && !request.machines.iter().any(|spec| spec.name == machine.name)
    });
    Ok(machines.into_iter().map(|machine| machine.name).collect())
}

fn ask(new: &[MinionId], surplus: &[MinionId], session: &mut Session) -> Result<(), CliError> {
    for name in new {
        session.screen.note(&format!("  create   {name}"))?;
    }
    for name in surplus {
        session.screen.note(&format!("  destroy  {name}"))?;
    }
    let created = plural(new.len(), "machine");
    session.confirm(&format!("{created} will be created, and {} destroyed.", surplus.len()))
}
