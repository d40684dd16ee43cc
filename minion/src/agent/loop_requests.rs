//! Handles the requests that running functions send to the agent's loop, such as reporting a mine
//! value or killing a job.

use super::core::AgentCore;
use super::loop_handle::LoopRequest;
use super::masterless;
use crate::executor::JobSpec;
use crate::mine::MineError;
use saltern_states::definitions;
use saltern_wire::JobId;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::testing::planted::{self, Planted};

impl AgentCore {
    /// Handles one request that a running function has sent to the agent's loop.
    pub(super) fn handle_loop_request(&mut self, request: LoopRequest) {
        // A bug that tests can switch on: order mine reports by the wall clock, which may go back.
        if planted::is(Planted::MineByWallClock) {
            self.mine.set_next_counter(self.io.clock.wall_unix_micros());
        }

        // Errors from sending a reply are ignored, because the requesting function may have been
        // killed in the meantime.
        let is_masterless = self.is_masterless();
        match request {
            // A minion without masters answers these requests at once, and queues nothing.
            LoopRequest::Master(call, reply) | LoopRequest::Interactive(call, reply)
                if is_masterless =>
            {
                drop(reply.send(masterless::answer(&call)));
            }
            LoopRequest::Report(_, waiter) if is_masterless => {
                drop(waiter.send(Err(MineError::NoMaster)));
            }
            LoopRequest::Event(event, reply) if is_masterless => {
                self.log_event(*event);
                drop(reply.send(Ok(())));
            }
            LoopRequest::BeaconEvents(events, reply) if is_masterless => {
                for event in events {
                    self.log_event(event);
                }
                drop(reply.send(Ok(())));
            }

            // Publish mine values. `ReportChanged` leaves out unchanged values, and no caller waits
            // for it.
            LoopRequest::Report(values, waiter) => self.mine.report(values, Some(waiter)),
            LoopRequest::ReportChanged(mut values) => {
                values.retain(|(function, value)| {
                    value.as_ref().is_none_or(|value| !self.mine.is_current(function, value))
                });
                if !values.is_empty() {
                    self.mine.report(values, None);
                }
            }
            LoopRequest::MineNames(reply) => drop(reply.send(self.mine.names())),
            LoopRequest::Master(Call::LastGood(report), reply) => {
                self.calls.last_good.handle_run(report.record, reply, self.io.clock.monotonic());
            }
            LoopRequest::Interactive(call, reply) => {
                self.calls.relayed.enqueue_interactive(call, reply, self.io.clock.monotonic());
            }
            // Queue a call to the master on the function's behalf.
            LoopRequest::Master(mut call, reply) => {
                if let Call::TemplateAnswers(answers) = &mut call
                    && !self.calls.answers.handle_run(answers)
                {
                    drop(reply.send(Ok(CallResponse::Done)));
                    return;
                }

                // The host may shut down after this call. A changed report is sent before it.
                if matches!(&call, Call::Pillar(request) if request.reboot_key_only) {
                    self.report_reboot();
                }
                self.calls.relayed.enqueue(call, reply, self.io.clock.monotonic())
            }
            LoopRequest::Event(event, reply) => {
                drop(reply.send(self.events.push(*event).map_err(|error| error.to_string())));
            }
            LoopRequest::BeaconEvents(events, reply) => {
                let result = self.events.push_beacon_events(&self.config.id, events);
                drop(reply.send(result.map_err(|error| error.to_string())));
            }
            LoopRequest::RevokeKey(reply) => self.begin_revocation(reply),
            LoopRequest::Context(reply) => drop(reply.send(self.context())),
            // Return how often the agent has refused something, by reason.
            LoopRequest::Refusals(reply) => {
                let counts = self.refusals.counts().chain(self.frames_refused.counts());
                drop(reply.send(
                    counts.map(|(reason, count)| (reason.to_owned(), count.into())).collect(),
                ));
            }
            LoopRequest::Ping(reply) => drop(reply.send(())),
            LoopRequest::Schedule(request) => self.handle_schedule_request(request),
            LoopRequest::Running(reply) => drop(reply.send(self.running_job_specs())),
            LoopRequest::Kill(jid, reply) => drop(reply.send(self.kill(jid))),
            LoopRequest::EditGrains { function, args, reply, committed } => {
                drop(reply.send(self.facts.edit(&function, &args, committed)));
            }
            LoopRequest::CallDefinitions { function, args, reply } => {
                let has_agent = true;
                let result = definitions::call(&mut self.definitions, &function, &args, has_agent);
                self.report_invalid_definitions();
                drop(reply.send(result));
            }
            LoopRequest::PillarDefinitions(pillar, reply) => {
                let result = self.definitions.set_pillar(*pillar, self.io.entropy.as_ref());
                self.report_invalid_definitions();
                let problems = self.definitions.problems().iter().map(ToString::to_string);
                let result = result.map_err(|error| error.to_string());
                drop(reply.send(result.map(|()| problems.collect())));
            }
            LoopRequest::NewFacts(facts, reply) => self.facts.update_host_facts(facts, reply),
        }

        // No master will commit a change of the grains, so it is complete now.
        if is_masterless {
            self.facts.notify_waiters(&Ok(()));
        }
    }

    /// Returns the descriptions of all running jobs. Only the executor's record has the pid of a
    /// job's process, but that record may lack some arguments.
    fn running_job_specs(&self) -> Vec<JobSpec> {
        self.running
            .iter()
            .filter_map(|(jid, running)| {
                match (running.spec.clone(), self.executor.started_job(*jid)) {
                    (Some(spec), Some(started)) => Some(JobSpec { pid: started.pid, ..spec }),
                    (spec, started) => spec.or(started),
                }
            })
            .map(|spec| {
                // The arguments of a schedule may come from the pillar.
                if spec.scheduled.is_none() {
                    return spec;
                }
                let call = self.shown_call(&spec);
                JobSpec { arguments: call.arguments, keywords: call.keywords, ..spec }
            })
            .collect()
    }

    /// Kills job `jid`, and returns the pid of the process that ran it (0 if unknown). Returns
    /// `None` if the job is not running.
    fn kill(&mut self, jid: JobId) -> Result<Option<u32>, String> {
        self.calls.abandon_claim(jid);

        let Some(running) = self.running.get(&jid) else { return Ok(None) };
        let pid = self
            .executor
            .started_job(jid)
            .or_else(|| running.spec.clone())
            .map_or(0, |spec| spec.pid);

        // A job that runs inside the agent has a cancellation token. Others belong to the executor.
        if let Some(token) = &running.token {
            token.cancel();
            return Ok(Some(pid));
        }

        match self.executor.kill(jid) {
            Ok(true) => Ok(Some(pid)),
            Ok(false) => Ok(None),
            Err(error) => Err(format!("cannot kill job {jid}: {error}")),
        }
    }
}
