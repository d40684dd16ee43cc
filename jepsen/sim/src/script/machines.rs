//! The workload of the plan `machines`. Several operators apply and destroy overlapping sets of
//! machines, and cancel some of their operations. Another one lists the providers and prunes the
//! orphans.
//!
//! [`crate::check::machines`] compares what they read with what the providers have done.

use super::Session;
use crate::cloud::jobs::enrolment_secret;
use crate::cloud::{Cloud, Provider};
use crate::history::Op;
use crate::history::machines::{Fact, Records, Report};
use crate::requests::OperatorRequest;
use anyhow::Context;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_api_types::ApiErrorCode;
use saltern_model::cloud::MachineRequest;
use saltern_model::cloud::operation::{Apply, TaskStatus};
use saltern_model::key::KeyState;
use saltern_store::command::{Command, SettingsCommand};
use saltern_store::{StoreError, Tables};
use saltern_wire::cloud::{MachineId, MachineSpec};
use saltern_wire::{JobId, LogicalTime, Map, MinionId, RequestId};

/// The number of names at each provider.
const NAMES_PER_PROVIDER: usize = 8;

/// The probability that an operator also chooses among the machines of running operations. With
/// more, all operations would soon queue behind one that waits for a lagging listing.
const OVERLAPPING: f64 = 0.25;

/// The probability that an operator does not destroy machines that have or may get twins. Most
/// would otherwise be gone before a listing has to report them.
const TWINS_SPARED: f64 = 0.85;

/// The number of machines to choose from at which an operator no longer creates more.
const MACHINES_MAX: usize = 8;

/// The maximum number of operations that one operator has running.
const RUNNING_MAX: usize = 6;

/// The probability that an operator cancels an operation.
const CANCELLED: f64 = 0.15;

/// The time for which some operations wait for their machines to enrol, in milliseconds.
const ENROL_WAIT_MS: u64 = 3_000;

/// The number of attempts to remove everything at the end. A blackout can make one fail.
const CLEAN_UP_ROUNDS_MAX: usize = 5;

/// Names the cloud minions, and then lists the providers and prunes orphans while the run's clients
/// are active.
///
/// Fails if a request is refused, or if a master's tables cannot be read.
pub async fn administer(
    mut session: Session,
    cloud: Cloud,
    cloud_minions: Vec<String>,
) -> anyhow::Result<()> {
    // Another cluster uses one of the names at each provider.
    for provider in Provider::ALL {
        cloud.add_foreign(provider, spec(provider, 1)?.name);
    }
    let set = SettingsCommand::Set { name: "cloud_minions".into(), value: cloud_minions.into() };
    session.control(Command::Settings(set)).await?;

    let mut running = Vec::new();
    while session.is_active() {
        session.sleep(500..1_500).await;
        let listing = run(&mut session, MachineRequest::Query).await?;
        collect(&mut session, &mut running).await?;
        if let Some(prune) = pruning(&listing).filter(|_| running.is_empty()) {
            running.extend(start(&mut session, prune).await?);
        }
    }
    finish_all(&mut session, running).await
}

/// Applies and destroys random machines while the run's clients are active.
///
/// Fails if a request is refused, or if a master's tables cannot be read.
pub async fn operate(mut session: Session, cloud: Cloud) -> anyhow::Result<()> {
    let mut specs = Vec::new();
    for provider in Provider::ALL {
        for number in 1..=NAMES_PER_PROVIDER {
            specs.push(spec(provider, number)?);
        }
    }
    session.wait_for(|tables| Ok(tables.settings().cloud_minions.first().cloned())).await?;

    let mut running = Vec::new();
    while session.is_active() {
        if running.len() < RUNNING_MAX
            && let Some(request) = choose_request(&mut session, &cloud, specs.clone()).await?
            && let Some((id, jid)) = start(&mut session, request).await?
        {
            running.push((id, jid));
            if session.rng.random_bool(CANCELLED) {
                session.sleep(0..600).await;
                run(&mut session, MachineRequest::Cancel(jid)).await?;
            }
        }

        session.sleep(300..1_500).await;
        collect(&mut session, &mut running).await?;
    }
    finish_all(&mut session, running).await
}

/// Returns a request to apply or destroy a few of the machines in `specs`, or `None` if all of them
/// are busy.
async fn choose_request(
    session: &mut Session,
    cloud: &Cloud,
    mut specs: Vec<MachineSpec>,
) -> Result<Option<MachineRequest>, StoreError> {
    let mut existing = machine_names(session).await?;
    if session.rng.random_bool(TWINS_SPARED) {
        existing.retain(|name| !cloud.has_or_risks_twins(name));
    }
    if !session.rng.random_bool(OVERLAPPING) {
        let open = session.wait_for(|tables| Ok(Some(tables.open_machine_operations()))).await?;
        for task in open.iter().flat_map(|operation| &operation.tasks) {
            existing.retain(|name| *name != task.name);
            specs.retain(|spec| spec.name != task.name);
        }
    }

    let rng = &mut session.rng;
    let count = rng.random_range(1..=3);
    if rng.random_range(0..MACHINES_MAX) < existing.len() {
        return Ok(Some(MachineRequest::Destroy(existing.sample(rng, count).cloned().collect())));
    }
    let apply = Apply {
        machines: specs.sample(rng, count).cloned().collect(),
        island: None,
        test: false,
        serial: rng.random_bool(0.2),
        wait_ms: if rng.random_bool(0.3) { ENROL_WAIT_MS } else { 0 },
        new_machines_max: None,
    };
    Ok((!specs.is_empty()).then_some(MachineRequest::Apply(apply)))
}

/// Removes all orphans and machines, and records what is left.
///
/// Fails if a request is refused, or if a master's tables cannot be read.
pub async fn clean_up(mut session: Session) -> anyhow::Result<()> {
    for _ in 0..CLEAN_UP_ROUNDS_MAX {
        let listing = run(&mut session, MachineRequest::Query).await?;
        if let Some(prune) = pruning(&listing) {
            run(&mut session, prune).await?;
        }

        let names = machine_names(&mut session).await?;
        if !names.is_empty() {
            run(&mut session, MachineRequest::Destroy(names)).await?;
        } else if listing.is_complete_listing && listing.records.orphans.is_empty() {
            break;
        }
    }

    let records = session.wait_for(|tables| read_records(tables, tables.time()).map(Some)).await?;
    session.note(Op::Machine { id: String::new(), fact: Fact::CleanedUp(Box::new(records)) });
    Ok(())
}

/// Returns the description of the machine with this `number` at `provider`.
fn spec(provider: Provider, number: usize) -> anyhow::Result<MachineSpec> {
    Ok(MachineSpec {
        name: MinionId::new(format!("{}-{number}", provider.name()))?,
        profile: provider.name().into(),
        overrides: Map::new(),
        requires: Vec::new(),
    })
}

async fn machine_names(session: &mut Session) -> Result<Vec<MinionId>, StoreError> {
    let list = session.wait_for(|tables| Ok(Some(tables.machines(tables.time())))).await?;
    Ok(list.machines.into_iter().map(|machine| machine.name).collect())
}

/// Returns the request to prune the orphans of `listing`, or `None` if it has none.
fn pruning(listing: &Report) -> Option<MachineRequest> {
    let orphans: Vec<MachineId> = listing.records.orphans.iter().map(|(id, _)| *id).collect();
    (!orphans.is_empty()).then_some(MachineRequest::Prune(orphans))
}

/// Records the reports of the `running` operations that have ended, and removes those.
async fn collect(
    session: &mut Session,
    running: &mut Vec<(RequestId, JobId)>,
) -> anyhow::Result<()> {
    let open = session.wait_for(|tables| Ok(Some(tables.open_machine_operations()))).await?;
    let ended = running.extract_if(.., |(_, jid)| open.iter().all(|each| each.jid != *jid));
    finish_all(session, ended.collect()).await
}

async fn finish_all(
    session: &mut Session,
    operations: Vec<(RequestId, JobId)>,
) -> anyhow::Result<()> {
    for (request, jid) in operations {
        finish(session, request, jid).await?;
    }
    Ok(())
}

/// Starts an operation and waits for its report.
async fn run(session: &mut Session, work: MachineRequest) -> anyhow::Result<Report> {
    let Some((id, jid)) = start(session, work).await? else { return Ok(Report::default()) };
    finish(session, id, jid).await
}

/// Records and starts an operation. Returns its request id and its jid, or `None` if the orphan to
/// prune or the operation to cancel is already gone.
async fn start(
    session: &mut Session,
    work: MachineRequest,
) -> anyhow::Result<Option<(RequestId, JobId)>> {
    let request = session.request_id();
    session.note(Op::Machine { id: request.to_string(), fact: Fact::requested(&work) });

    let function = work.function();
    let jid = session.request(OperatorRequest::Machines { work: Box::new(work), request }).await;
    if jid.as_ref().is_err_and(|error| error.code == ApiErrorCode::NotFound) {
        session.note(Op::Machine { id: request.to_string(), fact: Fact::Ended(Box::default()) });
        return Ok(None);
    }

    let jid = jid.with_context(|| format!("cannot start {function}"))?;
    Ok(Some((request, jid.context("the reply has no jid")?)))
}

/// Waits for the end of an operation, and records and returns its report.
async fn finish(session: &mut Session, request: RequestId, jid: JobId) -> anyhow::Result<Report> {
    let report = session.wait_for(|tables| read_report(tables, jid)).await?;
    let fact = Fact::Ended(Box::new(report.clone()));
    session.note(Op::Machine { id: request.to_string(), fact });
    Ok(report)
}

/// Returns the report of the operation `jid`, or `None` if it has not ended.
fn read_report(tables: &Tables, jid: JobId) -> Result<Option<Report>, StoreError> {
    let Some(operation) = tables.machine_operation(jid)?.filter(|found| found.is_finished()) else {
        return Ok(None);
    };
    tracing::info!(?operation, "an operation on machines has ended");

    let mut report = Report {
        is_complete_listing: operation.request == MachineRequest::Query
            && operation.errors.is_empty(),
        failures: operation.errors.iter().map(ToString::to_string).collect(),
        records: read_records(tables, operation.started)?,
        ..Report::default()
    };
    for task in operation.tasks {
        if !matches!(task.status, TaskStatus::Changed | TaskStatus::Unchanged) {
            report.failures.extend(task.comment.as_ref().map(ToString::to_string));
        } else if matches!(operation.request, MachineRequest::Apply(_)) {
            report.created.insert(task.id);
        } else if matches!(operation.request, MachineRequest::Destroy(_)) {
            report.destroyed.insert(task.id, hex::encode(enrolment_secret(task.id).public_key().0));
        }
    }
    Ok(Some(report))
}

/// Reads the cluster's records for an operation that began at the cluster time `started`.
fn read_records(tables: &Tables, started: LogicalTime) -> Result<Records, StoreError> {
    let list = tables.machines(tables.time());
    let changed = list.machines.iter().filter(|machine| machine.since >= started);
    let keys = (tables.keys().into_iter())
        .map(|key| (key.fingerprint().to_string(), key.state == KeyState::Accepted));

    Ok(Records {
        machines: list.machines.iter().map(|machine| machine.id).collect(),
        changed: changed.map(|machine| machine.id).collect(),
        orphans: list.orphans.iter().map(|orphan| (orphan.id, orphan.kind)).collect(),
        keys: keys.collect(),
        enrolments: tables.enrolments()?.iter().map(|found| hex::encode(found.key.0)).collect(),
    })
}
