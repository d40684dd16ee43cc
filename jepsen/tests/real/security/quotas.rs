//! Tests of the quotas of stored bytes. Only the minion, token or webhook that stores too much is
//! refused, and the cluster names it.

use super::misbehaving_minions::open_rogue_session;
use crate::consensus::full_disk::{move_to_small_disk, rerun_in_namespace};
use crate::support::shell::Shell;
use anyhow::{bail, ensure};
use saltern_api_types::endpoints::{Endpoint, SendEvent};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_pubsub::call::Session;
use saltern_wait::Wait;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, ReturnVerdict, ScheduledRun};
use saltern_wire::run_report::{RunReport, RunVerdict};
use saltern_wire::session::{Call, CallError, CallResponse, ToMaster, ToMinion};
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, LogicalTime, Map};
use std::time::Duration;

/// The size of each of the attacker's returns, in bytes.
const RETURN_BYTES: usize = 8 << 20;

/// The number of the attacker's returns. They have more bytes than a master's disk.
const RETURNS: u64 = 45;

/// The number of times that a refused call is made. With its pauses, that takes a minute.
const ATTEMPTS_MAX: u32 = 1200;

/// The pause in milliseconds that a master asks of a minion which may open no more jobs.
const OVER_QUOTA_PAUSE_MS: u64 = 10_000;

/// Makes the call `call`, and repeats it while the master is busy or has no quorum. Returns `None`
/// if the master postpones the call because of the quota.
async fn make_call(session: &mut Session, call: Call) -> anyhow::Result<Option<CallResponse>> {
    let mut attempts = 0;
    loop {
        let message = ToMaster::Call { sequence: 1, deadline_ms: 10_000, call: call.clone() };
        session.sender.send(&message).await?;
        attempts += 1;
        let result = loop {
            if let ToMinion::Reply { result, .. } = session.receiver.recv().await? {
                break result;
            }
        };

        match result {
            Ok(response) => return Ok(Some(response)),
            Err(CallError::Busy { retry_after_ms: OVER_QUOTA_PAUSE_MS }) => return Ok(None),
            Err(error @ CallError::Invalid(_)) => bail!(error),
            Err(error) => ensure!(attempts < ATTEMPTS_MAX, error),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the body of a large return that compresses badly.
fn large_body() -> anyhow::Result<Vec<u8>> {
    let mut bytes = vec![0_u8; RETURN_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    let text: String = bytes.into_iter().map(|byte| char::from(b' ' + byte % 95)).collect();

    let value = text.into();
    let outcome =
        Outcome { kind: OutcomeKind::Finished, success: true, retcode: 0, value, duration_ms: 1 };
    Ok(outcome.to_body()?)
}

/// Opens a job for the run `number` of a schedule that does not exist. Returns an invented jid if
/// the masters open no more jobs for the minion.
async fn open_own_job(session: &mut Session, number: u64) -> anyhow::Result<JobId> {
    let time = LogicalTime::from_unix_micros(number * 1000);
    let report = Box::new(RunReport {
        run: JobId::local(time, None),
        call: Invocation { function: "test.echo".into(), ..Invocation::default() },
        scheduled: ScheduledRun { name: "invented".into(), due_ms: 1, metadata: Map::new() },
        returners: Vec::new(),
        age_ms: 0,
    });

    match make_call(session, Call::ScheduledRun { number, report }).await? {
        Some(CallResponse::Run(RunVerdict::Opened(jid))) => Ok(jid),
        Some(other) => bail!("{other:?}"),
        None => Ok(JobId::mint(time, 1)),
    }
}

/// Sends `body` as the return for the job `jid`. Like any minion, it sends all parts again unless
/// the last one has completed the return.
async fn answer(session: &mut Session, jid: JobId, body: &[u8]) -> anyhow::Result<()> {
    let parts = ReturnPart::split_body(jid, body);
    let mut is_complete = false;
    while !is_complete {
        for parts in parts.chunks(3) {
            let response = make_call(session, Call::Return(parts.to_vec())).await?;
            let Some(CallResponse::Recorded(verdicts)) = response else { bail!("{response:?}") };
            is_complete = verdicts.last() != Some(&ReturnVerdict::Part);
        }
    }
    Ok(())
}

/// Returns the command that prints the metrics of the first master.
fn metrics_command(test_cluster: &RealCluster) -> String {
    format!(
        "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \"Authorization: Bearer \
         $(cat $LAB/master-1/data/api.token)\" {}/metrics",
        api_url(test_cluster)
    )
}

fn api_url(test_cluster: &RealCluster) -> String {
    let fleet = &test_cluster.cluster.fleet;
    format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_small_disks_other_minions_finish_their_jobs_during_a_flood() -> anyhow::Result<()> {
    let name = "security::quotas::on_small_disks_other_minions_finish_their_jobs_during_a_flood";
    if rerun_in_namespace(name)?.is_some() {
        return Ok(());
    }

    let mut test_cluster = RealCluster::start_with_slow_elections(3, 2).await?;
    let mut volumes = Vec::new();
    for master in 0..3 {
        volumes.push(move_to_small_disk(&mut test_cluster, master).await?);
    }
    let shell = Shell::of(&test_cluster)?;
    shell.retry("saltern run '*' test.ping")?;
    let mut session = open_rogue_session(&test_cluster, "rogue").await?;
    shell.retry("saltern key accept rogue")?;
    while !matches!(session.receiver.recv().await?, ToMinion::Grant(_)) {}

    let body = large_body()?;
    let attack = tokio::spawn(async move {
        for number in 1..=RETURNS {
            let jid = open_own_job(&mut session, number).await?;
            answer(&mut session, jid, &body).await?;
        }
        anyhow::Ok((session, body))
    });

    // The other minions return in full, also once the attack is over.
    let text = "honest ".repeat(1000);
    let job = jobs::job(TargetKind::Compound, "not rogue", "test.echo", &[text.as_str().into()]);
    let mut client = test_cluster.cluster.client(1);
    let mut is_last_round = false;
    while !is_last_round {
        is_last_round = attack.is_finished();
        let view = jobs::run(&mut client, &job, SETTLE_TIMEOUT).await?;
        let complete = view.returns.values().filter(|returned| returned.value == text);
        ensure!(complete.count() == 2, "{:?}", view.missing);
    }

    // An operator's job on the offender keeps its outcome. A compaction may free some space and so
    // raise the quota, which the next return then uses up.
    let (mut session, body) = attack.await??;
    let on_rogue = jobs::job(TargetKind::Glob, "rogue", "test.ping", &[]);
    let metrics = metrics_command(&test_cluster);
    let doctor = Wait::here()
        .until_ok(async || {
            let jid = jobs::submit(&mut client, &on_rogue).await?.jid;
            answer(&mut session, jid, &body).await?;
            let view = jobs::wait(&mut client, jid, SETTLE_TIMEOUT).await?;
            ensure!(view.returns.values().any(|one| one.success && one.output_dropped));

            let series = "saltern_over_quota_bytes{account=\"minion rogue\"}";
            shell.check_output(&metrics, 0, &[series, "saltern_disk_level 0"])?;
            let named = ["minion rogue has used up its quota", "lowered for lack of disk space"];
            shell.check_output("saltern doctor --no-local", 1, &named)
        })
        .await?;

    println!("{doctor}\n{}", shell.run("df -m $LAB/master-?/data")?);
    ensure!(!doctor.contains("less than the reserve"), "{doctor}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_over_its_quota_runs_jobs_and_its_dropped_output_is_visible() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern config set minion_quota_bytes 1048576")?;
    let dropped = "the output was dropped, because minion";

    // The quota runs out during the first return, which is still stored in full.
    let large = "saltern run '*' cmd.run 'seq 900000' -t 60";
    shell.check_output(&format!("{large} | grep -o 899999"), 0, &["899999"])?;
    shell.check_output(&format!("{large} -o json"), 3, &[dropped, "\"output_dropped\""])?;
    shell.check_output("salt '*' cmd.run 'seq 9000; exit 7'", 1, &[dropped])?;
    shell.run("saltern run '*' test.ping")?;

    let jid = shell.start_job("'*' cmd.run 'seq 9000'")?;
    shell.retry(&format!("saltern job why {jid} | grep 'output was dropped'"))?;
    shell.check_output(&format!("saltern job why {jid} minion-1"), 0, &[dropped])?;
    shell.check_output("saltern doctor --no-local", 1, &["raise minion_quota_bytes"])?;

    shell.run("saltern config set minion_quota_bytes 100000000")?;
    shell.check_output(&format!("{large} | grep -o 899999"), 0, &["899999"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_or_webhook_over_its_quota_is_refused_but_no_admin_is_locked_out()
-> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let secret = "a-secret-of-enough-length";
    shell.run(&format!(
        "set -e; cd $LAB; saltern token create ann --role admin > ann
         saltern token create bob --role admin > bob
         saltern config set token_quota_bytes 1048576
         saltern config set webhook_quota_bytes 1048576
         for name in noisy quiet; do
             echo {secret} | saltern event webhook create $name --kind bearer --secret-stdin
         done
         printf '{{\"tag\": \"a\", \"data\": {{\"text\": \"%060000d\"}}}}' 0 > event.json"
    ))?;

    let url = api_url(&test_cluster);
    let post = |token: &str, path: &str| {
        format!(
            "curl -sS --fail-with-body --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \
             \"Authorization: Bearer {token}\" -H 'Content-Type: application/json' \
             -d @$LAB/event.json {url}{path}"
        )
    };
    for (offender, flood, other) in [
        (
            "token ann",
            post("$(cat $LAB/ann)", SendEvent::PATH),
            post("$(cat $LAB/bob)", SendEvent::PATH),
        ),
        ("webhook noisy", post(secret, "/hook/noisy"), post(secret, "/hook/quiet")),
    ] {
        let named = format!("{offender} has used up its quota");
        shell.check_output(
            &format!("set -e; for _ in $(seq 25); do {flood}; done"),
            22,
            &[&named],
        )?;
        shell.run(&other)?;
        shell.check_output("saltern doctor --no-local", 1, &[&named])?;
        shell.check_output(&metrics_command(&test_cluster), 0, &[&format!("\"{offender}\"")])?;
    }

    let as_ann = format!(
        "SALTERN_TOKEN=$(cat $LAB/ann) saltern --server {url} --ca-file $LAB/master-1/data/ca.pem"
    );
    shell.run(&format!("{as_ann} token revoke bob"))?;
    shell.run(&format!("{as_ann} config set token_quota_bytes 100000000"))?;
    shell.run(&post("$(cat $LAB/ann)", SendEvent::PATH))?;
    Ok(())
}
