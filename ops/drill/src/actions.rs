//! Performs the steps of a drill: injects faults and makes changes to the cluster.
//!
//! Two rules hold regardless of what the plan predicted. A master is never taken down if too few
//! voters would remain, counting the masters that are still down. And before a cluster-wide change
//! is made, the masters are told how to undo it.

use crate::clients::{REQUEST_TIMEOUT, with_request_timeout};
use crate::guard::AbortReason;
use crate::lock_out;
use crate::note::{JobKind, Note};
use crate::plan::{Step, VoterFloor};
use crate::probe::{self, ProbeContext};
use crate::restore;
use crate::scenario::ActionKind;
use crate::undo::{self, PendingUndos};
use crate::workload::Workload;
use parking_lot::Mutex;
use saltern_api_types::drill::{DrillRequest, Fault, UndoStep};
use saltern_api_types::endpoints::{
    ChangeMember, Endpoint, ListKeys, RejectKeys, RotateClusterSecrets, ShowClusterSecrets,
    ShowMinion, TransferLeader,
};
use saltern_api_types::member::{MemberChange, MemberRequest, TransferRequest};
use saltern_api_types::{
    ApiError, ApiErrorCode, KeyDecision, KeySelection, Presence, SubmitJobRequest,
};
use saltern_client::ClientError;
use saltern_fleet::jobs;
use saltern_model::key::KeyState;
use saltern_wire::target::TargetKind;
use saltern_wire::{MinionId, Value};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The maximum time that a master may take to respond again after a drill has deliberately crashed,
/// frozen or restarted it.
const COMEBACK_TIMEOUT: Duration = Duration::from_secs(90);

/// The pause between two polls while waiting for a step to take effect or end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time that a drill waits for the cluster to settle: for an injected fault to clear
/// after its duration, for a change to be undone, or for a rotated secret to reach all masters.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The executor of the steps of a drill (an exercise that injects faults into a real cluster). It
/// tracks which masters are down and which changes must be undone.
pub struct StepExecutor {
    /// The handle for reaching the masters and for recording the drill's actions and observations.
    pub context: ProbeContext,
    /// The masters that the drill has currently taken down or cut off.
    pub downed: DownedMasters,
    /// The rule for how many voters must stay up.
    pub floor: VoterFloor,
    /// The cluster-wide changes that still have to be undone.
    pub pending_undos: PendingUndos,
    /// The minion that the drill may revoke or lock out, if the operator named one.
    pub sacrificed_minion: Option<String>,
    /// The names of all masters.
    pub masters: Vec<String>,
    /// The minions that run the drill's test jobs and its workloads, sorted by id.
    pub canaries: Vec<String>,
    /// The first failure that stopped the drill's steps, if any.
    pub failure: Mutex<Option<AbortReason>>,
}

impl StepExecutor {
    /// Records why the drill cannot continue. Only the first reason is kept.
    pub fn fail(&self, reason: AbortReason) {
        self.failure.lock().get_or_insert(reason);
    }

    /// Returns the reason why the drill could not continue, or `None` if nothing failed.
    pub fn failure_reason(&self) -> Option<AbortReason> {
        self.failure.lock().clone()
    }

    /// Performs a drill's `steps` in order, each no earlier than its start time, and then waits
    /// until all the faults that they injected have ended. If a step fails, records the failure and
    /// skips the remaining steps.
    pub async fn perform(&self, steps: &[Step]) {
        let began = self.context.elapsed_ms();
        let mut fault_tasks = JoinSet::new();
        for step in steps {
            if let Some(start_ms) = step.at_ms {
                let elapsed_ms = self.context.elapsed_ms().saturating_sub(began);
                tokio::time::sleep(Duration::from_millis(start_ms.saturating_sub(elapsed_ms)))
                    .await;
            }

            self.context.remark(step.description.clone()).await;
            if let Err(error) = self.perform_step(step, &mut fault_tasks).await {
                self.fail(AbortReason::Action(format!("{}: {error}", step.description)));
                self.context.remark(format!("the step failed: {error}")).await;
                break;
            }
        }

        while fault_tasks.join_next().await.is_some() {}
    }

    /// Performs one step. For a fault that continues in the background, adds a task to
    /// `fault_tasks` that waits for its end.
    async fn perform_step(
        &self,
        step: &Step,
        fault_tasks: &mut JoinSet<()>,
    ) -> Result<(), ClientError> {
        let duration = Duration::from_millis(step.for_ms);
        match step.kind {
            ActionKind::Crash | ActionKind::Freeze => self.crash_or_freeze(step, fault_tasks).await,
            ActionKind::Cut | ActionKind::Slow | ActionKind::Disk | ActionKind::Clock => {
                self.inject_live_fault(step, fault_tasks).await
            }
            ActionKind::Restart => self.restart(step).await,
            ActionKind::Transfer => self.transfer_leadership(step).await,
            ActionKind::Drain => self.drain(step, duration).await,
            ActionKind::RotateSecret => self.rotate_secrets(step).await,
            ActionKind::Revoke => self.revoke(step, duration).await,
            ActionKind::LockOut => self.lock_out(step, duration).await,
            ActionKind::Restore => {
                let note = restore::verify_backup(&self.context).await.map_err(step_error)?;
                self.context.record(note).await;
                Ok(())
            }
            ActionKind::Start => self.start_workload(step, fault_tasks).await,
            ActionKind::Wait => {
                tokio::time::sleep(duration).await;
                Ok(())
            }
        }
    }

    /// Starts the workload of `step`, and adds a task to `fault_tasks` that follows it to its end.
    /// The undo at the end of the drill removes the workload.
    async fn start_workload(
        &self,
        step: &Step,
        fault_tasks: &mut JoinSet<()>,
    ) -> Result<(), ClientError> {
        let Some(kind) = step.workload else { return Ok(()) };
        let workload =
            Workload::new(self.context.clone(), kind, self.canaries.clone(), step.for_ms)
                .map_err(step_error)?;

        self.register_undo(UndoStep::RemoveWorkload { name: workload.name.clone() }).await?;
        let started = workload.start().await.map_err(step_error)?;
        fault_tasks.spawn(workload.follow(started, self.context.elapsed_ms()));
        Ok(())
    }

    /// Builds the request that injects `fault` into a master for `duration_ms` (at least 1 ms).
    fn inject_request(&self, fault: &Fault, duration_ms: u64) -> DrillRequest {
        DrillRequest::Inject {
            drill: self.context.drill.clone(),
            fault: fault.clone(),
            duration_ms: duration_ms.max(1),
        }
    }

    /// Marks `masters` as taken down by the drill. Fails if too few Raft voters would remain.
    /// Planning checks this too, but it can still happen if a master from an earlier step has not
    /// come back yet.
    fn mark_down_if_safe(&self, masters: &[String]) -> Result<(), ClientError> {
        let already_down = self.downed.names();
        let all_down: BTreeSet<String> = already_down.iter().chain(masters).cloned().collect();
        if !self.floor.tolerates(&all_down) {
            let already_down: Vec<String> = already_down.into_iter().collect();
            return Err(step_error(format!(
                "too few voters would be left, because masters from an earlier step are still \
                 down ({}); increase the time between the steps",
                already_down.join(", ")
            )));
        }

        self.downed.mark_down(masters);
        Ok(())
    }

    /// Carries out a step of a drill (a planned fault test) that crashes or freezes masters. For
    /// each master, adds a task to `fault_tasks` that waits until it responds again and then
    /// records the end of the fault.
    async fn crash_or_freeze(
        &self,
        step: &Step,
        fault_tasks: &mut JoinSet<()>,
    ) -> Result<(), ClientError> {
        self.mark_down_if_safe(&step.masters)?;
        let from_ms = self.context.elapsed_ms();
        self.record_fault_start(from_ms, step).await;

        // Remember each master's start time, to recognize the new process after a crash.
        let injections = step.faults.iter().map(|(master_name, fault)| async move {
            let old_start_us = self.context.clients.view(master_name).await?.started_us;
            self.context
                .clients
                .send(master_name, &self.inject_request(fault, step.for_ms))
                .await?;
            Ok::<_, ClientError>((master_name.clone(), old_start_us))
        });

        for injected in futures::future::join_all(injections).await {
            let (master_name, old_start_us) = injected?;
            let watcher = self.context.clone();
            let downed = self.downed.clone();
            let step = step.clone();
            fault_tasks.spawn(async move {
                tokio::time::sleep(Duration::from_millis(step.for_ms)).await;

                // A crashed master must return as a new process, a frozen one as the same.
                let replaced_process = (step.kind == ActionKind::Crash).then_some(old_start_us);
                let to_ms = wait_until_back(&watcher, &master_name, replaced_process).await;
                downed.mark_up(std::slice::from_ref(&master_name));

                let message = match to_ms {
                    Some(_) => format!("master {master_name} is running again"),
                    None => {
                        format!(
                            "master {master_name} did not come back within {} s; check its service \
                             and its log",
                            COMEBACK_TIMEOUT.as_secs()
                        )
                    }
                };
                watcher.remark(message).await;
                let kind = step.kind.name().to_owned();
                let masters = vec![master_name];
                watcher
                    .record(Note::Fault { from_ms, to_ms, kind, masters, words: step.description })
                    .await;
            });
        }

        Ok(())
    }

    /// Injects a fault under which the masters keep running: a cut or slow link, a full disk or a
    /// wrong clock. Adds a task to `fault_tasks` that waits for the fault to clear and records its
    /// end.
    async fn inject_live_fault(
        &self,
        step: &Step,
        fault_tasks: &mut JoinSet<()>,
    ) -> Result<(), ClientError> {
        // A master that is cut off cannot vote, so it counts as down.
        let is_cut = step.kind == ActionKind::Cut;
        if is_cut {
            self.mark_down_if_safe(&step.masters)?;
        }

        let from_ms = self.context.elapsed_ms();
        self.record_fault_start(from_ms, step).await;
        let injections = step.faults.iter().map(|(master_name, fault)| async move {
            self.context.clients.send(master_name, &self.inject_request(fault, step.for_ms)).await
        });
        for injected in futures::future::join_all(injections).await {
            drop(injected?);
        }

        // In the background, wait for the fault's duration and then until no master reports it.
        let watcher = self.context.clone();
        let downed = self.downed.clone();
        let step = step.clone();
        fault_tasks.spawn(async move {
            let timeout = Duration::from_millis(step.for_ms) + SETTLE_TIMEOUT;
            tokio::time::sleep(Duration::from_millis(step.for_ms)).await;

            // Poll each master until it responds and no longer lists the fault. Yields the time at
            // which the last one did.
            let cleared =
                async {
                    for (master_name, fault) in &step.faults {
                        while !watcher.clients.view(master_name).await.is_ok_and(|view| {
                            view.faults.iter().all(|active| active.fault != *fault)
                        }) {
                            tokio::time::sleep(POLL_INTERVAL).await;
                        }
                    }
                    watcher.elapsed_ms()
                };

            let to_ms = tokio::time::timeout(timeout, cleared).await.ok();
            if is_cut {
                downed.mark_up(&step.masters);
            }

            watcher.remark(format!("fault ended: {}", step.description)).await;
            let kind = step.kind.name().to_owned();
            let masters = step.masters.clone();
            let words = step.description.clone();
            watcher.record(Note::Fault { from_ms, to_ms, kind, masters, words }).await;
        });

        Ok(())
    }

    /// Restarts the step's masters one at a time, waiting for a healthy cluster after each. Fails
    /// if a master does not come back or the cluster does not recover, and then leaves the other
    /// masters running.
    async fn restart(&self, step: &Step) -> Result<(), ClientError> {
        for (master_name, fault) in &step.faults {
            let from_ms = self.context.elapsed_ms();
            let old_start_us = self.context.clients.view(master_name).await?.started_us;
            self.mark_down_if_safe(std::slice::from_ref(master_name))?;

            // A restart has no duration, so pass the minimum of 1 ms.
            self.context.clients.send(master_name, &self.inject_request(fault, 1)).await?;
            let to_ms = wait_until_back(&self.context, master_name, Some(old_start_us)).await;
            self.downed.mark_up(std::slice::from_ref(master_name));

            let kind = "restart".to_owned();
            let masters = vec![master_name.clone()];
            let words = format!("master {master_name} was restarted gracefully");
            self.context
                .record(Note::Fault { from_ms, to_ms, kind, masters, words: words.clone() })
                .await;

            if to_ms.is_none() {
                let message = format!(
                    "master {master_name} did not come back within {} s, so no further master is \
                     restarted; check its service and its log",
                    COMEBACK_TIMEOUT.as_secs()
                );
                return Err(step_error(message));
            }

            self.context.remark(words).await;

            // Restart the next master only after this one has rejoined and caught up.
            if let Err(problem) =
                crate::health::wait_until_healthy(&self.context.clients, COMEBACK_TIMEOUT, None)
                    .await
            {
                return Err(step_error(format!(
                    "the cluster is unhealthy after the restart of {master_name}: {problem}; no \
                     further master is restarted, check `saltern cluster status`"
                )));
            }
        }

        Ok(())
    }

    /// Transfers Raft leadership to the first master that `step` names, or lets the cluster choose
    /// if it names none.
    async fn transfer_leadership(&self, step: &Step) -> Result<(), ClientError> {
        let request = TransferRequest { to: step.masters.first().cloned(), dry_run: false };
        let from_ms = self.context.elapsed_ms();
        let mut client = self.context.clients.any();
        let response =
            with_request_timeout(REQUEST_TIMEOUT * 3, client.send(TransferLeader.body(&request)))
                .await?;
        self.context.remark(format!("{} is now the leader", response.value.to)).await;
        self.record_completed_step(from_ms, step, vec![response.value.to]).await;
        Ok(())
    }

    /// Records that the fault of `step` began at `from_ms`, with no end time yet.
    async fn record_fault_start(&self, from_ms: u64, step: &Step) {
        let kind = step.kind.name().to_owned();
        let masters = step.masters.clone();
        let words = step.description.clone();
        self.context.record(Note::Fault { from_ms, to_ms: None, kind, masters, words }).await;
    }

    /// Records that `step` affected `masters` from `from_ms` until now.
    async fn record_completed_step(&self, from_ms: u64, step: &Step, masters: Vec<String>) {
        let to_ms = Some(self.context.elapsed_ms());
        let kind = step.kind.name().to_owned();
        let words = step.description.clone();
        self.context.record(Note::Fault { from_ms, to_ms, kind, masters, words }).await;
    }

    /// Tells all masters that are up how to undo a cluster-wide change, before it is made. They can
    /// then undo it if this program dies. Fails if one of them does not acknowledge.
    async fn register_undo(&self, undo: UndoStep) -> Result<(), ClientError> {
        self.pending_undos.add(undo);
        let down = self.downed.names();
        let renewal = self.pending_undos.renewal_request();

        // A master that is down gets the list of undos later, when the drill next renews its lease
        // there.
        let up: Vec<String> = self
            .context
            .clients
            .names()
            .into_iter()
            .filter(|master_name| !down.contains(master_name))
            .collect();
        let requests =
            up.iter().map(|master_name| self.context.clients.send(master_name, &renewal));
        futures::future::try_join_all(requests).await.map(drop)
    }

    /// Undoes a cluster-wide change now and removes it from the pending undos, so that the end of
    /// the drill need not undo it.
    async fn undo(&self, undo: &UndoStep) -> Result<(), ClientError> {
        undo::perform(undo, &self.context.clients, SETTLE_TIMEOUT).await?;
        self.pending_undos.remove(undo);
        Ok(())
    }

    /// Drains the masters that `step` names, which moves their minions to other masters. Waits for
    /// `duration`, and then lets them serve minions again.
    async fn drain(&self, step: &Step, duration: Duration) -> Result<(), ClientError> {
        let from_ms = self.context.elapsed_ms();
        for master in &step.masters {
            self.register_undo(UndoStep::Undrain { master: master.clone() }).await?;
            let mut client = self.context.clients.any();
            let change = MemberChange::Drain;
            let master = master.clone();
            let request = MemberRequest { change, master, master_list: None, dry_run: false };
            with_request_timeout(REQUEST_TIMEOUT * 3, client.send(ChangeMember.body(&request)))
                .await?;
        }

        tokio::time::sleep(duration).await;
        for master in &step.masters {
            self.undo(&UndoStep::Undrain { master: master.clone() }).await?;
        }

        self.record_completed_step(from_ms, step, step.masters.clone()).await;
        Ok(())
    }

    /// Rotates the cluster's secrets and waits until every master holds the new ones.
    async fn rotate_secrets(&self, step: &Step) -> Result<(), ClientError> {
        let from_ms = self.context.elapsed_ms();
        let mut client = self.context.clients.any();

        let request = client.send(RotateClusterSecrets);
        let target_epoch = with_request_timeout(REQUEST_TIMEOUT * 4, request).await?.value.wanted;

        // Each rotation has a number, its epoch. Poll until the new epoch is in force and no master
        // lacks its secrets.
        let distributed = async {
            loop {
                let mut client = self.context.clients.any();
                if let Ok(view) =
                    with_request_timeout(REQUEST_TIMEOUT, client.send(ShowClusterSecrets)).await
                    && view.value.epoch >= target_epoch
                    && view.value.missing.is_empty()
                {
                    return view.value;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        let timed_out = || {
            step_error(format!(
                "cluster encryption key number {target_epoch} did not reach every master within \
                 {} s; check `saltern cluster status`",
                SETTLE_TIMEOUT.as_secs()
            ))
        };

        let view =
            tokio::time::timeout(SETTLE_TIMEOUT, distributed).await.map_err(|_| timed_out())?;
        self.context
            .remark(format!(
                "cluster encryption key number {} is in use on {}",
                view.epoch,
                view.holders.join(", ")
            ))
            .await;
        self.record_completed_step(from_ms, step, view.holders).await;
        Ok(())
    }

    /// Locks out the minion that the operator named with `--sacrifice`, in a run that is guarded
    /// for `period`, and records whether its host recovers.
    async fn lock_out(&self, step: &Step, period: Duration) -> Result<(), ClientError> {
        let Some(minion) = &self.sacrificed_minion else {
            return Err(step_error("no minion was chosen; pass --sacrifice MINION".into()));
        };

        let from_ms = self.context.elapsed_ms();
        let note = lock_out::rehearse(&self.context, minion, period).await.map_err(step_error)?;
        self.context.record(note).await;
        self.record_completed_step(from_ms, step, Vec::new()).await;
        Ok(())
    }

    /// Rejects the key of the minion that the operator named with `--sacrifice`, and accepts it
    /// again after `duration`. In between, records whether any master still serves that minion or
    /// runs jobs on it.
    async fn revoke(&self, step: &Step, duration: Duration) -> Result<(), ClientError> {
        let Some(minion) = self.sacrificed_minion.clone() else {
            // The operator did not pass `--sacrifice`.
            return Err(step_error(
                "the scenario revokes a minion's key, but no minion was chosen; pass --sacrifice \
                 MINION"
                    .into(),
            ));
        };

        // Find the minion's accepted key.
        let from_ms = self.context.elapsed_ms();
        let mut client = self.context.clients.any();
        let keys = with_request_timeout(REQUEST_TIMEOUT * 3, client.send(ListKeys)).await?.value;
        let accepted = keys
            .into_iter()
            .find(|key| key.minion.as_str() == minion && key.state == KeyState::Accepted);
        let Some(key) = accepted else {
            return Err(step_error(format!(
                "cannot revoke the key of minion {minion}: it is not accepted; pass an accepted \
                 minion to --sacrifice"
            )));
        };

        // Register the undo first, so that the key is restored even if this program dies.
        let revoked = key.minion.clone();
        let undo = UndoStep::Accept { minion: key.minion, fingerprint: key.fingerprint };
        self.register_undo(undo.clone()).await?;
        let select = KeySelection::Fingerprint(key.fingerprint.to_string());
        let decision = KeyDecision { select, include_decided: true };
        with_request_timeout(REQUEST_TIMEOUT * 3, client.send(RejectKeys.body(&decision))).await?;

        // For `duration`, watch for sessions of the minion and try to send it jobs. Neither task
        // finishes by itself, so the timeout is expected.
        let at_ms = self.context.elapsed_ms();
        let watch = async {
            tokio::join!(
                self.watch_revoked_sessions(&revoked),
                self.submit_jobs_for_revoked(&minion)
            );
        };
        let _ = tokio::time::timeout(duration, watch).await;

        let until_ms = Some(self.context.elapsed_ms());
        self.undo(&undo).await?;
        self.context.record(Note::Revoked { at_ms, minion, until_ms }).await;
        self.record_completed_step(from_ms, step, Vec::new()).await;
        Ok(())
    }

    /// Polls every master forever, and records a note whenever one still has a session with the
    /// revoked `minion`.
    ///
    /// A master that has applied the rejection lists such a session among its unaccepted minions. A
    /// master that has not applied it yet shows the minion as connected.
    async fn watch_revoked_sessions(&self, minion: &MinionId) {
        let polls = self.masters.iter().map(|master| async move {
            loop {
                let mut client = self.context.clients.client(master);
                let (minion_view, view) = tokio::join!(
                    with_request_timeout(
                        REQUEST_TIMEOUT,
                        client.send(ShowMinion { id: minion.clone() })
                    ),
                    self.context.clients.view(master)
                );
                let is_connected = minion_view.is_ok_and(|response| {
                    response.value.presence == Presence::Connected
                        && response.value.master.as_deref() == Some(master.as_str())
                });

                if is_connected
                    || view.is_ok_and(|view| {
                        view.unaccepted_minions.iter().any(|id| id.as_str() == minion.as_str())
                    })
                {
                    let at_ms = self.context.elapsed_ms();
                    let master = master.clone();
                    let minion = minion.to_string();
                    self.context.record(Note::Served { at_ms, master, minion }).await;
                }

                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });

        futures::future::join_all(polls).await;
    }

    /// Submits jobs for the revoked `minion` forever, through each master in turn. The masters are
    /// expected to refuse them.
    async fn submit_jobs_for_revoked(&self, minion: &str) {
        for master in self.masters.iter().cloned().cycle() {
            let job = jobs::job(TargetKind::List, minion, "test.ping", &[] as &[Value]);
            let job = SubmitJobRequest { ttl_ms: Some(2_000), ..job };
            probe::submit_and_follow(self.context.clone(), JobKind::Revoked, master, job).await;
            tokio::time::sleep(POLL_INTERVAL * 5).await;
        }
    }
}

/// Waits until the master responds again, whether or not it has a quorum. `old_start_us` is the
/// start time of the process that was killed, if any. The response must then come from a newer
/// process.
///
/// Returns the time of the response in milliseconds since the drill began, or `None` on timeout.
async fn wait_until_back(
    context: &ProbeContext,
    master_name: &str,
    old_start_us: Option<u64>,
) -> Option<u64> {
    let poll = async {
        loop {
            if let Ok(view) = context.clients.view(master_name).await
                && Some(view.started_us) != old_start_us
            {
                return context.elapsed_ms();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(COMEBACK_TIMEOUT, poll).await.ok()
}

/// Wraps `message` in a `Conflict` error, so that a step can fail in the same way as an API
/// request.
fn step_error(message: String) -> ClientError {
    ClientError::Refused { failure: ApiError::new(ApiErrorCode::Conflict, message) }
}

/// The masters that the drill has currently taken down or cut off. Clones share the list.
///
/// A master is listed once per fault, because faults can overlap: a master that is cut off may also
/// crash.
#[derive(Clone, Default)]
pub struct DownedMasters(Arc<Mutex<Vec<String>>>);

impl DownedMasters {
    /// Marks the named masters as down because of one more fault.
    pub fn mark_down(&self, names: &[String]) {
        self.0.lock().extend(names.iter().cloned());
    }

    /// Records that one fault has ended for each of the named masters. A master stays down if it
    /// has another fault.
    pub fn mark_up(&self, names: &[String]) {
        let mut downed = self.0.lock();
        for master_name in names {
            if let Some(index) = downed.iter().position(|entry| entry == master_name) {
                downed.swap_remove(index);
            }
        }
    }

    /// Returns the names of the masters that are currently down.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.lock().iter().cloned().collect()
    }
}
