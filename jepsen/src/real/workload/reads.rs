//! The read workload. Clients read the registers in every consistency mode, and also read recent
//! jobs.

use super::{WorkloadContext, jobs, registers, stream};
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::ReadMode;

/// The default number of reading clients. The command line can request more.
pub const CLIENTS: u64 = 6;

/// Runs one reading client until the run stops. Each operation reads the registers (cluster
/// settings that the test writes) or a recent job from a random master.
pub(super) async fn run(context: WorkloadContext, number: u64) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::READS + number);

    // Each client has one read session, which passes the newest revision that it has seen from
    // master to master. Reads in the other modes are recorded under a different name, because they
    // are not part of the session.
    let session = format!("session-{}", number + 1);
    let process = format!("reads-{}", number + 1);
    let mut newest_revision = 0;
    while !client_context.stop.is_cancelled() {
        let permit = client_context.operation_permit().await;
        let master = rng.random_range(0..client_context.masters());

        // Each read records itself in the history. Only a session read asks for a minimum revision
        // (Raft log index). The others pass 0 and discard the revision that is returned.
        match rng.random_range(0..8_u32) {
            0..3 => drop(
                registers::read(&context, &process, master, ReadMode::Consistent, 0, &mut rng)
                    .await,
            ),
            3..6 => {
                let revision = registers::read(
                    &context,
                    &session,
                    master,
                    ReadMode::Session,
                    newest_revision,
                    &mut rng,
                )
                .await;
                newest_revision = newest_revision.max(revision);
            }
            6 => drop(
                registers::read(&context, &process, master, ReadMode::Local, 0, &mut rng).await,
            ),
            _ => {
                if let Some(jid) = context.recent.all().choose(&mut rng) {
                    jobs::read(&context, &process, *jid, &mut rng).await;
                }
            }
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 2..10).await;
    }
}
