//! Tests of a blackout in the pillar when the minion restarts or its masters do not answer.

use crate::common::{FakeCluster, Master};
use crate::supervised::{serve_until, start_minion};
use saltern_minion::AgentHandle;
use saltern_wire::crypto::Signed;
use saltern_wire::fanout::Offer;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::pillar::{PillarControls, PillarVersion};
use saltern_wire::session::{CallError, ToMinion};
use saltern_wire::{JobId, Value};
use tempfile::TempDir;

const IN_BLACKOUT: &str = "Minion in blackout mode.";
const CANNOT_CHECK: &str = "cannot check whether its current pillar forbids changes";

/// A fake master, and a minion that runs each job in a process of its own.
struct Fixture {
    cluster: FakeCluster,
    master: Master,
    minion: AgentHandle,
    root: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = FakeCluster::new(&[1]);
        let master = cluster.master(1).await;
        let root = tempfile::tempdir().expect("a directory");
        let minion = start_minion(&cluster, cluster.config(root.path(), &[1])).await;
        Self { cluster, master, minion, root }
    }

    async fn restart_minion(self) -> Self {
        let Self { cluster, master, minion, root } = self;
        minion.stop().await;
        let minion = start_minion(&cluster, cluster.config(root.path(), &[1])).await;
        Self { cluster, master, minion, root }
    }

    /// Makes the master answer that the pillar sets a blackout, or that it sets none.
    fn set_blackout(&self, is_set: bool) {
        let blackout = is_set.then(Vec::new);
        self.cluster.state().controls =
            Ok(PillarControls { blackout, ..PillarControls::default() });
    }

    /// Makes requests for the controls fail at once, as they do after a minute without a master.
    fn withhold_controls(&self) {
        self.cluster.state().controls = Err(CallError::Invalid("no master responds".into()));
    }

    /// Builds a job that names the pillar `version`. With `None`, the cluster has no pillar.
    fn job(&mut self, function: &str, version: Option<u8>) -> Job {
        let arguments =
            if function == "cmd.run" { vec![Value::from("echo ran")] } else { Vec::new() };
        let pillar_version = version.map(|version| PillarVersion::of(&[version]));
        Job { pillar_version, ..self.cluster.job(function, arguments) }
    }

    /// Offers `job` to the minion as if it had been submitted `age_ms` milliseconds ago.
    fn offer(&self, job: &Job, age_ms: u64) {
        let signed = Signed::new(job, &self.master.identity);
        self.master.send(ToMinion::Offer(Offer { job: signed, remaining_ms: job.ttl_ms - age_ms }));
    }

    /// Waits for `work`, and meanwhile serves the socket through which jobs reach the master.
    async fn serve_until<T>(&self, work: impl Future<Output = T>) -> T {
        serve_until(self.root.path(), &self.minion, work).await
    }

    async fn outcome(&self, jid: JobId) -> Outcome {
        self.serve_until(self.cluster.outcome(jid)).await
    }

    /// Runs a new job that names the pillar `version`, and returns its outcome.
    async fn run(&mut self, function: &str, version: Option<u8>) -> Outcome {
        let job = self.job(function, version);
        self.offer(&job, 0);
        self.outcome(job.jid).await
    }
}

#[track_caller]
fn assert_refused(outcome: &Outcome, reason: &str) {
    assert!(!outcome.success && outcome.value.to_string().contains(reason), "{:?}", outcome.value);
}

#[tokio::test]
async fn a_blackout_outlasts_a_restart_without_masters() {
    let mut fixture = Fixture::start().await;
    fixture.set_blackout(true);
    assert_refused(&fixture.run("cmd.run", Some(1)).await, IN_BLACKOUT);

    fixture.withhold_controls();
    let mut fixture = fixture.restart_minion().await;

    for version in [Some(1), Some(2), None] {
        for function in ["cmd.run", "test.ping"] {
            assert_refused(&fixture.run(function, version).await, IN_BLACKOUT);
        }
    }

    // Only the answer of a master ends the blackout.
    fixture.set_blackout(false);
    assert_eq!(fixture.run("cmd.run", Some(2)).await.value, "ran");
    fixture.minion.stop().await;
}

#[tokio::test]
async fn without_masters_only_a_change_under_an_unchecked_pillar_is_refused() {
    let mut fixture = Fixture::start().await;
    assert_eq!(fixture.run("cmd.run", Some(1)).await.value, "ran");

    fixture.withhold_controls();
    let mut fixture = fixture.restart_minion().await;

    assert_eq!(fixture.run("cmd.run", Some(1)).await.value, "ran");
    assert_eq!(fixture.run("cmd.run", None).await.value, "ran");
    assert!(fixture.run("test.ping", Some(2)).await.success);
    assert_refused(&fixture.run("cmd.run", Some(2)).await, CANNOT_CHECK);

    // A job that has waited for the minion may be older than a blackout.
    let queued = fixture.job("cmd.run", Some(1));
    fixture.offer(&queued, 60_000);
    assert_refused(&fixture.outcome(queued.jid).await, CANNOT_CHECK);
    fixture.minion.stop().await;
}

#[tokio::test]
async fn a_job_waits_for_the_controls_during_a_short_outage() {
    let mut fixture = Fixture::start().await;
    fixture.cluster.state().controls = Err(CallError::Busy { retry_after_ms: 100 });
    let job = fixture.job("cmd.run", Some(1));
    fixture.offer(&job, 0);

    let retries = fixture.cluster.wait_for("repeated requests", |state| {
        (state.control_requests >= 5).then_some(state.returns.len())
    });
    assert_eq!(fixture.serve_until(retries).await, 0, "the job must not end without an answer");

    fixture.set_blackout(true);
    assert_refused(&fixture.outcome(job.jid).await, IN_BLACKOUT);
    fixture.minion.stop().await;
}
