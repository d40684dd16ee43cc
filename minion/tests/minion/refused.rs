//! Tests that a minion counts the messages that it rejects by reason, and reports the counts
//! through `status.refusals`.

use crate::common::FakeCluster;
use saltern_minion::AgentHandle;
use saltern_wire::agent::IgnoreCause;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::fanout::Offer;
use saltern_wire::job::Job;
use saltern_wire::session::{KeyStatus, ToMinion};
use saltern_wire::{ClusterId, MasterId, Value};
use serde_json::json;
use std::time::Duration;

async fn wait_until_ready(minion: &AgentHandle) {
    let wait = minion.wait_for(|status| {
        status.subscribed && matches!(status.key_status, Some(KeyStatus::Accepted { .. }))
    });
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running");
}

/// Offers jobs that are forged, tampered with, expired, or from another cluster, master or
/// generation. None may run, and `status.refusals` must count each under its reason.
#[tokio::test(start_paused = true)]
async fn invalid_jobs_are_counted_by_reason_and_do_not_run() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    wait_until_ready(&minion).await;
    let (generation, version, older_version) = (2, 5, 1);
    cluster.publish_master_list(generation, version, &[1, 2]);

    // Paused time advances only when all tasks are idle, so the minion has the new master list
    // before the first offer.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let untrusted_key = Identity::from_seed([99; 32]);

    let mut make_job = |change: &dyn Fn(&mut Job)| {
        let mut job =
            cluster.job("cmd.run", vec![json!(format!("touch {}/ran", dir.path().display()))]);
        job.generation = 2;
        change(&mut job);
        job
    };

    let forged = make_job(&|_| {});
    let foreign = make_job(&|job| job.cluster = ClusterId::from_bytes([9; 16]));
    let unknown = make_job(&|job| job.master = MasterId(9));
    let old = make_job(&|job| job.generation = 1);
    let expired = make_job(&|_| {});

    // This job's arguments are changed after it was signed.
    let original = make_job(&|_| {});
    let mut tampered = original.clone();
    tampered.arguments = vec![json!("rm -rf /")];

    // Offer each invalid job three times, followed by one valid job.
    let good = make_job(&|job| (job.function, job.arguments) = ("test.ping".into(), vec![]));
    for master in &masters {
        for _ in 0..3 {
            master.offer(&forged, &untrusted_key);
            master.offer(&foreign, &masters[0].identity);
            master.offer(&unknown, &untrusted_key);
            master.offer(&old, &masters[0].identity);
            master.offer_tampered(&tampered, &original, &masters[0].identity);
            master.send(ToMinion::Offer(Offer {
                job: Signed::new(&expired, &masters[0].identity),
                remaining_ms: 0,
            }));
        }
        master.offer(&good, &masters[0].identity);
    }

    // An older master list must be rejected and counted too.
    cluster.outcome(good.jid).await;
    cluster.publish_master_list(generation, older_version, &[1, 2]);

    // Only the offers of the attached master arrive. Forged and tampered jobs share one reason.
    let expected_counts = [
        ("job_signature", 6),
        ("job_of_other_cluster", 3),
        ("job_of_unknown_master", 3),
        ("job_of_old_generation", 3),
        ("job_expired", 3),
        ("master_list_older", 1),
    ];

    // Poll until all counts have arrived. The two masters use separate links, so a return through
    // one does not prove that the other has delivered everything.
    let mut counts = Value::Null;
    let count =
        |counts: &Value, reason: &str| counts.get(reason).and_then(Value::as_u64).unwrap_or(0);
    for _ in 0..200 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let mut query = cluster.job("status.refusals", vec![]);
        query.generation = 2;
        masters.iter().for_each(|master| master.offer(&query, &masters[0].identity));

        // The fake masters offer a job only once. If the query is lost while the minion changes
        // masters, send a new one.
        let Ok(outcome) =
            tokio::time::timeout(Duration::from_secs(5), cluster.outcome(query.jid)).await
        else {
            continue;
        };

        counts = outcome.value;
        if expected_counts.iter().all(|(reason, minimum)| count(&counts, reason) >= *minimum) {
            break;
        }
    }

    for (reason, expected_count) in expected_counts {
        assert_eq!(count(&counts, reason), expected_count, "{reason}: {counts}");
    }

    // The masters are told why each job was ignored.
    let reported = cluster.state().ignored.clone();
    for ignored in [
        (forged.jid, IgnoreCause::Unverified),
        (old.jid, IgnoreCause::OtherGeneration),
        (expired.jid, IgnoreCause::Expired),
    ] {
        assert!(reported.contains(&ignored), "{ignored:?} in {reported:?}");
    }

    assert!(!dir.path().join("ran").exists(), "no invalid job may run");
    assert_eq!(cluster.state().accepted.len(), 0, "no invalid job may be accepted");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_reason_for_an_ignored_job_is_withdrawn_once_the_minion_takes_the_job() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    let job = cluster.job("test.ping", vec![]);
    let wait_for_report = async |expected: Vec<_>| {
        for _ in 0..600 {
            if cluster.state().ignored == expected {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("the minion has not reported {expected:?}");
    };

    master.offer(&job, &Identity::from_seed([99; 32]));
    wait_for_report(vec![(job.jid, IgnoreCause::Unverified)]).await;

    master.offer(&job, &master.identity);
    cluster.outcome(job.jid).await;
    wait_for_report(Vec::new()).await;
    minion.stop().await;
}
