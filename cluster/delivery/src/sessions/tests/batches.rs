//! Tests that no master offers a batch job to a minion before the minion has a slot.

use super::jobs::{is_offer, send_return};
use super::*;
use saltern_wire::batch::{Batch, SlotVerdict};
use saltern_wire::job::{Progress, ReturnVerdict};

/// Checks that a batched job is sent (offered) to a minion only when a slot is free for it. The
/// cluster has two masters, and `join` connects a minion to the master with the given index.
#[tokio::test(start_paused = true)]
async fn a_batch_job_is_offered_only_when_the_minion_has_a_slot() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut first, _) = cluster.join(0, "web-1").await;
    let (mut second, _) = cluster.join(1, "web-2").await;
    let batch = Some(Batch {
        size: "1".parse().expect("a size"),
        wait_ms: 0,
        failhard: false,
        minions_min: 0,
    });
    let submit = SubmitJobRequest { batch, ..submission("*", Some(60_000)) };
    let request = RequestId::from_bytes([120; 16]);
    let jid =
        cluster.masters[1].jobs.submit(submit, "root", request).await.expect("a good job").0.jid;

    // With a batch size of one, only the first minion is offered the job.
    let offer = first.wait_for_offer().await;
    assert!(
        (50_000..=60_000).contains(&offer.remaining_ms),
        "the offer has about the requested time to live: {}",
        offer.remaining_ms
    );
    assert!(
        second.receives_none(Duration::from_secs(10), is_offer).await,
        "the second minion gets no offer, neither at once nor repeated"
    );

    // A minion that reattaches is offered its open jobs, but not one for which it is still queued.
    drop(second);
    let mut second = cluster.attach(0, "web-2").await;
    second.wait_for_grant().await;
    assert!(second.receives_none(Duration::from_secs(5), is_offer).await, "nor when it attaches");

    let replica = cluster.masters[0].consensus.replica();
    let statuses: Vec<Progress> = replica
        .tables()
        .progress(&jid)
        .expect("readable")
        .into_iter()
        .map(|(.., progress)| progress)
        .collect();
    assert_eq!(statuses, [Progress::Waiting, Progress::Held]);

    // The first minion's return frees the slot for the second minion.
    assert_eq!(send_return(&mut first, jid).await, ReturnVerdict::Committed);

    let offered_job = second.wait_for_offer().await.job.decode_unverified().expect("a job");
    assert_eq!(offered_job.jid, jid);
    assert_eq!(send_return(&mut second, jid).await, ReturnVerdict::Committed);
    assert!(replica.tables().job(&jid).expect("readable").expect("held").done.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_confirmed_only_to_the_minion_that_holds_it() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut first, _) = cluster.join(0, "web-1").await;
    let (mut second, _) = cluster.join(1, "web-2").await;
    let batch = Some(Batch {
        size: "1".parse().expect("a size"),
        wait_ms: 0,
        failhard: false,
        minions_min: 0,
    });
    let submit = SubmitJobRequest { batch, ..submission("*", Some(60_000)) };
    let request = RequestId::from_bytes([121; 16]);
    let jid =
        cluster.masters[1].jobs.submit(submit, "root", request).await.expect("a good job").0.jid;
    let job = first.wait_for_offer().await.job;
    assert!(job.decode_unverified().expect("a job").batched);

    // A queued minion gets its slot later, so the answer must not be a final denial.
    let refusal = second.call(Call::ClaimSlot(jid)).await.1.expect_err("no verdict");
    assert!(refusal.to_string().contains("has no slot in job"), "{refusal}");
    assert_eq!(
        first.call(Call::ClaimSlot(jid)).await.1,
        Ok(CallResponse::Slot(SlotVerdict::Confirmed(job)))
    );

    let progress =
        cluster.masters[0].consensus.replica().tables().progress(&jid).expect("readable");
    let progress: Vec<Progress> = progress.into_iter().map(|(.., progress)| progress).collect();
    assert_eq!(progress, [Progress::Accepted, Progress::Held]);
}
