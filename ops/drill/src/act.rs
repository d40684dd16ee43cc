//! The actions of a drill, performed.
//!
//! **Invariants.** No master is taken down if, with those already down, too few would be left,
//! whatever the plan foresaw. Masters know what undoes a change of the whole cluster before it is
//! made.

use crate::clients::{ANSWER_WITHIN, within};
use crate::guard::Reason;
use crate::note::{JobKind, Note};
use crate::plan::{Floor, Step};
use crate::probe::{self, Watcher};
use crate::restore;
use crate::scenario::ActionKind;
use crate::undo::{self, Owed};
use parking_lot::Mutex;
use saltern_client::{ClientError, segment};
use saltern_lab::fleet::jobs;
use saltern_wire::Value;
use saltern_wire::api::drill::{DrillRequest, Fault, Undo};
use saltern_wire::api::member::{
    MemberAnswer, MemberChange, MemberRequest, SecretsView, TransferAnswer, TransferRequest,
};
use saltern_wire::api::{
    ApiError, ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView, MinionView, Presence,
    Submit,
};
use saltern_wire::key::KeyState;
use saltern_wire::target::TargetKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a master may take to come back, beyond the time for which it is taken away.
const BACK_WITHIN: Duration = Duration::from_secs(90);

/// Pause between two looks at something.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a master may be left alone to answer its strike, beyond what it lasts.
const SETTLE_WITHIN: Duration = Duration::from_secs(60);

/// Performs steps.
pub struct Act {
    /// Writes down what is done.
    pub watcher: Watcher,
    /// Who is away.
    pub gone: Gone,
    /// Who has to stay.
    pub floor: Floor,
    /// What is to be undone for the whole cluster.
    pub owed: Owed,
    /// The minion that is given up.
    pub sacrifice: Option<String>,
    /// All masters.
    pub masters: Vec<String>,
    /// Why it cannot go on.
    pub failure: Mutex<Option<Reason>>,
}

impl Act {
    /// Notes that it cannot go on.
    pub fn fail(&self, reason: Reason) {
        self.failure.lock().get_or_insert(reason);
    }

    /// Why it could not go on.
    pub fn failed(&self) -> Option<Reason> {
        self.failure.lock().clone()
    }

    /// Performs all steps and waits until what they did is over.
    pub async fn perform(&self, steps: &[Step]) {
        let began = self.watcher.now();
        let mut lasting = JoinSet::new();
        for step in steps {
            if let Some(at) = step.at_ms {
                let passed = self.watcher.now().saturating_sub(began);
                tokio::time::sleep(Duration::from_millis(at.saturating_sub(passed))).await;
            }

            self.watcher.say(step.description.clone()).await;
            if let Err(error) = self.step(step, &mut lasting).await {
                self.fail(Reason::Action(format!("{}: {error}", step.description)));
                self.watcher.say(format!("that could not be done: {error}")).await;
                break;
            }
        }

        while lasting.join_next().await.is_some() {}
    }

    async fn step(&self, step: &Step, lasting: &mut JoinSet<()>) -> Result<(), ClientError> {
        let lasts = Duration::from_millis(step.for_ms);
        match step.kind {
            ActionKind::Crash | ActionKind::Freeze => self.take_away(step, lasting).await,
            ActionKind::Cut | ActionKind::Slow | ActionKind::Disk | ActionKind::Clock => {
                self.strike(step, lasting).await
            }
            ActionKind::Restart => self.restart(step).await,
            ActionKind::Transfer => self.transfer(step).await,
            ActionKind::Drain => self.drain(step, lasts).await,
            ActionKind::RotateSecret => self.rotate(step).await,
            ActionKind::Revoke => self.revoke(step, lasts).await,
            ActionKind::Restore => {
                let note = restore::perform(&self.watcher).await.map_err(refused)?;
                self.watcher.note(note).await;
                Ok(())
            }
            ActionKind::Wait => {
                tokio::time::sleep(lasts).await;
                Ok(())
            }
        }
    }

    fn request(&self, fault: &Fault, duration_ms: u64) -> DrillRequest {
        DrillRequest::Inject {
            drill: self.watcher.drill.clone(),
            fault: fault.clone(),
            duration_ms: duration_ms.max(1),
        }
    }

    /// Takes masters away, if enough are left: what was to be back by now may not be.
    fn take(&self, masters: &[String]) -> Result<(), ClientError> {
        let away = self.gone.now();
        let all: BTreeSet<String> = away.iter().chain(masters).cloned().collect();
        if !self.floor.bears(&all) {
            let away: Vec<String> = away.into_iter().collect();
            return Err(refused(format!(
                "{} not back yet, and too few voters would be left",
                away.join(", ")
            )));
        }

        self.gone.take(masters);
        Ok(())
    }

    /// Masters whose processes are gone for a while: it is over when each answers again, in
    /// whichever life.
    async fn take_away(&self, step: &Step, lasting: &mut JoinSet<()>) -> Result<(), ClientError> {
        self.take(&step.masters)?;
        let from_ms = self.watcher.now();
        self.begins(from_ms, step).await;
        let strikes = step.faults.iter().map(|(name, fault)| async move {
            let before = self.watcher.clients.view(name).await?.started_us;
            self.watcher.clients.ask(name, &self.request(fault, step.for_ms)).await?;
            Ok::<_, ClientError>((name.clone(), before))
        });

        for struck in futures::future::join_all(strikes).await {
            let (name, before) = struck?;
            let watcher = self.watcher.clone();
            let gone = self.gone.clone();
            let step = step.clone();
            lasting.spawn(async move {
                tokio::time::sleep(Duration::from_millis(step.for_ms)).await;
                let to_ms =
                    is_back(&watcher, &name, (step.kind == ActionKind::Crash).then_some(before))
                        .await;
                gone.give_back(std::slice::from_ref(&name));
                let back = match to_ms {
                    Some(_) => format!("{name} is back"),
                    None => format!("{name} is not back {} s later", BACK_WITHIN.as_secs()),
                };
                watcher.say(back).await;
                let kind = step.kind.name().to_owned();
                let masters = vec![name];
                watcher
                    .note(Note::Fault { from_ms, to_ms, kind, masters, words: step.description })
                    .await;
            });
        }

        Ok(())
    }

    /// Faults that masters suffer while they go on.
    async fn strike(&self, step: &Step, lasting: &mut JoinSet<()>) -> Result<(), ClientError> {
        let is_cut = step.kind == ActionKind::Cut;
        if is_cut {
            self.take(&step.masters)?;
        }

        let from_ms = self.watcher.now();
        self.begins(from_ms, step).await;
        let strikes = step.faults.iter().map(|(name, fault)| async move {
            self.watcher.clients.ask(name, &self.request(fault, step.for_ms)).await
        });
        for struck in futures::future::join_all(strikes).await {
            drop(struck?);
        }

        let watcher = self.watcher.clone();
        let gone = self.gone.clone();
        let step = step.clone();
        lasting.spawn(async move {
            let patience = Duration::from_millis(step.for_ms) + SETTLE_WITHIN;
            tokio::time::sleep(Duration::from_millis(step.for_ms)).await;

            let over = async {
                for (name, fault) in &step.faults {
                    while !watcher
                        .clients
                        .view(name)
                        .await
                        .is_ok_and(|view| view.faults.iter().all(|held| held.fault != *fault))
                    {
                        tokio::time::sleep(LOOK_EVERY).await;
                    }
                }
                watcher.now()
            };

            let to_ms = tokio::time::timeout(patience, over).await.ok();
            if is_cut {
                gone.give_back(&step.masters);
            }

            watcher.say(format!("over: {}", step.description)).await;
            let kind = step.kind.name().to_owned();
            let masters = step.masters.clone();
            let words = step.description.clone();
            watcher.note(Note::Fault { from_ms, to_ms, kind, masters, words }).await;
        });

        Ok(())
    }

    async fn restart(&self, step: &Step) -> Result<(), ClientError> {
        for (name, fault) in &step.faults {
            let from_ms = self.watcher.now();
            let before = self.watcher.clients.view(name).await?.started_us;
            self.take(std::slice::from_ref(name))?;
            self.watcher.clients.ask(name, &self.request(fault, 1)).await?;
            let to_ms = is_back(&self.watcher, name, Some(before)).await;
            self.gone.give_back(std::slice::from_ref(name));
            let kind = "restart".to_owned();
            let masters = vec![name.clone()];
            let words = format!("{name} was restarted in order");
            self.watcher
                .note(Note::Fault { from_ms, to_ms, kind, masters, words: words.clone() })
                .await;

            if to_ms.is_none() {
                let message = format!(
                    "{name} did not come back within {} s: the others are left as they are",
                    BACK_WITHIN.as_secs()
                );
                return Err(refused(message));
            }

            self.watcher.say(words).await;

            // The next one goes when this one is one of them again.
            if let Err(cause) = crate::well::wait(&self.watcher.clients, BACK_WITHIN, None).await {
                return Err(refused(format!(
                    "after the restart of {name} the cluster is not well: {cause}"
                )));
            }
        }

        Ok(())
    }

    async fn transfer(&self, step: &Step) -> Result<(), ClientError> {
        let request = TransferRequest { to: step.masters.first().cloned(), dry_run: false };
        let from_ms = self.watcher.now();
        let mut client = self.watcher.clients.any();
        let answer = within(
            ANSWER_WITHIN * 3,
            client.post::<_, TransferAnswer>("/v1/cluster/transfer-leader", &request),
        )
        .await?;
        self.watcher.say(format!("{} leads", answer.value.to)).await;
        self.done(from_ms, step, vec![answer.value.to]).await;
        Ok(())
    }

    /// A fault whose end is not known yet.
    async fn begins(&self, from_ms: u64, step: &Step) {
        let kind = step.kind.name().to_owned();
        let masters = step.masters.clone();
        let words = step.description.clone();
        self.watcher.note(Note::Fault { from_ms, to_ms: None, kind, masters, words }).await;
    }

    async fn done(&self, from_ms: u64, step: &Step, masters: Vec<String>) {
        let to_ms = Some(self.watcher.now());
        let kind = step.kind.name().to_owned();
        let words = step.description.clone();
        self.watcher.note(Note::Fault { from_ms, to_ms, kind, masters, words }).await;
    }

    /// Before a cluster-wide change, tells the reachable masters how to undo it, so that they can
    /// do so if this program dies.
    async fn owe(&self, undo: Undo) -> Result<(), ClientError> {
        self.owed.add(undo);
        let away = self.gone.now();
        let word = self.owed.word();

        // A master that is down learns it with the next lease renewal.
        let there: Vec<String> =
            self.watcher.clients.names().into_iter().filter(|name| !away.contains(name)).collect();
        let told = there.iter().map(|name| self.watcher.clients.ask(name, &word));
        futures::future::try_join_all(told).await.map(drop)
    }

    /// Undoes something at its time, so that the end need not.
    async fn undo(&self, undo: &Undo) -> Result<(), ClientError> {
        undo::perform(undo, &self.watcher.clients, SETTLE_WITHIN).await?;
        self.owed.settle(undo);
        Ok(())
    }

    async fn drain(&self, step: &Step, lasts: Duration) -> Result<(), ClientError> {
        let from_ms = self.watcher.now();
        for master in &step.masters {
            self.owe(Undo::Undrain { master: master.clone() }).await?;
            let mut client = self.watcher.clients.any();
            let change = MemberChange::Drain;
            let master = master.clone();
            let request = MemberRequest { change, master, master_list: None, dry_run: false };
            within(
                ANSWER_WITHIN * 3,
                client.post::<_, MemberAnswer>("/v1/cluster/members", &request),
            )
            .await?;
        }

        tokio::time::sleep(lasts).await;
        for master in &step.masters {
            self.undo(&Undo::Undrain { master: master.clone() }).await?;
        }

        self.done(from_ms, step, step.masters.clone()).await;
        Ok(())
    }

    async fn rotate(&self, step: &Step) -> Result<(), ClientError> {
        let from_ms = self.watcher.now();
        let mut client = self.watcher.clients.any();

        let nothing = serde_json::json!({});
        let asked = client.post::<_, SecretsView>("/v1/cluster/rotate-secrets", &nothing);
        let wanted = within(ANSWER_WITHIN * 4, asked).await?.value.wanted;
        let held = async {
            loop {
                let mut client = self.watcher.clients.any();
                if let Ok(view) =
                    within(ANSWER_WITHIN, client.get::<SecretsView>("/v1/cluster/secrets", ""))
                        .await
                    && view.value.epoch >= wanted
                    && view.value.missing.is_empty()
                {
                    return view.value;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };

        let late = || {
            refused(format!(
                "not every master holds the secret number {wanted} after {} s",
                SETTLE_WITHIN.as_secs()
            ))
        };

        let view = tokio::time::timeout(SETTLE_WITHIN, held).await.map_err(|_| late())?;
        self.watcher
            .say(format!(
                "the secret number {} is in force on {}",
                view.epoch,
                view.holders.join(", ")
            ))
            .await;
        self.done(from_ms, step, view.holders).await;
        Ok(())
    }

    /// Rejects a key, watches every master for as long as `lasts`, and accepts it again.
    async fn revoke(&self, step: &Step, lasts: Duration) -> Result<(), ClientError> {
        let Some(minion) = self.sacrifice.clone() else {
            return Err(refused("no minion is given up".into()));
        };

        let from_ms = self.watcher.now();
        let mut client = self.watcher.clients.any();
        let keys =
            within(ANSWER_WITHIN * 3, client.get::<Vec<KeyView>>("/v1/keys", "")).await?.value;
        let held = keys
            .into_iter()
            .find(|key| key.minion.as_str() == minion && key.state == KeyState::Accepted);
        let Some(key) = held else {
            return Err(refused(format!("the key of {minion} is not accepted")));
        };

        let undo = Undo::Accept { minion: key.minion, fingerprint: key.fingerprint };
        self.owe(undo.clone()).await?;
        let select = KeySelection::Fingerprint(key.fingerprint.to_string());
        let decision = KeyDecision { select, include_decided: true };
        within(ANSWER_WITHIN * 3, client.post::<_, KeyChanges>("/v1/keys/reject", &decision))
            .await?;
        let at_ms = self.watcher.now();
        let watch = async {
            tokio::join!(self.watch_served(&minion), self.try_jobs(&minion));
        };
        let _ = tokio::time::timeout(lasts, watch).await;
        let until_ms = Some(self.watcher.now());
        self.undo(&undo).await?;
        self.watcher.note(Note::Revoked { at_ms, minion, until_ms }).await;
        self.done(from_ms, step, Vec::new()).await;
        Ok(())
    }

    /// Asks every master, over and over, whether it has a session with `minion`: one that knows of
    /// the rejection counts it among its strays, one that does not shows it as connected.
    async fn watch_served(&self, minion: &str) {
        let path = format!("/v1/minions/{}", segment(minion));
        let each = self.masters.iter().map(|master| {
            let path = &path;
            async move {
                loop {
                    let mut client = self.watcher.clients.client(master);
                    let (shown, view) = tokio::join!(
                        within(ANSWER_WITHIN, client.get::<MinionView>(path, "")),
                        self.watcher.clients.view(master)
                    );
                    let is_shown = shown.is_ok_and(|answer| {
                        answer.value.presence == Presence::Connected
                            && answer.value.master.as_deref() == Some(master.as_str())
                    });

                    if is_shown
                        || view.is_ok_and(|view| {
                            view.unaccepted_minions.iter().any(|stray| stray.as_str() == minion)
                        })
                    {
                        let at_ms = self.watcher.now();
                        let master = master.clone();
                        let minion = minion.to_owned();
                        self.watcher.note(Note::Served { at_ms, master, minion }).await;
                    }

                    tokio::time::sleep(LOOK_EVERY).await;
                }
            }
        });

        futures::future::join_all(each).await;
    }

    /// Submits jobs for `minion`: a refusal is what is expected.
    async fn try_jobs(&self, minion: &str) {
        for turn in 0_usize.. {
            let master = self.masters[turn % self.masters.len()].clone();
            let job = jobs::job(TargetKind::List, minion, "test.ping", &[] as &[Value]);
            let job = Submit { ttl_ms: Some(2_000), ..job };
            probe::follow(self.watcher.clone(), JobKind::Revoked, master, job).await;
            tokio::time::sleep(LOOK_EVERY * 5).await;
        }
    }
}

/// Waits until a master answers again and has contact to a majority or not: it is there. `former`
/// is the life that is over, if it was ended. Gives when.
async fn is_back(watcher: &Watcher, name: &str, former: Option<u64>) -> Option<u64> {
    let look = async {
        loop {
            if let Ok(view) = watcher.clients.view(name).await
                && Some(view.started_us) != former
            {
                return watcher.now();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(BACK_WITHIN, look).await.ok()
}

fn refused(message: String) -> ClientError {
    ClientError::Refused { failure: ApiError::new(ApiErrorCode::Conflict, message) }
}

/// Masters that the drill has taken away at the moment, each as often as it was: one that is cut
/// off may crash meanwhile.
#[derive(Clone, Default)]
pub struct Gone(Arc<Mutex<Vec<String>>>);

impl Gone {
    /// They are away.
    pub fn take(&self, names: &[String]) {
        self.0.lock().extend(names.iter().cloned());
    }

    /// They are back from one of the things that took them away.
    pub fn give_back(&self, names: &[String]) {
        let mut gone = self.0.lock();
        for name in names {
            if let Some(place) = gone.iter().position(|away| away == name) {
                gone.swap_remove(place);
            }
        }
    }

    /// Who is away.
    pub fn now(&self) -> BTreeSet<String> {
        self.0.lock().iter().cloned().collect()
    }
}
