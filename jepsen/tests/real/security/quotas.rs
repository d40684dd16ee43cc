//! Tests of the quotas of stored bytes. Only the minion, token or webhook that stores too much is
//! refused, and the cluster names it.

use super::misbehaving_minions::open_rogue_session;
use crate::consensus::full_disk::{move_to_small_disk, rerun_in_namespace};
use crate::support::shell::Shell;
use anyhow::{bail, ensure};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_lab::fleet::jobs;
use saltern_pubsub::call::Session;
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

/// Makes the call `call`, and repeats it while the master is busy or has no quorum.
async fn make_call(session: &mut Session, call: Call) -> anyhow::Result<CallResponse> {
    let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
    loop {
        let message = ToMaster::Call { sequence: 1, deadline_ms: 10_000, call: call.clone() };
        session.sender.send(&message).await?;
        let result = loop {
            if let ToMinion::Reply { result, .. } = session.receiver.recv().await? {
                break result;
            }
        };

        match result {
            Ok(response) => return Ok(response),
            Err(error @ CallError::Invalid(_)) => bail!(error),
            Err(error) => ensure!(tokio::time::Instant::now() < deadline, error),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns text that compresses badly, and differs for each `seed`.
fn random_text(seed: u64) -> String {
    let mut bytes = vec![0; RETURN_BYTES];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into_iter().map(|byte| char::from(b' ' + byte % 95)).collect()
}

/// Opens a job for the run `number` of a schedule that does not exist, and answers it with a large
/// return. Returns the job.
async fn open_and_answer(session: &mut Session, number: u64) -> anyhow::Result<JobId> {
    let report = Box::new(RunReport {
        run: JobId::local(LogicalTime::from_unix_micros(number * 1000), None),
        call: Invocation { function: "test.echo".into(), ..Invocation::default() },
        scheduled: ScheduledRun { name: "invented".into(), due_ms: 1, metadata: Map::new() },
        returners: Vec::new(),
    });
    let response = make_call(session, Call::ScheduledRun { number, report }).await?;
    let CallResponse::Run(RunVerdict::Opened(jid)) = response else { bail!("{response:?}") };

    let value = random_text(number).into();
    let outcome =
        Outcome { kind: OutcomeKind::Finished, success: true, retcode: 0, value, duration_ms: 1 };
    let parts = ReturnPart::split(jid, &outcome)?;

    // Like any minion, send all parts again unless the last one has completed the return.
    let mut is_complete = false;
    while !is_complete {
        for parts in parts.chunks(3) {
            let response = make_call(session, Call::Return(parts.to_vec())).await?;
            let CallResponse::Recorded(verdicts) = response else { bail!("{response:?}") };
            is_complete = verdicts.last() != Some(&ReturnVerdict::Part);
        }
    }
    Ok(jid)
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

    let attack = tokio::spawn(async move {
        for number in 1..RETURNS {
            open_and_answer(&mut session, number).await?;
        }
        open_and_answer(&mut session, RETURNS).await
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

    let last = jobs::look_up(&mut client, attack.await??).await?;
    ensure!(last.returns.values().map(|one| (one.success, one.output_dropped)).eq([(true, true)]));

    let named = "minion rogue has used up its quota";
    let doctor = shell.check_output("saltern doctor --no-local", 1, &[named, "disk space"])?;
    println!("{doctor}\n{}", shell.run("df -m $LAB/master-?/data")?);
    ensure!(!doctor.contains("less than the reserve"), "{doctor}");
    let series = "saltern_over_quota_bytes{account=\"minion rogue\"}";
    shell.check_output(&metrics_command(&test_cluster), 0, &[series, "saltern_disk_level 0"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_over_its_quota_runs_jobs_and_its_dropped_output_is_visible() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern config set minion_quota_bytes 1048576")?;
    let dropped = "the output was dropped, because minion";

    // The quota runs out during this return.
    let large = "saltern run '*' cmd.run 'seq 900000' -t 60";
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
             echo {secret} | saltern webhook create $name --kind bearer --secret-stdin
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
        ("token ann", post("$(cat $LAB/ann)", "/v1/events"), post("$(cat $LAB/bob)", "/v1/events")),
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
    shell.run(&post("$(cat $LAB/ann)", "/v1/events"))?;
    Ok(())
}
