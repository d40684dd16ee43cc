//! For tests: masters that share one log in memory. Every command is really applied, to a store of
//! each; what is missing is Raft, so a write takes no time and only fails when a test says so.

use super::Replica;
use crate::ca::Unsigned;
use crate::handle::{Committed, ProposeError, ProposeRequest, Quorum};
use crate::pki::signer::Signable;
use crate::raft::subscribers::{Observer, Subscribers};
use parking_lot::Mutex;
use saltern_pubsub::clock::SystemClock;
use saltern_store::command::{Applied, Command, KeyCommand, MasterCommand, Proposal};
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{AppliedEntry, Item, Payload, StoreHealth, Tables};
use saltern_wire::access::Actor;
use saltern_wire::crypto::{Fingerprint, Identity, Signature, Signed};
use saltern_wire::io::{Address, Clock};
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::settings::Settings;
use saltern_wire::{ClusterId, LogIndex, LogicalTime, MasterId, MinionId, RequestId};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// Logical time at which the tests begin: 2026-11-23.
const BEGIN_MICROS: u64 = 1_795_392_390_000_000;

/// The cluster's id.
pub const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

/// The cluster's CA.
pub fn ca() -> Identity {
    Identity::from_seed([99; 32])
}

/// The key of master `id`.
pub fn master_key(id: u64) -> Identity {
    Identity::from_seed([u8::try_from(id).expect("a small number"); 32])
}

/// The certificate of master `id`.
pub fn certificate(id: u64) -> Signed<Certificate> {
    let certificate = Certificate {
        cluster: CLUSTER,
        master: MasterId(id),
        name: format!("m{id}"),
        public_key: master_key(id).public_key(),
        generation: 1,
    };
    Signed::new(&certificate, &ca())
}

/// Returns a signed master list with the ids 1 to `masters`.
pub(crate) fn master_list(version: u64, masters: u64) -> Signed<MasterList> {
    let record = |id: u64| {
        let at = |port| Address::new(format!("m{id}"), port);
        MasterRecord {
            id: MasterId(id),
            name: format!("m{id}"),
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout: at(4505),
                session: at(4506),
                mesh: at(4510),
                api: at(4511),
            },
            region: "eu".into(),
            zone: "a".into(),
            weight: 100,
            certificate: certificate(id),
            public_key: master_key(id).public_key(),
            role: saltern_wire::master::Role::Voter,
        }
    };

    let masters = (1..=masters).map(record).collect();
    Signed::new(
        &MasterList {
            cluster: CLUSTER,
            generation: 1,
            version,
            masters,
            succeeds: vec![],
            retired: vec![],
        },
        &ca(),
    )
}

/// What a test may switch, for all masters together.
struct Shared {
    members: Vec<(Arc<Tables>, Arc<Subscribers>)>,
    log: Vec<Item>,
    fail: Option<ProposeError>,
    /// Whether proposals wait.
    stalled: watch::Sender<bool>,
    /// Every command that was asked for, refused or not.
    asked: Vec<Command>,
    /// Masters that apply nothing until they confirm, by place, with what they lack.
    held: BTreeMap<usize, Vec<Item>>,
}

/// One master of a cluster without Raft.
#[derive(Clone)]
pub struct MemoryReplica {
    id: MasterId,
    state: Arc<Tables>,
    effects: Arc<Subscribers>,
    shared: Arc<Mutex<Shared>>,
    clock: SystemClock,
    quorum: Arc<Mutex<Quorum>>,
}

impl MemoryReplica {
    /// So many bootstrapped masters, with ids from 1.
    pub fn bootstrap(masters: u64) -> Vec<Self> {
        Self::bootstrap_with(masters, Settings::default())
    }

    /// The same, with other settings.
    pub fn bootstrap_with(masters: u64, settings: Settings) -> Vec<Self> {
        let clock = SystemClock::new();
        let mut members = Vec::new();
        for _ in 0..masters {
            let state = Tables::open(
                Arc::new(MemoryEngine::new()),
                Path::new("/state"),
                StoreHealth::new(),
            )
            .expect("an empty disk");
            members.push((state, Arc::new(Subscribers::new(1024))));
        }

        let shared = Shared {
            members: members.clone(),
            log: Vec::new(),
            fail: None,
            stalled: watch::Sender::new(false),
            asked: Vec::new(),
            held: BTreeMap::new(),
        };

        let shared = Arc::new(Mutex::new(shared));
        let member = |(id, (state, effects)): (u64, (Arc<Tables>, Arc<Subscribers>))| Self {
            id: MasterId(id),
            state,
            effects,
            shared: Arc::clone(&shared),
            clock: clock.clone(),
            quorum: Arc::new(Mutex::new(Quorum {
                fresh: true,
                contact: true,
                stale_ms: None,
                leader: Some(MasterId(1)),
                term: 1,
            })),
        };

        let all: Vec<Self> = (1..).zip(members).map(member).collect();
        let found = MasterCommand::Bootstrap {
            cluster: CLUSTER,
            ca: ca().public_key(),
            secret_check: vec![1],
            ca_certificate_pem: "-".into(),
            master_list: master_list(1, 1),
            settings: Box::new(settings),
            level: saltern_wire::level::LEVEL,
        };

        let first = |command| {
            all[0].apply(Command::Master(command), None).applied.expect("a fresh cluster")
        };
        first(found);
        let secret_hash = [3; 32];
        first(MasterCommand::Token { secret_hash, ttl_ms: 60_000, uses: 100 });
        for id in 2..=masters {
            let public_key = master_key(id).public_key();
            first(MasterCommand::Join { secret_hash, name: format!("m{id}"), public_key });
            first(MasterCommand::MasterList { master_list: master_list(id, id) });
        }

        all
    }

    /// Applies a command at every master.
    pub fn apply(&self, command: Command, request: Option<RequestId>) -> Committed {
        self.apply_as(None, command, request)
    }

    /// The same, on behalf of `actor`.
    pub fn apply_as(
        &self,
        actor: Option<Actor>,
        command: Command,
        request: Option<RequestId>,
    ) -> Committed {
        let mut shared = self.shared.lock();
        let index = u64::try_from(shared.log.len()).expect("a short log") + 1;
        let proposal = Proposal { request, by: self.id, stamp: self.now(), command, actor };
        let item = Item {
            index,
            position: index.to_be_bytes().to_vec(),
            payload: Payload::Proposal(Arc::new(proposal)),
        };
        shared.log.push(item.clone());

        let mut committed = None;
        let Shared { members, held, .. } = &mut *shared;
        for (place, (state, effects)) in members.iter().enumerate() {
            if let Some(lacking) = held.get_mut(&place) {
                lacking.push(item.clone());
                continue;
            }

            let entry =
                state.apply(std::slice::from_ref(&item)).expect("the log is whole").remove(0);
            committed = Some(Committed {
                revision: entry.revision,
                time: entry.time,
                applied: entry.applied.clone(),
            });
            effects.send(&effects.notify_observers(vec![entry]));
        }

        committed.expect("a master applies it")
    }

    /// This master falls behind: it applies nothing until it confirms.
    pub fn hold(&self) {
        self.shared.lock().held.insert(self.place(), Vec::new());
    }

    fn place(&self) -> usize {
        usize::try_from(self.id.0).expect("a small number") - 1
    }

    /// Accepts a key that this call also submits, and answers its record's number.
    pub fn enrol(&self, minion: &MinionId, key: &Identity) -> saltern_wire::Ordinal {
        let public_key = key.public_key();
        let submit = KeyCommand::Submit { minion: minion.clone(), public_key, source: None };
        self.apply(Command::Key(submit), None).applied.expect("a new key");
        self.decide(|keys| KeyCommand::Accept { keys, by: "root".into() }, minion, key)
            .expect("it is pending");
        self.state.ordinal_of(minion).expect("just accepted")
    }

    /// Decides about one key.
    pub fn decide(
        &self,
        command: impl FnOnce(Vec<(MinionId, Fingerprint)>) -> KeyCommand,
        minion: &MinionId,
        key: &Identity,
    ) -> Applied {
        self.apply(
            Command::Key(command(vec![(minion.clone(), key.public_key().fingerprint())])),
            None,
        )
        .applied
    }

    /// Every proposal fails like this from now on, or none.
    pub fn fail(&self, how: Option<ProposeError>) {
        self.shared.lock().fail = how;
    }

    /// Every proposal waits from now on.
    pub fn stall(&self) {
        self.shared.lock().stalled.send_replace(true);
    }

    /// What waits goes on.
    pub fn flow(&self) {
        self.shared.lock().stalled.send_replace(false);
    }

    /// What was proposed so far.
    pub fn asked(&self) -> Vec<Command> {
        self.shared.lock().asked.clone()
    }

    /// This master's contact to a majority.
    pub fn set_quorum(&self, fresh: bool, stale: Duration) {
        let stale_ms = (!fresh).then(|| u64::try_from(stale.as_millis()).expect("a short time"));
        let mut quorum = self.quorum.lock();
        *quorum = Quorum { fresh, contact: fresh, stale_ms, ..quorum.clone() };
    }

    /// This master wakes up: a majority can be asked, and no peer has been heard yet.
    pub fn wake(&self) {
        self.quorum.lock().contact = false;
    }

    /// The masters' common clock.
    pub fn clock(&self) -> SystemClock {
        self.clock.clone()
    }

    /// As a part of a master holds it.
    pub fn replica(&self) -> Arc<dyn Replica> {
        Arc::new(self.clone())
    }
}

#[async_trait::async_trait]
impl Replica for MemoryReplica {
    fn id(&self) -> MasterId {
        self.id
    }

    fn tables(&self) -> &Arc<Tables> {
        &self.state
    }

    fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.effects.subscribe()
    }

    fn observe(&self, observer: Observer) {
        self.effects.observe(observer);
    }

    fn revision(&self) -> LogIndex {
        self.state.revision()
    }

    fn quorum(&self) -> Quorum {
        self.quorum.lock().clone()
    }

    fn now(&self) -> LogicalTime {
        LogicalTime::from_unix_micros(BEGIN_MICROS).plus(self.clock.monotonic())
    }

    async fn sign(&self, wanted: &Signable) -> Result<Signature, Unsigned> {
        // Without a majority nothing is signed, as with a real one.
        self.confirm(Duration::ZERO).await.map_err(|error| Unsigned(error.to_string()))?;
        Ok(ca().sign_message(&wanted.message(&self.state)?))
    }

    async fn confirm(&self, _within: Duration) -> Result<LogIndex, ProposeError> {
        if !self.quorum().fresh {
            return Err(ProposeError::NoQuorum);
        }

        let lacking = self.shared.lock().held.remove(&self.place()).unwrap_or_default();
        self.effects.send(
            &self.effects.notify_observers(self.state.apply(&lacking).expect("the log is whole")),
        );
        Ok(self.revision())
    }

    async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError> {
        let write = self.carry(request.actor, request.command, request.id);
        match request.timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, write).await.unwrap_or(Err(ProposeError::Unknown))
            }
            None => write.await,
        }
    }
}

impl MemoryReplica {
    async fn carry(
        &self,
        actor: Option<Actor>,
        command: Command,
        request: Option<RequestId>,
    ) -> Result<Committed, ProposeError> {
        // Others get their turn before a write is done, as with a real one.
        tokio::task::yield_now().await;
        let (fail, mut stalled) = {
            let mut shared = self.shared.lock();
            shared.asked.push(command.clone());
            (shared.fail.clone(), shared.stalled.subscribe())
        };
        stalled.wait_for(|stalled| !stalled).await.expect("the sender lives as long as the log");
        match fail {
            Some(error) => Err(error),
            None => Ok(self.apply_as(actor, command, request)),
        }
    }
}

#[test]
fn a_write_at_one_master_is_there_at_all() {
    let masters = MemoryReplica::bootstrap(3);
    let minion = MinionId::new("web-1").expect("an id");
    let ordinal = masters[1].enrol(&minion, &Identity::from_seed([50; 32]));
    for master in &masters {
        assert_eq!(master.state.ordinal_of(&minion), Some(ordinal));
        assert_eq!(master.state.cluster(), Some(CLUSTER));
    }

    let applied = masters[2].apply(Command::Tick, None).applied;
    assert_eq!(applied, Ok(saltern_store::command::Reply::Done));
}
