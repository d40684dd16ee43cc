//! `saltern machine prune` and `record`, which resolve the disagreements between the cluster and
//! its providers.
//!
//! An unrecorded machine may be in use, because a restored cluster does not know the machines that
//! are newer than its backup. It is destroyed only if the operator has declined to record it.

use super::{one_line, operation, show_errors, show_report};
use crate::cli::{CliError, EXIT_NO_MATCH, Session};
use saltern_model::cloud::{MachineRequest, Orphan, OrphanKind};
use saltern_wire::cloud::MachineId;
use saltern_wire::text::plural;
use std::io::IsTerminal;

/// The arguments of `saltern machine prune`.
#[derive(Debug, clap::Args)]
pub struct PruneArguments {
    /// The names or instance ids of the orphans [default: all orphans]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Destroy machines of which the cluster has no record, instead of offering to record them
    #[arg(long)]
    destroy_unrecorded: bool,
}

/// The arguments of `saltern machine record`.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct RecordArguments {
    /// The names or instance ids of the unrecorded machines
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Record all unrecorded machines
    #[arg(long)]
    all: bool,
}

/// Runs `saltern machine prune`, and returns the exit code.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub async fn prune(arguments: PruneArguments, session: &mut Session) -> Result<u8, CliError> {
    let (mut orphans, mut code) = find(&arguments.names, "orphan", |_| true, session).await?;

    let unrecorded: Vec<Orphan> =
        orphans.iter().filter(|each| is_unrecorded(each)).cloned().collect();
    if !unrecorded.is_empty() && !arguments.destroy_unrecorded {
        if session.screen.assumes_yes() || !std::io::stdin().is_terminal() {
            let remedy = "keep it with `saltern machine record`, or pass --destroy-unrecorded";
            let errors: Vec<String> =
                unrecorded.iter().map(|orphan| format!("{orphan}; {remedy}")).collect();
            code = show_errors(&errors, session)?;
            orphans.retain(|orphan| !is_unrecorded(orphan));
        } else if offer_to_record(&unrecorded, session)? {
            code = code.max(change(MachineRequest::Record(ids(&unrecorded)), session).await?);
            if orphans.len() > unrecorded.len() {
                session.screen.note("To remove the other orphans, run the command again.")?;
            }
            return Ok(code);
        }
    }
    if orphans.is_empty() {
        return Ok(code);
    }

    let ids = ids(&orphans);
    if !session.screen.assumes_yes() {
        for orphan in &orphans {
            session.screen.note(&one_line(&format!("  {orphan}: {}", consequence(orphan.kind))))?;
        }
        session.confirm(&format!("{} will be pruned.", plural(ids.len(), "orphan")))?;
    }
    Ok(code.max(change(MachineRequest::Prune(ids), session).await?))
}

/// Runs `saltern machine record`, and returns the exit code.
///
/// Fails if a request fails, or output cannot be written.
pub async fn record(arguments: RecordArguments, session: &mut Session) -> Result<u8, CliError> {
    let (orphans, code) =
        find(&arguments.names, "unrecorded machine", is_unrecorded, session).await?;
    if orphans.is_empty() {
        return Ok(code);
    }
    Ok(code.max(change(MachineRequest::Record(ids(&orphans)), session).await?))
}

/// Lists the providers, and returns the eligible orphans that have one of `names`, together with
/// the exit code so far. Without names, returns all of them. If a name matches none, returns none.
async fn find(
    names: &[String],
    noun: &str,
    is_eligible: fn(&Orphan) -> bool,
    session: &mut Session,
) -> Result<(Vec<Orphan>, u8), CliError> {
    let list = operation::query(session).await?;
    let code = show_errors(&list.errors, session)?;
    let mut orphans: Vec<Orphan> = list.orphans.into_iter().filter(is_eligible).collect();

    let has_name = |orphan: &Orphan, name: &str| {
        orphan.name.as_str() == name || orphan.instances.iter().any(|instance| instance.id == name)
    };
    for name in names {
        if !orphans.iter().any(|orphan| has_name(orphan, name)) {
            let remedy = "run `saltern machine list` to see the orphans";
            session.screen.error(&format!("there is no {noun} named {name}; {remedy}"))?;
            return Ok((Vec::new(), if code == 0 { EXIT_NO_MATCH } else { code }));
        }
    }

    orphans.retain(|orphan| names.is_empty() || names.iter().any(|name| has_name(orphan, name)));
    if orphans.is_empty() && code == 0 {
        session.screen.note(&format!("No {noun}s found."))?;
    }
    Ok((orphans, code))
}

/// Returns whether the operator wants to record the `unrecorded` machines.
fn offer_to_record(unrecorded: &[Orphan], session: &mut Session) -> Result<bool, CliError> {
    for orphan in unrecorded {
        session.screen.note(&one_line(&format!("  {orphan}")))?;
    }
    let count = plural(unrecorded.len(), "machine");
    match session.confirm(&format!("{count} may still be in use, and will be recorded.")) {
        Ok(()) => Ok(true),
        Err(CliError::Declined) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn change(request: MachineRequest, session: &mut Session) -> Result<u8, CliError> {
    let operation = operation::run(request, session).await?;
    show_report(&operation.into(), session)
}

fn is_unrecorded(orphan: &Orphan) -> bool {
    orphan.kind == OrphanKind::Unrecorded
}

fn ids(orphans: &[Orphan]) -> Vec<MachineId> {
    orphans.iter().map(|orphan| orphan.id).collect()
}

fn consequence(kind: OrphanKind) -> &'static str {
    match kind {
        OrphanKind::Unrecorded | OrphanKind::NotEnrolled => "it will be destroyed",
        OrphanKind::Missing => "its record and its key will be deleted",
        OrphanKind::Duplicate => "the instances without the enrolled minion will be destroyed",
    }
}
