//! Handles the requests that running functions send to the agent's loop, such as reporting a mine
//! value or killing a job.

use super::core::Core;
use super::loop_handle::Ask;
use crate::executor::Work;
use saltern_wire::JobId;
use saltern_wire::testing::planted::{self, Planted};

impl Core {
    /// Handles one request that a running function has sent to the agent's loop.
    pub(super) fn handle_ask(&mut self, request: Ask) {
        // A bug that tests can switch on: order mine reports by the wall clock, which may go back.
        if planted::is(Planted::MineByWallClock) {
            self.mine.count_from(self.io.clock.wall_unix_micros());
        }

        // Errors from sending a reply are ignored, because the requesting function may have been
        // killed in the meantime.
        match request {
            Ask::Report(values, waiter) => self.mine.report(values, Some(waiter)),
            Ask::ReportChanged(mut values) => {
                values.retain(|(function, value)| {
                    value.as_ref().is_none_or(|value| !self.mine.is_current(function, value))
                });
                if !values.is_empty() {
                    self.mine.report(values, None);
                }
            }
            Ask::MineNames(reply) => drop(reply.send(self.mine.names())),
            Ask::Master(call, reply) => {
                self.calls.relayed.handle_call(call, reply, self.io.clock.monotonic())
            }
            Ask::Context(reply) => drop(reply.send(self.context())),
            Ask::Refusals(reply) => {
                let counts = self.refusals.counts().chain(self.frames_refused.rows());
                drop(reply.send(
                    counts.map(|(reason, count)| (reason.to_owned(), count.into())).collect(),
                ));
            }
            Ask::Pulse(reply) => drop(reply.send(())),
            Ask::Running(reply) => drop(reply.send(self.running_works())),
            Ask::Kill(jid, reply) => drop(reply.send(self.kill(jid))),
            Ask::SetGrain(key, value, reply) => self.facts.handle_set(&key, value, reply),
            Ask::NewFacts(facts, reply) => self.facts.handle_host(facts, reply),
        }
    }

    /// Returns the descriptions of all running jobs. Prefers the executor's record, which includes
    /// the supervisor's pid.
    fn running_works(&self) -> Vec<Work> {
        self.running
            .iter()
            .filter_map(|(jid, running)| {
                self.executor.started(*jid).or_else(|| running.work.clone())
            })
            .collect()
    }

    /// Kills job `jid`, and returns the pid of the process that ran it (0 if unknown). Returns
    /// `None` if the job is not running.
    fn kill(&mut self, jid: JobId) -> Result<Option<u32>, String> {
        self.calls.abandon_claim(jid);

        let Some(running) = self.running.get(&jid) else { return Ok(None) };
        let pid =
            self.executor.started(jid).or_else(|| running.work.clone()).map_or(0, |work| work.pid);

        // A job that runs inside the agent has a cancellation token. Others belong to the executor.
        if let Some(token) = &running.token {
            token.cancel();
            return Ok(Some(pid));
        }

        match self.executor.end(jid) {
            Ok(true) => Ok(Some(pid)),
            Ok(false) => Ok(None),
            Err(error) => Err(format!("job {jid} cannot be ended: {error}")),
        }
    }
}
