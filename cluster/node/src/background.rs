//! The background tasks that every master runs. Each master probes the clocks and health of the
//! other masters. The leader also advances logical time and brings the Raft group in line with the
//! master list ([`saltern_members::membership`]).
//!
//! Every task is a periodic sweep. It compares the actual state with the desired one and takes one
//! step that is safe to repeat. If a step fails, or the leader is deposed while taking it, the next
//! sweep takes it again.

use saltern_consensus::handle::{Consensus, ProbeResult, ProposeRequest};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::period;
use saltern_consensus::pki::Credentials;
use saltern_fileserver::Files;
use saltern_members::membership::{is_active_leader, progress, secrets, sweep};
use saltern_store::HashSample;
use saltern_store::command::Command;
use saltern_wire::MasterId;
use saltern_wire::cast;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The interval between two rounds of probes of the other masters.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The shorter interval between probes just after start-up, or while a master is new. A new leader
/// waits for the clock readings that probes provide.
const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The number of rounds of probes after start-up that use the shorter interval.
const FAST_PROBE_ROUNDS: u32 = 20;

/// The time after which a master that has not responded to a probe counts as unreachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between two ticks (log entries that only advance logical time) while jobs are open.
/// A job stops accepting minions at most this long after its deadline.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which the expiry of old data counts as overdue.
///
/// Ticks (log entries that advance logical time) trigger expiry. Even an idle leader writes them
/// more often than this, so overdue work means that one tick could not handle everything.
const OVERDUE_AFTER: Duration = Duration::from_secs(75);

/// The number of [`TICK_INTERVAL`]s between two ticks (log entries that only advance logical time)
/// while no job is open. These ticks only expire old data, which is not urgent.
const TICK_IDLE_SWEEPS: u32 = 60;

/// Spawns a master's background tasks on `tasks`. They run until `stop` is cancelled.
pub fn start(
    consensus: &Consensus,
    files: &Files,
    credentials: &Arc<Credentials>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    // Probe the other masters, advance the replicated clock, and confirm reads with the leader.
    tasks.spawn(run_until_stopped(
        stop.clone(),
        probe_periodically(consensus.clone(), Arc::clone(credentials)),
    ));
    tasks.spawn(run_until_stopped(stop.clone(), tick_periodically(consensus.clone())));
    tasks.spawn(run_until_stopped(stop.clone(), consensus.clone().run_confirmations()));

    // Compare state hashes between the masters, and keep the use of the disk bounded.
    tasks.spawn(run_until_stopped(
        stop.clone(),
        saltern_consensus::integrity::run_hash_comparison(consensus.clone()),
    ));
    tasks.spawn(run_until_stopped(
        stop.clone(),
        saltern_consensus::upkeep::run_log_compaction(consensus.clone()),
    ));
    tasks.spawn(run_until_stopped(
        stop.clone(),
        saltern_consensus::upkeep::run_space_reclamation(consensus.clone()),
    ));

    // On the leader, manage Raft's timing, the leader's region and the membership.
    tasks.spawn(run_until_stopped(
        stop.clone(),
        saltern_members::regions::tasks::run_leader_tasks(consensus.clone()),
    ));
    tasks.spawn(run_until_stopped(
        stop.clone(),
        sweep::run(consensus.clone(), files.clone(), Arc::clone(credentials)),
    ));

    // Keep this master's copy of the key for stored secrets current, and log its progress in
    // catching up.
    tasks.spawn(run_until_stopped(
        stop.clone(),
        secrets::keep_current(consensus.clone(), Arc::clone(credentials)),
    ));
    tasks
        .spawn(run_until_stopped(stop.clone(), progress::log_catch_up_progress(consensus.clone())));
}

/// Runs `task` until it finishes or `stop` is cancelled.
async fn run_until_stopped(stop: CancellationToken, task: impl Future<Output = ()>) {
    tokio::select! {
        () = task => {}
        () = stop.cancelled() => {}
    }
}

/// Probes all other masters concurrently, in rounds, and compares the clocks after each round.
/// Never returns.
async fn probe_periodically(consensus: Consensus, credentials: Arc<Credentials>) {
    let mut round: u32 = 0;
    loop {
        let group = consensus.group().leader_state();
        let mut others = consensus.mesh().listed();
        others.extend(group.voters.iter().chain(&group.learners));
        others.remove(&consensus.id());
        consensus.retain_probes(&others);
        futures::future::join_all(others.into_iter().map(|id| probe(&consensus, &credentials, id)))
            .await;
        consensus.adjust_to_median_clock();
        round = round.saturating_add(1);
        if round < FAST_PROBE_ROUNDS {
            tokio::time::sleep(FAST_PROBE_INTERVAL).await
        } else {
            wait_for_next_round(&consensus).await
        }
    }
}

/// Waits between two rounds of probes. The wait is cut short while any master has only a few
/// latency samples, because it may be waiting for them to become a voter.
async fn wait_for_next_round(consensus: &Consensus) {
    let has_new_master = || {
        consensus
            .mesh()
            .listed()
            .into_iter()
            .any(|id| id != consensus.id() && consensus.latencies().is_new(id))
    };

    for _ in 0..PROBE_INTERVAL.as_millis() / period::IDLE.as_millis() {
        if has_new_master() {
            consensus.next_period(FAST_PROBE_INTERVAL).await;
            return;
        }
        consensus.next_period(period::IDLE).await;
    }
}

/// Probes the master `id` once, and records its reachability, round-trip time, clock and reported
/// status.
async fn probe(consensus: &Consensus, credentials: &Credentials, id: MasterId) {
    let sent_at = consensus.clock().monotonic();

    // Use the connection that carries heartbeats and votes. Its round trip is the one that matters,
    // and probing keeps it established before an election needs it.
    let reply = consensus.mesh().call(id, Channel::Control, &Request::Probe, PROBE_TIMEOUT).await;
    let received_at = consensus.clock().monotonic();

    let probed = match reply {
        Ok(Response::Probe {
            wall_unix_micros,
            sessions,
            version,
            applied,
            time,
            disk_space,
            level,
            state_hashes,
            latencies,
            profile,
            secret,
            lost_share,
            configured: _,
            bad_rows: _,
            remote_write: _,
            gateway: _,
        }) => {
            consensus.signer().handle_lost_share(id, lost_share);
            let round_trip = received_at.saturating_sub(sent_at);

            // The peer read its clock about half a round trip after the probe was sent.
            let responded_at_us = cast::saturating::<i128>((sent_at + round_trip / 2).as_micros());
            ProbeResult {
                reachable: true,
                round_trip_us: u64::try_from(round_trip.as_micros()).ok(),
                sessions: Some(sessions),
                version: Some(version),
                applied: Some(applied.0),
                clock_offset_us: Some(i128::from(wall_unix_micros) - responded_at_us),
                time,
                disk_space: disk_space.map(|space| *space),
                level: Some(level),
                checks: state_hashes
                    .into_iter()
                    .map(|(index, hash)| HashSample { index, hash })
                    .collect(),
                latencies,
                profile,
                secret,
            }
        }
        // The peer claims that this master was removed, and sends the master list as proof.
        Ok(Response::Expelled(master_list)) => {
            consensus.handle_peer_master_list(&master_list, credentials);
            ProbeResult::default()
        }
        _ => ProbeResult::default(),
    };

    consensus.handle_probe(id, probed);
}

/// Periodically proposes tick entries while this master is the leader. Applying a tick advances
/// logical time, which triggers expiry and retention. Never returns.
async fn tick_periodically(consensus: Consensus) {
    let mut round: u32 = 0;
    loop {
        consensus.next_period(TICK_INTERVAL).await;
        round = round.wrapping_add(1);
        let due = consensus.tables().needs_ticks()
            || consensus.tables().has_expired_freeze(consensus.now())
            || consensus.has_unrecorded_clock_change()
            || round.is_multiple_of(TICK_IDLE_SWEEPS);
        if is_active_leader(&consensus)
            && (due || is_overdue(&consensus))
            && let Err(error) = consensus.propose(ProposeRequest::control(Command::Tick)).await
        {
            tracing::debug!(%error, "cannot commit the periodic update of the cluster's clock; \
                                     retrying");
        }
    }
}

/// Returns whether the expiry of old data is overdue. This happens when more was due than one tick
/// (a log entry that advances logical time) can handle.
fn is_overdue(consensus: &Consensus) -> bool {
    // Ignore read errors here. Corrupt rows stop this master through another path.
    let due = consensus.tables().next_due().ok().flatten();
    due.is_some_and(|due| due.plus(OVERDUE_AFTER) <= consensus.now())
}
