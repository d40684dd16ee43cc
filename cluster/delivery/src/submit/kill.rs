//! The job that ends another one on the minions that may run it.
//!
//! **Invariant.** It goes to these minions by their numbers, never by their names: thousands of
//! names do not fit a job, and a wide job is the one that an operator most needs to stop. The
//! target shown is that of the job being killed.

use super::{Asker, Jobs};
use roaring::RoaringBitmap;
use saltern_wire::access::Actor;
use saltern_wire::api::{ApiError, ApiErrorCode, Submit, Submitted};
use saltern_wire::function::KILL_JOB;
use saltern_wire::{JobId, LogIndex, Map, RequestId, Value};
use std::time::Duration;

impl Jobs {
    /// Has the minions in `running` end the job `jid`, on behalf of `actor`, who waits for `within`
    /// and no longer.
    pub async fn kill(
        &self,
        jid: JobId,
        running: RoaringBitmap,
        actor: Actor,
        request: RequestId,
        within: Duration,
    ) -> Result<(Submitted, LogIndex), ApiError> {
        let held = self.replica.tables().job(&jid);
        let held =
            held.map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
        let Some(held) = held else {
            return Err(ApiError::new(
                ApiErrorCode::NotFound,
                format!("the record of the job {jid} has been purged"),
            ));
        };

        let submit = Submit {
            target: held.job.target,
            function: KILL_JOB.into(),
            arguments: vec![Value::String(jid.to_string())],
            keywords: Map::new(),
            ttl_ms: None,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
        };

        let user = actor.name.clone();
        let asker = Asker { actor: Some(actor), trace: None, user: &user, chosen: Some(running) };
        self.submit_for(asker, submit, request, within).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::handle::PROPOSE_TIMEOUT;
    use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
    use saltern_wire::MinionId;
    use saltern_wire::access::Role;
    use saltern_wire::crypto::Identity;
    use saltern_wire::target::Target;
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn a_job_that_runs_on_thousands_of_minions_can_be_ended() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let jobs = Jobs::signing_with(consensus.replica(), CLUSTER, Arc::new(master_key(1)));

        // Longer together than the longest target and the longest job.
        let mut running = RoaringBitmap::new();
        for number in 0..6_000_u32 {
            let minion =
                MinionId::new(format!("{number:06}.a-name-as-data-centres-give-them.test"))
                    .expect("an id");
            let mut seed = [0; 32];
            seed[..4].copy_from_slice(&number.to_be_bytes());
            running.insert(consensus.enrol(&minion, &Identity::from_seed(seed)).0);
        }

        let wide = Submit {
            target: Target::glob("*"),
            function: "cmd.run".into(),
            arguments: vec!["sleep 1000".into()],
            keywords: Map::new(),
            ttl_ms: None,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
        };

        let opened =
            jobs.submit(wide, "root", RequestId::from_bytes([1; 16])).await.expect("a good job").0;
        assert_eq!(opened.targeted.len(), 6_000);

        running.remove_range(..5);
        let actor = Actor { name: "root".into(), role: Role::Admin, token: None };
        let request = RequestId::from_bytes([2; 16]);
        let killed = jobs.kill(opened.jid, running.clone(), actor, request, PROPOSE_TIMEOUT).await;
        let killed = killed.expect("however many there are").0;
        let asked =
            consensus.replica().tables().job(&killed.jid).expect("readable").expect("open").job;
        assert_eq!(
            (asked.function.as_str(), asked.targets),
            (KILL_JOB, running),
            "those who may run it, no others"
        );
        assert_eq!(asked.target, Target::glob("*"));
    }
}
