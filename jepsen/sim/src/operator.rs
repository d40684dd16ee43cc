//! The simulated operators: each wants one thing at a time, asks whichever master lives, and asks
//! again under the same request id for as long as the outcome is open. In some clusters they ask
//! two masters for the same at once, now and then.

use crate::history::{History, NEVER, Op, Operation, nanos};
use crate::machine::Master;
use crate::requests::{Answered, Ask, Requests, Ticket};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_wire::api::{ApiErrorCode, Submit};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, LogIndex, MinionId, RequestId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// An answer that takes longer is not waited for: longer than a proposal and its retries take.
const PATIENCE: Duration = Duration::from_secs(25);

/// How long most jobs may wait for their minions: longer than any simulation, and than a first
/// master's clock may be wrong: once the others' clocks tell, after a downtime, the truth's time
/// jumps by as much.
pub const TTL_MS: u64 = 24 * 3_600_000;

/// How long the others may wait: shorter than some faults take.
const TTL_MS_SHORT: std::ops::Range<u64> = 500..3_000;

/// How long a job runs that outlasts an unclaimed slot, in seconds: longer than [`TTL_MS_SHORT`]
/// and the ten seconds for which a slot is kept beyond its time to live.
const OUTLASTS_SLOT_SECONDS: f64 = 15.0;

/// How often two masters are asked, where that is done.
const DOUBLED: f64 = 0.3;

/// What an operator wants.
#[derive(Debug, Clone)]
struct Wish {
    request: RequestId,
    ask: Ask,
    /// The line for the history; a job's name is filled in.
    op: Op,
    begun: Duration,
    /// Whether some attempt may have been carried out without the operator hearing of it.
    open: bool,
}

enum Phase {
    Idle {
        until: Duration,
    },
    Asked {
        wish: Box<Wish>,
        requests: Rc<Requests>,
        master: usize,
        boot: u64,
        ticket: Ticket,
        since: Duration,
    },
    Pause {
        wish: Box<Wish>,
        until: Duration,
    },
}

/// The same wish at another master, asked at the same time: whatever that one says has to fit what
/// the first one says.
struct Echo {
    wish: Wish,
    requests: Rc<Requests>,
    ticket: Ticket,
}

/// One operator.
pub struct Operator {
    name: String,
    rng: ChaCha8Rng,
    phase: Phase,
    echoes: Vec<Echo>,
    /// Keys that it decides on before it submits anything else; true accepts.
    keys: Vec<(MinionId, bool)>,
    load: Load,
    history: History,
}

/// What operators ask for.
#[derive(Debug, Clone)]
pub struct Load {
    /// Minions that get jobs.
    pub minions: Vec<String>,
    /// Whether some jobs go to so many minions at a time.
    pub batches: bool,
    /// Whether most jobs are batches whose slots expire sooner than some of the jobs finish.
    pub short_slots: bool,
    /// Whether two masters are asked for the same at once, now and then.
    pub doubled: bool,
    /// Whether jobs that change something run states.
    pub runs: bool,
}

impl Operator {
    /// An operator who first decides on `keys`.
    pub fn new(
        number: usize,
        rng: ChaCha8Rng,
        keys: Vec<(MinionId, bool)>,
        load: Load,
        history: History,
    ) -> Self {
        let phase = Phase::Idle { until: Duration::ZERO };
        Self {
            name: format!("operator-{number}"),
            rng,
            phase,
            echoes: Vec::new(),
            keys,
            load,
            history,
        }
    }

    /// Whether nothing is asked for, and all keys were decided on.
    pub fn is_idle(&self) -> bool {
        self.keys.is_empty() && matches!(self.phase, Phase::Idle { .. })
    }

    /// Has it reject a key as soon as it wants nothing else.
    pub fn reject(&mut self, minion: MinionId) {
        self.keys.push((minion, false));
    }

    /// Does what is due. `submitting` says whether new jobs are wanted.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>], submitting: bool) {
        self.hear_echoes(now);
        self.phase = match std::mem::replace(&mut self.phase, Phase::Idle { until: now }) {
            Phase::Idle { until } if now < until => Phase::Idle { until },
            Phase::Idle { until } => match self.wish(now, submitting) {
                Some(wish) => self.ask(wish, now, masters),
                None => Phase::Idle { until },
            },
            Phase::Pause { wish, until } if now < until => Phase::Pause { wish, until },
            Phase::Pause { wish, .. } => self.ask(wish, now, masters),
            Phase::Asked { mut wish, requests, master, boot, ticket, since } => {
                match requests.answer(ticket) {
                    Some(told) => self.hear(wish, told, now),
                    None if masters[master].boots.get() != boot
                        || now.saturating_sub(since) > PATIENCE =>
                    {
                        wish.open = true;
                        self.pause(wish, now)
                    }
                    None => Phase::Asked { wish, requests, master, boot, ticket, since },
                }
            }
        };
    }

    /// Writes down what is still open at the end of the simulation.
    pub fn give_up(&mut self) {
        let phase = std::mem::replace(&mut self.phase, Phase::Idle { until: Duration::MAX });
        if let Phase::Asked { wish, .. } | Phase::Pause { wish, .. } = phase {
            self.write(*wish, false, LogIndex(0), NEVER);
        }
    }

    fn wish(&mut self, now: Duration, submitting: bool) -> Option<Box<Wish>> {
        let mut bytes = [0; 16];
        let request = |rng: &mut ChaCha8Rng, bytes: &mut [u8; 16]| {
            rng.fill_bytes(bytes);
            RequestId::from_bytes(*bytes)
        };

        if let Some((minion, accepts)) = self.keys.last().cloned() {
            let request = request(&mut self.rng, &mut bytes);
            let name = minion.to_string();
            let (ask, op) = if accepts {
                (Ask::AcceptKey { minion, request }, Op::Accept { minion: name })
            } else {
                (Ask::RejectKey { minion, request }, Op::Reject { minion: name })
            };
            return Some(Box::new(Wish { request, ask, op, begun: now, open: false }));
        }

        if !submitting {
            return None;
        }

        let request = request(&mut self.rng, &mut bytes);
        let all = &self.load.minions;
        let count = self.rng.random_range(1..=all.len());
        let minions: BTreeSet<String> = all.sample(&mut self.rng, count).cloned().collect();
        let expression = minions.iter().cloned().collect::<Vec<_>>().join(",");
        let pure = self.rng.random_bool(0.25);
        let seconds = f64::from(self.rng.random_range(0..1_500_u32)) / 1_000.0;
        let ttl_ms =
            if self.rng.random_bool(0.1) { self.rng.random_range(TTL_MS_SHORT) } else { TTL_MS };

        // Turn by turn, so each of them is short.
        let is_batch = self.load.batches
            && self.rng.random_bool(if self.load.short_slots { 0.9 } else { 0.2 });
        let batch = is_batch.then(|| {
            let size_max = if self.load.short_slots { 2 } else { 3 };
            let size = BatchSize::Minions(self.rng.random_range(1..=size_max));
            let wait_ms = self.rng.random_range(0..100);
            Batch { size, wait_ms, failhard: false }
        });

        let (ttl_ms, seconds) = match (is_batch, self.load.short_slots) {
            (false, _) => (ttl_ms, seconds),
            (true, false) => (TTL_MS, seconds / 10.0),
            (true, true) => {
                let seconds =
                    if self.rng.random_bool(0.6) { OUTLASTS_SLOT_SECONDS } else { seconds };
                (self.rng.random_range(TTL_MS_SHORT), seconds)
            }
        };

        let (function, argument) = match (pure, self.load.runs) {
            (true, _) => ("test.echo", "here".into()),
            (false, true) => ("state.apply", crate::runs::SLS.into()),
            (false, false) => ("test.sleep", seconds.into()),
        };

        let submit = Submit {
            target: Target { kind: TargetKind::List, expression },
            function: function.into(),
            arguments: vec![argument],
            keywords: saltern_wire::Map::new(),
            ttl_ms: Some(ttl_ms),
            batch,
            subset: None,
            raw_arguments: Vec::new(),
        };

        let ask = Ask::Submit { submit: Box::new(submit), user: request.to_string(), request };
        let op = Op::Submit { request: request.to_string(), minions, jid: None };
        Some(Box::new(Wish { request, ask, op, begun: now, open: false }))
    }

    /// Asks a master that lives; later, if none does.
    fn ask(&mut self, mut wish: Box<Wish>, now: Duration, masters: &[Rc<Master>]) -> Phase {
        let living: Vec<usize> =
            (0..masters.len()).filter(|at| masters[*at].open.borrow().is_some()).collect();
        let Some(master) = living.choose(&mut self.rng).copied() else {
            return self.pause(wish, now);
        };
        let Some(requests) =
            masters[master].open.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            return self.pause(wish, now);
        };

        self.ask_twice(&mut wish, master, &living, masters);
        let ticket = requests.ask(wish.ask.clone());
        let boot = masters[master].boots.get();
        Phase::Asked { wish, requests, master, boot, ticket, since: now }
    }

    /// Asks another master for the same, perhaps. What the first one refuses may be done all the
    /// same then.
    fn ask_twice(
        &mut self,
        wish: &mut Wish,
        first: usize,
        living: &[usize],
        masters: &[Rc<Master>],
    ) {
        if !self.load.doubled || !self.rng.random_bool(DOUBLED) {
            return;
        }

        let others: Vec<usize> = living.iter().copied().filter(|at| *at != first).collect();
        let other = others
            .choose(&mut self.rng)
            .and_then(|at| Some(Rc::clone(&masters[*at].open.borrow().as_ref()?.0)));
        let Some(requests) = other else { return };
        wish.open = true;
        let ticket = requests.ask(wish.ask.clone());
        self.echoes.push(Echo { wish: wish.clone(), requests, ticket });
    }

    /// Writes down what was written elsewhere. Whatever else is said there, the first one will say.
    fn hear_echoes(&mut self, now: Duration) {
        let ended = cast::saturating::<i64>(nanos(now));
        for Echo { wish, requests, ticket } in std::mem::take(&mut self.echoes) {
            match requests.answer(ticket) {
                Some(Answered::Written(revision, job)) => {
                    self.write(named(wish, job), true, revision, ended)
                }
                Some(
                    Answered::Token(_) | Answered::Joined(_) | Answered::Done | Answered::Failed(_),
                ) => {}
                // A crashed master never answers.
                None if now.saturating_sub(wish.begun) > PATIENCE => {}
                None => self.echoes.push(Echo { wish, requests, ticket }),
            }
        }
    }

    fn pause(&mut self, wish: Box<Wish>, now: Duration) -> Phase {
        let until = now + Duration::from_millis(self.rng.random_range(20..500));
        Phase::Pause { wish, until }
    }

    fn hear(&mut self, mut wish: Box<Wish>, told: Answered, now: Duration) -> Phase {
        let ended = cast::saturating::<i64>(nanos(now));
        match told {
            Answered::Written(revision, job) => {
                if matches!(wish.op, Op::Accept { .. } | Op::Reject { .. }) {
                    self.keys.pop();
                }
                self.write(named(*wish, job), true, revision, ended);
            }
            Answered::Token(_) | Answered::Joined(_) | Answered::Done => {}
            Answered::Failed(failure) => match failure.code {
                ApiErrorCode::Unknown => {
                    wish.open = true;
                    return self.pause(wish, now);
                }
                // Nothing was written. One in ten gives up at that.
                ApiErrorCode::NoQuorum | ApiErrorCode::Busy
                    if !wish.open && self.may_give_up(&wish) =>
                {
                    self.write(*wish, false, LogIndex(0), ended);
                }
                // A master that has just come back may not know the minions, or their keys, yet.
                ApiErrorCode::NoQuorum
                | ApiErrorCode::Busy
                | ApiErrorCode::NotFound
                | ApiErrorCode::NoMatch => {
                    return self.pause(wish, now);
                }
                ApiErrorCode::Invalid
                | ApiErrorCode::Denied
                | ApiErrorCode::Forbidden
                | ApiErrorCode::Conflict
                | ApiErrorCode::Internal => {
                    tracing::error!(operator = self.name, request = %wish.request, %failure, "refused for good");
                    let ended = if wish.open { NEVER } else { ended };
                    self.write(*wish, false, LogIndex(0), ended);
                }
            },
        }

        Phase::Idle { until: now + Duration::from_millis(self.rng.random_range(20..600)) }
    }

    /// Keys have to be accepted for anything to happen; of jobs there are many.
    fn may_give_up(&mut self, wish: &Wish) -> bool {
        matches!(wish.op, Op::Submit { .. }) && self.rng.random_bool(0.1)
    }

    fn write(&self, wish: Wish, ok: bool, revision: LogIndex, ended_ns: i64) {
        self.history.push(Operation {
            process: self.name.clone(),
            op: wish.op,
            ok,
            revision: revision.0,
            begun_ns: nanos(wish.begun),
            ended_ns,
        });
    }
}

/// The wish with the name of the job that came of it.
fn named(mut wish: Wish, job: Option<JobId>) -> Wish {
    if let Op::Submit { jid, .. } = &mut wish.op {
        *jid = job.map(|job| job.to_string());
    }
    wish
}
