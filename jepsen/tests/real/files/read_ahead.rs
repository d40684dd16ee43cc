//! A minion may request more of a file than its master would queue: the master reads each part only
//! when it can be sent.

use crate::security::misbehaving_minions::open_rogue_session;
use crate::support::shell::Shell;
use anyhow::{Context, bail};
use saltern_jepsen::real::RealCluster;
use saltern_pubsub::call::Session;
use saltern_wire::fetch::{FileRequest, FileResponse, ObjectName, ObjectReadRequest};
use saltern_wire::limits::FETCH_PART_BYTES_MAX;
use saltern_wire::session::{Call, CallResponse, ToMaster, ToMinion};
use std::time::Duration;

/// The number of file parts that the test requests at once: three times as many as the master's
/// send queue for a minion holds.
const READS: u64 = 48;

/// Sends a file request on the session, without waiting for the reply.
async fn send_file_call(
    session: &mut Session,
    sequence: u64,
    call: FileRequest,
) -> anyhow::Result<()> {
    Ok(session
        .sender
        .send(&ToMaster::Call { sequence, deadline_ms: 60_000, call: Call::Files(call) })
        .await?)
}

/// Waits for the next reply to a file request, skipping unrelated messages.
///
/// Fails if the master sends any other reply or ends the session.
async fn next_file_reply(session: &mut Session) -> anyhow::Result<FileResponse> {
    loop {
        let message = session.receiver.recv().await?;
        if let ToMinion::Reply { result: Ok(CallResponse::Files(answer)), .. } = message {
            return Ok(answer);
        }
        if matches!(message, ToMinion::Reply { .. } | ToMinion::Bye { .. }) {
            bail!("the master said {message:?}");
        }
    }
}

/// Checks that a minion can request many large parts of a file before it reads any reply, and still
/// gets them all. The cluster has one master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_wait_for_a_slow_minion_instead_of_overflowing_its_send_queue() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;

    // Push a random file of 1 MiB to the file server. `$LAB` is the test's directory.
    shell.run(
        "mkdir $LAB/salt && head -c 1M /dev/urandom > $LAB/salt/file && \
         saltern files push $LAB/salt",
    )?;

    // Connect as a minion whose messages the test controls, and wait until it is admitted.
    let mut session = open_rogue_session(&test_cluster, "reader").await?;
    shell.retry("saltern key accept reader")?;
    while !matches!(session.receiver.recv().await?, ToMinion::Grant(_)) {}

    // Ask for the current revision (commit) of the file tree. The 0 is the call's sequence number.
    send_file_call(&mut session, 0, FileRequest::Revisions).await?;
    let FileResponse::Revisions(revisions) = next_file_reply(&mut session).await? else {
        bail!("no revisions")
    };

    let revision = revisions.files.into_values().next().context("no environment")?;

    // Request all parts, and then pause without reading. The pause gives a master that would read
    // all parts at once the time to do so.
    for sequence in 1..=READS {
        let objects = vec![ObjectName::Path("file".into())];
        let read = ObjectReadRequest { revision, objects, offset: 0, length: FETCH_PART_BYTES_MAX };
        send_file_call(&mut session, sequence, FileRequest::Read(read)).await?;
    }

    tokio::time::sleep(Duration::from_secs(2)).await;

    // Every part still arrives in full.
    for _ in 0..READS {
        let FileResponse::Parts(parts) = next_file_reply(&mut session).await? else {
            bail!("no parts")
        };
        assert_eq!(parts[0].body.len(), FETCH_PART_BYTES_MAX);
    }

    Ok(())
}
