//! Writes mine values, one after the other: each is larger than the one before and is asked for
//! when that one is settled, so that whatever a master holds later has to be at least as large.

use crate::history::{History, Op};
use crate::machine::Master;
use crate::plan::Host;
use crate::requests::{Answered, Ask, Requests, Ticket};
use crate::watch::{FUNCTION, Mined};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_wire::api::{ApiErrorCode, Submit};
use saltern_wire::job::OutcomeKind;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, RequestId};
use std::rc::Rc;
use std::time::Duration;

/// An answer that takes longer is not waited for: as for the other operators.
const PATIENCE: Duration = Duration::from_secs(25);

enum Phase {
    Idle { until: Duration },
    Asked { requests: Rc<Requests>, master: usize, boot: u64, ticket: Ticket, since: Duration },
    Pause { until: Duration },
    Running { jid: JobId },
}

/// Asks one minion after the other for its next value.
pub struct Miner {
    rng: ChaCha8Rng,
    history: History,
    minions: Vec<Host>,
    phase: Phase,
    value: u64,
    minion: Host,
    request: RequestId,
}

impl Miner {
    /// For these minions.
    pub fn new(rng: ChaCha8Rng, minions: Vec<Host>, history: History) -> Self {
        let minion = Host::Minion(1);
        let request = RequestId::from_bytes([0; 16]);
        Self {
            rng,
            history,
            minions,
            phase: Phase::Idle { until: Duration::ZERO },
            value: 0,
            minion,
            request,
        }
    }

    /// Whether nothing is asked for.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle { .. })
    }

    /// Does what is due. A value that was reported as committed is returned.
    pub fn poll(
        &mut self,
        now: Duration,
        masters: &[Rc<Master>],
        submitting: bool,
    ) -> Option<(Host, Mined)> {
        match &self.phase {
            Phase::Idle { until } | Phase::Pause { until } if now < *until => {}
            Phase::Idle { .. } if !submitting => {}
            Phase::Idle { .. } => {
                let mut bytes = [0; 16];
                self.rng.fill_bytes(&mut bytes);
                self.request = RequestId::from_bytes(bytes);
                self.value += 1;
                self.minion = self.minions.choose(&mut self.rng).copied().unwrap_or(self.minion);
                self.ask(now, masters);
            }
            Phase::Pause { .. } => self.ask(now, masters),
            Phase::Asked { requests, master, boot, ticket, since } => {
                match requests.answer(*ticket) {
                    Some(told) => self.hear(told, now),
                    None if masters[*master].boots.get() != *boot
                        || now.saturating_sub(*since) > PATIENCE =>
                    {
                        self.pause(now)
                    }
                    None => {}
                }
            }
            Phase::Running { jid } => return self.look(*jid, now, masters),
        }

        None
    }

    fn ask(&mut self, now: Duration, masters: &[Rc<Master>]) {
        let living: Vec<usize> =
            (0..masters.len()).filter(|at| masters[*at].open.borrow().is_some()).collect();
        let Some(master) = living.choose(&mut self.rng).copied() else { return self.pause(now) };
        let Some(requests) =
            masters[master].open.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            return self.pause(now);
        };

        let submit = Submit {
            target: Target { kind: TargetKind::List, expression: self.minion.name() },
            function: "mine.send".into(),
            arguments: vec![FUNCTION.into(), self.value.into()],
            keywords: saltern_wire::Map::new(),
            ttl_ms: Some(crate::operator::TTL_MS),
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
        };

        let request = self.request;
        let ticket = requests.ask(Ask::Submit {
            submit: Box::new(submit),
            user: request.to_string(),
            request,
        });

        self.phase = Phase::Asked {
            requests,
            master,
            boot: masters[master].boots.get(),
            ticket,
            since: now,
        };
    }

    fn pause(&mut self, now: Duration) {
        self.phase =
            Phase::Pause { until: now + Duration::from_millis(self.rng.random_range(20..500)) };
    }

    fn hear(&mut self, told: Answered, now: Duration) {
        match told {
            Answered::Written(_, Some(jid)) => self.phase = Phase::Running { jid },
            Answered::Failed(failure)
                if failure.code == ApiErrorCode::Conflict
                    || failure.code == ApiErrorCode::Invalid =>
            {
                tracing::error!(%failure, "a mine value was refused for good");
                self.phase = Phase::Idle { until: Duration::MAX };
            }
            // Asked again under the same id, so that no older value comes after a newer one.
            Answered::Failed(_)
            | Answered::Written(_, None)
            | Answered::Token(_)
            | Answered::Joined(_)
            | Answered::Done => self.pause(now),
        }
    }

    /// Whether the job is settled, as any master knows it.
    fn look(&mut self, jid: JobId, now: Duration, masters: &[Rc<Master>]) -> Option<(Host, Mined)> {
        let mut settled = None;
        for master in masters {
            let open = master.open.borrow();
            let Some((_, consensus)) = open.as_ref() else { continue };
            let done = consensus
                .tables()
                .job(&jid)
                .ok()
                .flatten()
                .is_some_and(|record| record.done.is_some());

            if done {
                let returns = consensus.tables().returns(&jid).unwrap_or_default();
                let worked = |outcome: &saltern_wire::job::Outcome| {
                    outcome.kind == OutcomeKind::Finished && outcome.success
                };
                settled =
                    Some((returns.iter().any(|held| worked(&held.outcome)), consensus.revision()));
                break;
            }
        }

        let (worked, at) = settled?;
        self.phase =
            Phase::Idle { until: now + Duration::from_millis(self.rng.random_range(20..400)) };
        if !worked {
            return None;
        }

        let value = self.value;
        let minion = self.minion;
        self.history.note("miner", Op::Mine { minion: minion.name(), value }, at.0, now);
        Some((minion, Mined { value, at }))
    }
}
