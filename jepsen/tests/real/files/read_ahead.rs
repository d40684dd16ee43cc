//! A minion may request more of a file than its master would queue: the master reads each part only
//! when it can be sent.

use crate::security::misbehaving_minions::rogue;
use crate::support::shell::Shell;
use anyhow::{Context, bail};
use saltern_jepsen::real::World;
use saltern_pubsub::call::Session;
use saltern_wire::fetch::{FileAnswer, FileCall, ObjectName, Read};
use saltern_wire::limits::FETCH_PART_BYTES_MAX;
use saltern_wire::session::{Answer, Call, ToMaster, ToMinion};
use std::time::Duration;

/// The number of parts that the test requests at once: three times as many as a session's send
/// queue holds.
const READS: u64 = 48;

/// Sends a file request on the session, without waiting for the reply.
async fn ask(session: &mut Session, sequence: u64, call: FileCall) -> anyhow::Result<()> {
    Ok(session
        .sender
        .send(&ToMaster::Call { sequence, deadline_ms: 60_000, call: Call::Files(call) })
        .await?)
}

/// Waits for the next reply to a file request, skipping unrelated messages.
///
/// Fails if the master sends any other reply or ends the session.
async fn next_answer(session: &mut Session) -> anyhow::Result<FileAnswer> {
    loop {
        let message = session.receiver.recv().await?;
        if let ToMinion::Reply { result: Ok(Answer::Files(answer)), .. } = message {
            return Ok(answer);
        }
        if matches!(message, ToMinion::Reply { .. } | ToMinion::Bye { .. }) {
            bail!("the master said {message:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_wait_for_a_slow_minion_instead_of_overflowing_its_send_queue() -> anyhow::Result<()>
{
    let world = World::up(1, 0).await?;
    let shell = Shell::of(&world)?;
    shell.run(
        "mkdir $LAB/salt && head -c 1M /dev/urandom > $LAB/salt/file && \
         saltern files push $LAB/salt",
    )?;

    // Connect as a minion whose messages the test controls, and wait until it is admitted.
    let mut session = rogue(&world, "reader").await?;
    shell.until("saltern key accept reader")?;
    while !matches!(session.receiver.recv().await?, ToMinion::Grant(_)) {}

    ask(&mut session, 0, FileCall::Revisions).await?;
    let FileAnswer::Revisions(revisions) = next_answer(&mut session).await? else {
        bail!("no revisions")
    };

    let revision = revisions.files.into_values().next().context("no environment")?;

    // The pause gives a master that would read all parts at once the time to do so.
    for sequence in 1..=READS {
        let objects = vec![ObjectName::Path("file".into())];
        let read = Read { revision, objects, offset: 0, length: FETCH_PART_BYTES_MAX };
        ask(&mut session, sequence, FileCall::Read(read)).await?;
    }

    tokio::time::sleep(Duration::from_secs(2)).await;

    // Every part still arrives in full.
    for _ in 0..READS {
        let FileAnswer::Parts(parts) = next_answer(&mut session).await? else { bail!("no parts") };
        assert_eq!(parts[0].body.len(), FETCH_PART_BYTES_MAX);
    }

    Ok(())
}
