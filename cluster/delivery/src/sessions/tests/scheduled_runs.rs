//! Tests of the reports with which minions turn the runs of their own schedules into jobs.

use super::jobs::{is_offer, send_return};
use super::*;
use saltern_wire::function::Invocation;
use saltern_wire::job::{ReturnVerdict, ScheduledRun};
use saltern_wire::run_report::{RunReport, RunVerdict};
use saltern_wire::{LogicalTime, Map};

/// Starts `masters` masters that can sign jobs for their sessions.
pub(super) async fn cluster_of(masters: u64) -> SessionTestCluster {
    let cluster = SessionTestCluster::new(masters).await;
    for (number, master) in (1..).zip(&cluster.masters) {
        let replica = master.consensus.replica();
        let jobs = Jobs::signing_with(replica, CLUSTER, Arc::new(master_key(number)));
        master.sessions.enable_startup_states(Arc::new(jobs));
    }
    cluster
}

/// Returns the report `number` about a run of `function`.
pub(super) fn report(number: u64, function: &str) -> Call {
    let report = RunReport {
        run: JobId::local(LogicalTime::from_unix_micros(number * 1000), None),
        call: Invocation { function: function.into(), ..Invocation::default() },
        scheduled: ScheduledRun { name: "hourly".into(), due_ms: 1, metadata: Map::new() },
        returners: Vec::new(),
        age_ms: 0,
    };
    Call::ScheduledRun { number, report: Box::new(report) }
}

pub(super) async fn job_of(minion: &mut Minion, number: u64) -> JobId {
    let response = minion.call(report(number, "state.apply")).await.1;
    let Ok(CallResponse::Run(RunVerdict::Pinned(jid, _))) = response else {
        panic!("{response:?}")
    };
    jid
}

#[tokio::test(start_paused = true)]
async fn a_report_gets_the_same_job_at_every_master_and_the_job_is_never_offered() {
    let cluster = cluster_of(2).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let jid = job_of(&mut minion, 1).await;
    assert!(minion.receives_none(Duration::from_secs(5), is_offer).await);
    drop(minion);

    let mut minion = cluster.attach(1, "web-1").await;
    minion.wait_for_grant().await;

    assert!(minion.receives_none(Duration::from_secs(2), is_offer).await);
    assert_eq!(job_of(&mut minion, 1).await, jid);
    assert_eq!(send_return(&mut minion, jid).await, ReturnVerdict::Committed);

    let signed = cluster.masters[1].consensus.replica().tables().signed_job(&jid).expect("read");
    let job = signed.expect("stored").decode_unverified().expect("a job");
    assert_eq!((job.user.as_str(), job.by_admin), ("schedule", false));
    assert!(job.revisions.is_some());
}

#[tokio::test(start_paused = true)]
async fn invalid_and_excessive_reports_cost_no_log_entry() {
    let cluster = cluster_of(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    for number in 1..=16 {
        job_of(&mut minion, number).await;
    }
    let proposed = cluster.masters[0].consensus.proposed_commands().len();

    for function in ["state.deploy", "not a function"] {
        let response = minion.call(report(17, function)).await.1;
        assert!(matches!(response, Err(CallError::Invalid(_))), "{response:?}");
    }
    let response = minion.call(report(17, "test.ping")).await.1;

    assert!(matches!(response, Err(CallError::Busy { .. })), "{response:?}");
    assert_eq!(cluster.masters[0].consensus.proposed_commands().len(), proposed);
}

#[tokio::test(start_paused = true)]
async fn a_run_with_an_unknown_returner_gets_its_job_and_a_notice() {
    let cluster = cluster_of(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let mut notices = cluster.masters[0].rejections.subscribe();
    let mut call = report(1, "test.ping");
    if let Call::ScheduledRun { report, .. } = &mut call {
        report.returners.push("mysql".into());
    }

    let response = minion.call(call).await.1;

    assert!(matches!(response, Ok(CallResponse::Run(RunVerdict::Opened(_)))), "{response:?}");
    let notice = notices.try_recv().expect("the minion is reported");
    assert_eq!(notice.tag, "saltern/notice/unknown_returner");
    assert_eq!(notice.data["who"], "web-1");
}
