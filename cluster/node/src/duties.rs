//! What a master does by itself: it looks after the other masters' clocks and health, and, while it
//! leads, lets time pass and brings the group to what the master list wants
//! ([`saltern_members::membership`]).
//!
//! Every duty is a sweep: it compares what is with what should be and does one harmless step. A
//! step that fails, or is done by a leader that was deposed meanwhile, is done again by the next
//! sweep.

use saltern_consensus::handle::{Consensus, Probed, ProposeRequest};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::period;
use saltern_consensus::pki::Credentials;
use saltern_fileserver::Files;
use saltern_members::membership::{leads, progress, secrets, sweep};
use saltern_store::Check;
use saltern_store::command::Command;
use saltern_wire::MasterId;
use saltern_wire::cast;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Pause between two probes of every other master.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Pause between probes of a fresh process, whose leader waits for clocks.
const PROBE_EVERY_FRESH: Duration = Duration::from_millis(100);

/// Fresh probes after a start.
const PROBES_FRESH: u32 = 20;

/// A probe that takes longer says that the master is not reachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between two ticks while jobs are open: acceptance ends within so much of its deadline.
const TICK_OPEN: Duration = Duration::from_secs(1);

/// What is due for so long is not waiting for the next idle tick: one tick did not end all of it.
const OVERDUE: Duration = Duration::from_secs(75);

/// Sweeps between two ticks while nothing is open: retention is not urgent.
const TICK_IDLE_SWEEPS: u32 = 60;

/// Starts the duties.
pub fn start(
    consensus: &Consensus,
    files: &Files,
    credentials: &Arc<Credentials>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    tasks.spawn(until(stop.clone(), probe_all(consensus.clone(), Arc::clone(credentials))));
    tasks.spawn(until(stop.clone(), tick_all(consensus.clone())));
    tasks.spawn(until(stop.clone(), consensus.clone().confirm_all()));
    tasks.spawn(until(stop.clone(), saltern_consensus::integrity::compare_all(consensus.clone())));
    tasks.spawn(until(stop.clone(), saltern_consensus::upkeep::compact_all(consensus.clone())));
    tasks.spawn(until(stop.clone(), saltern_consensus::upkeep::reclaim_all(consensus.clone())));
    tasks.spawn(until(stop.clone(), saltern_consensus::level::raise_all(consensus.clone())));
    tasks.spawn(until(stop.clone(), saltern_members::regions::duty::lead_all(consensus.clone())));
    tasks.spawn(until(
        stop.clone(),
        sweep::run(consensus.clone(), files.clone(), Arc::clone(credentials)),
    ));
    tasks.spawn(until(
        stop.clone(),
        secrets::keep_current(consensus.clone(), Arc::clone(credentials)),
    ));
    tasks.spawn(until(stop.clone(), progress::tell(consensus.clone())));
}

async fn until(stop: CancellationToken, duty: impl Future<Output = ()>) {
    tokio::select! {
        () = duty => {}
        () = stop.cancelled() => {}
    }
}

async fn probe_all(consensus: Consensus, credentials: Arc<Credentials>) {
    let mut round: u32 = 0;
    loop {
        let group = consensus.group().leader_state();
        let mut others = consensus.mesh().listed();
        others.extend(group.voters.iter().chain(&group.learners));
        others.remove(&consensus.id());
        consensus.retain_probes(&others);
        futures::future::join_all(others.into_iter().map(|id| probe(&consensus, &credentials, id)))
            .await;
        consensus.handle_clocks();
        round = round.saturating_add(1);
        if round < PROBES_FRESH {
            tokio::time::sleep(PROBE_EVERY_FRESH).await
        } else {
            rest(&consensus).await
        }
    }
}

/// The pause between two rounds of probes; short while there is a master that is hardly known: it
/// may be waiting for a vote.
async fn rest(consensus: &Consensus) {
    let has_new = || {
        consensus
            .mesh()
            .listed()
            .into_iter()
            .any(|id| id != consensus.id() && consensus.latencies().is_new(id))
    };

    for _ in 0..PROBE_EVERY.as_millis() / period::IDLE.as_millis() {
        if has_new() {
            return consensus.next_period(PROBE_EVERY_FRESH).await;
        }
        consensus.next_period(period::IDLE).await;
    }
}

async fn probe(consensus: &Consensus, credentials: &Credentials, id: MasterId) {
    let before = consensus.clock().monotonic();

    // On the connection of heartbeats and votes: it is theirs whose round trip decides, and it
    // stands before an election.
    let reply = consensus.mesh().ask(id, Channel::Control, &Request::Probe, PROBE_TIMEOUT).await;
    let after = consensus.clock().monotonic();
    let probed = match reply {
        Ok(Response::Probe {
            wall_unix_micros,
            sessions,
            version,
            applied,
            time,
            room,
            level,
            checks,
            latencies,
            runs,
            secret,
            lost_share,
            configured: _,
        }) => {
            consensus.signer().handle_lost_share(id, lost_share);
            let round_trip = after.saturating_sub(before);

            // The answer was given about half a round trip ago.
            let middle = cast::saturating::<i128>((before + round_trip / 2).as_micros());
            Probed {
                reachable: true,
                round_trip_us: u64::try_from(round_trip.as_micros()).ok(),
                sessions: Some(sessions),
                version: Some(version),
                applied: Some(applied.0),
                wall_less_monotonic: Some(i128::from(wall_unix_micros) - middle),
                time,
                room: room.map(|room| *room),
                level: Some(level),
                checks: checks.into_iter().map(|(index, hash)| Check { index, hash }).collect(),
                latencies,
                runs,
                secret,
            }
        }
        Ok(Response::Expelled(master_list)) => {
            consensus.handle_shown(&master_list, credentials);
            Probed::default()
        }
        _ => Probed::default(),
    };

    consensus.handle_probe(id, probed);
}

/// Lets time pass: expiry and retention happen when a tick is applied.
async fn tick_all(consensus: Consensus) {
    let mut sweep: u32 = 0;
    loop {
        consensus.next_period(TICK_OPEN).await;
        sweep = sweep.wrapping_add(1);
        let due = consensus.tables().needs_ticks() || sweep.is_multiple_of(TICK_IDLE_SWEEPS);
        if leads(&consensus) && (due || is_overdue(&consensus)) {
            if let Err(error) = consensus.propose(ProposeRequest::control(Command::Tick)).await {
                tracing::debug!(%error, "a tick was not committed; the next one will do");
            }
        }
    }
}

/// Whether something should have ended by now: more was due than one tick ends.
fn is_overdue(consensus: &Consensus) -> bool {
    // Corrupt rows end this master elsewhere.
    let due = consensus.tables().next_due().ok().flatten();
    due.is_some_and(|due| due.plus(OVERDUE) <= consensus.now())
}
