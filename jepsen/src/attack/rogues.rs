//! Attacks by rogues, which are hostile peers that speak the minion protocol. A rogue either has a
//! key that no master knows, or is an accepted minion that has turned malicious.

use super::strangers::{frame, hello, send_and_stall};
use super::testbed::{AttackRng, MasterAddresses, StrikeOutcome, Testbed};
use anyhow::Context;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::SystemEntropy;
use saltern_wire::MinionId;
use saltern_wire::crypto::Identity;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::handshake::{Initiator, MasterRequirements};
use saltern_wire::io::{Address, Link, Transport};
use saltern_wire::session::{
    Attach, Call, CallError, CallResponse, FanoutGrant, KeyStatus, SessionRole, ToMaster, ToMinion,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time for which a rogue minion waits for a master's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The messages of a recorded handshake, in the order in which the minion sent them.
type Recording = Vec<Vec<u8>>;

/// The keys and the transport of the rogues, which are hostile peers that speak the minion
/// protocol.
pub struct Rogues {
    transport: ZmqTransport,
    /// The most recent valid handshake, for replay attacks.
    recording: Mutex<Option<Recording>>,
    /// The credentials of the malicious minions whose keys get accepted. Each is used by one
    /// attacking task at a time.
    accepted: Vec<Arc<Mutex<MinionCredentials>>>,
}

/// A kind of attack by a hostile peer that speaks the minion protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RogueAttack {
    /// A valid handshake with a key that no master has seen.
    UnknownKey,
    /// A valid handshake followed by random bytes instead of messages.
    RubbishAfter,
    /// A replay of an earlier, valid handshake.
    Replay,
    /// A handshake that is abandoned halfway.
    Abort,
    /// A second subscription to the master's PUB socket with a capability (access token) that is
    /// already in use.
    UsedCapability,
    /// A subscriber to the master's PUB socket that never reads.
    StalledSubscriber,
    /// A session that keeps sending pings and never reads the replies.
    StalledSession,
    /// Many simultaneous sessions of the same minion.
    Duplicates,
}

/// All attacks by rogue minions, each with its name in the report.
pub const ROGUE_ATTACKS: [(RogueAttack, &str); 8] = [
    (RogueAttack::UnknownKey, "handshake by an unknown key"),
    (RogueAttack::RubbishAfter, "handshake, then rubbish"),
    (RogueAttack::Replay, "replayed handshake"),
    (RogueAttack::Abort, "handshake given up"),
    (RogueAttack::UsedCapability, "used capability"),
    (RogueAttack::StalledSubscriber, "subscriber that takes nothing"),
    (RogueAttack::StalledSession, "session that reads nothing"),
    (RogueAttack::Duplicates, "one minion many times"),
];

/// The number of malicious minions whose keys must be accepted before the attack starts.
pub const ACCEPTED_ROGUES: usize = 4;

fn credentials(testbed: &Testbed, name: &str, seed: [u8; 32]) -> anyhow::Result<MinionCredentials> {
    Ok(MinionCredentials {
        identity: Identity::from_seed(seed),
        minion: MinionId::new(name)?,
        expectation: MasterRequirements { ca: testbed.ca, cluster: None, generation_min: 0 },
    })
}

/// Makes `call` in `session`, and sends pings until its answer arrives.
///
/// Fails if the session breaks.
async fn call_and_wait(
    session: &mut Session,
    sequence: u64,
    call: Call,
) -> anyhow::Result<Result<CallResponse, CallError>> {
    session.sender.send(&ToMaster::Call { sequence, deadline_ms: 60_000, call }).await?;
    loop {
        let Ok(message) = tokio::time::timeout(REPLY_TIMEOUT / 2, session.receiver.recv()).await
        else {
            session.sender.send(&ToMaster::Ping { sequence, round_trip_us: None }).await?;
            continue;
        };
        if let ToMinion::Reply { result, .. } = message? {
            return Ok(result);
        }
    }
}

impl Rogues {
    /// Generates the keys of the rogue minions that will be accepted.
    ///
    /// Fails if the ZeroMQ transport cannot be created.
    pub fn new(testbed: &Testbed, rng: &mut AttackRng) -> anyhow::Result<Self> {
        let transport = ZmqTransport::new(ConnectionLimits::default())?;
        let accepted = (0..ACCEPTED_ROGUES).map(|number| {
            let credentials = credentials(testbed, &format!("rogue-{number}"), rng.bytes())?;
            anyhow::Ok(Arc::new(Mutex::new(credentials)))
        });
        let accepted = accepted.collect::<anyhow::Result<_>>()?;
        Ok(Self { transport, recording: Mutex::new(None), accepted })
    }

    /// Connects each rogue minion to the first master once, so that its key is listed for
    /// acceptance.
    ///
    /// Fails if a rogue cannot connect, or if its key is neither pending nor accepted.
    pub async fn enrol(&self, testbed: &Testbed) -> anyhow::Result<()> {
        for rogue in &self.accepted {
            let credentials = rogue.lock().await;
            let (session, key_status) = self.attach(testbed.targets[0], &credentials).await?;
            anyhow::ensure!(
                matches!(key_status, KeyStatus::Pending | KeyStatus::Accepted { .. }),
                "{key_status:?}"
            );
            drop(session);
        }
        Ok(())
    }

    async fn dial(&self, target: MasterAddresses) -> anyhow::Result<Link> {
        let address = Address::new(target.session.ip().to_string(), target.session.port());
        Ok(self.transport.dial(&address).await?)
    }

    /// Opens a session as the minion `rogue`, and returns it with the key status that the master
    /// reports.
    async fn attach(
        &self,
        target: MasterAddresses,
        rogue: &MinionCredentials,
    ) -> anyhow::Result<(Session, KeyStatus)> {
        let link = self.dial(target).await?;
        let mut session = Session::open(link, rogue, &SystemEntropy, REPLY_TIMEOUT).await?;

        // `Attach` is a minion's first message after the handshake. Most of its values are
        // placeholders here.
        let attach = Attach {
            version: "0".into(),
            incarnation: 1,
            master_list: None,
            facts_digest: [0; 32],
            credit: false,
            role: SessionRole::default(),
            level: LEVEL,
            agent: Default::default(),
            ping_interval_ms: None,
            token_proof: None,
        };

        session.sender.send(&ToMaster::Attach(attach)).await?;

        // Skip other messages until the master reports the key's status.
        let key_status = tokio::time::timeout(REPLY_TIMEOUT, async {
            loop {
                if let ToMinion::KeyStatus(key_status) = session.receiver.recv().await? {
                    return anyhow::Ok(key_status);
                }
            }
        });

        let key_status = key_status.await??;
        Ok((session, key_status))
    }

    /// Opens a session as the accepted minion `rogue`, and waits for the grant that lets it
    /// subscribe to the master's fan-out.
    async fn attach_with_grant(
        &self,
        target: MasterAddresses,
        rogue: &MinionCredentials,
    ) -> anyhow::Result<(Session, FanoutGrant)> {
        let (mut session, _) = self.attach(target, rogue).await?;
        let grant = tokio::time::timeout(REPLY_TIMEOUT, async {
            loop {
                if let ToMinion::Grant(grant) = session.receiver.recv().await? {
                    return anyhow::Ok(grant);
                }
            }
        });

        let grant = grant.await??;
        Ok((session, grant))
    }

    /// Makes the `calls` one after another as the first accepted rogue minion, and returns their
    /// answers.
    ///
    /// Fails if the session cannot be opened or breaks.
    pub async fn call(
        &self,
        target: MasterAddresses,
        calls: Vec<Call>,
    ) -> anyhow::Result<Vec<Result<CallResponse, CallError>>> {
        self.call_as(0, target, calls).await
    }

    /// Makes the `calls` one after another as the accepted rogue minion `number`, and returns their
    /// answers. Sends pings while waiting, so that the master keeps the session open.
    ///
    /// Fails if the session cannot be opened or breaks.
    pub async fn call_as(
        &self,
        number: usize,
        target: MasterAddresses,
        calls: Vec<Call>,
    ) -> anyhow::Result<Vec<Result<CallResponse, CallError>>> {
        let (mut session, _) = self
            .attach_with_grant(target, &*self.accepted[number].lock().await)
            .await
            .with_context(|| format!("attaching as rogue-{number}"))?;

        let mut answers = Vec::new();
        for (sequence, call) in (0..).zip(calls) {
            let answer = call_and_wait(&mut session, sequence, call).await;
            answers.push(answer.with_context(|| format!("call {sequence} of rogue-{number}"))?);
        }

        Ok(answers)
    }

    /// Performs one attack of the given kind on a random master and returns its outcome.
    pub async fn attack(
        &self,
        kind: RogueAttack,
        testbed: &Testbed,
        rng: &mut AttackRng,
    ) -> StrikeOutcome {
        let target = rng.choose(&testbed.targets);
        let result = tokio::select! {
            result = self.try_attack(kind, testbed, target, rng) => result,
            () = testbed.over.cancelled() => return StrikeOutcome::Cancelled,
        };

        match result {
            Ok(outcome) => outcome,
            Err(error) => {
                tracing::debug!(rogue = ?kind, %error, "a rogue did not get through");
                StrikeOutcome::Unreached
            }
        }
    }

    /// Performs one attack of the given `kind` on the master at `target` and returns its outcome.
    /// Each kind that needs an accepted minion key uses a malicious minion of its own.
    ///
    /// Fails if the attack does not get through to the master.
    async fn try_attack(
        &self,
        kind: RogueAttack,
        testbed: &Testbed,
        target: MasterAddresses,
        rng: &mut AttackRng,
    ) -> anyhow::Result<StrikeOutcome> {
        match kind {
            // Attach with a new key that the master has never seen.
            RogueAttack::UnknownKey => {
                let name = format!("stranger-{}", hex::encode(rng.bytes::<4>()));
                self.attach(target, &credentials(testbed, &name, rng.bytes())?).await?;
                Ok(StrikeOutcome::Done)
            }
            RogueAttack::RubbishAfter => {
                self.send_rubbish_after_handshake(testbed, target, rng).await
            }
            RogueAttack::Replay => self.replay(testbed, target, rng).await,
            // Hang up in the middle of the handshake.
            RogueAttack::Abort => {
                let mut link = self.dial(target).await?;
                let mut initiator = initiator(testbed, rng)?;
                link.sender.send(initiator.hello()?.into()).await?;
                link.receiver.recv().await?;
                Ok(StrikeOutcome::Done)
            }

            // A capability is the single-use secret that lets a minion subscribe to the master's
            // broadcasts.
            RogueAttack::UsedCapability => {
                let rogue = self.accepted[0].lock().await;
                let (_session, grant) = self.attach_with_grant(target, &rogue).await?;
                let address = Address::new(target.fanout.ip().to_string(), target.fanout.port());
                let _in_use = self.transport.subscribe(&address, grant.capability).await?;

                // The master must refuse a second subscription with the same capability.
                let again = self.transport.subscribe(&address, grant.capability).await;
                Ok(if again.is_err() { StrikeOutcome::Closed } else { StrikeOutcome::LeftOpen })
            }

            // Subscribe to the broadcasts, and never read them.
            RogueAttack::StalledSubscriber => {
                let rogue = self.accepted[1].lock().await;
                let (_session, grant) = self.attach_with_grant(target, &rogue).await?;

                // In ZMTP, a subscription is a message that consists of the byte 1 and the topic.
                let subscription = frame(0, &[&[1], &grant.capability.0[..]].concat());
                let bytes = [hello("SUB", b""), subscription].concat();
                send_and_stall(testbed, target.fanout, &bytes, rng, Duration::from_secs(30)).await;
                // Keepalives and jobs are small and may all fit in the socket buffers, so the
                // master need not close the connection.
                Ok(StrikeOutcome::Done)
            }

            // Send pings, and never read the replies.
            RogueAttack::StalledSession => {
                let rogue = self.accepted[2].lock().await;
                let (mut session, _) = self.attach(target, &rogue).await?;

                // The unread replies pile up, so the master must eventually close the session.
                for sequence in 0..200_000 {
                    if session
                        .sender
                        .send(&ToMaster::Ping { sequence, round_trip_us: None })
                        .await
                        .is_err()
                    {
                        return Ok(StrikeOutcome::Closed);
                    }
                }
                Ok(StrikeOutcome::LeftOpen)
            }

            // Hold ten sessions of the same minion at once.
            RogueAttack::Duplicates => {
                let rogue = self.accepted[3].lock().await;
                let mut sessions = Vec::new();
                for _ in 0..10 {
                    sessions.push(self.attach(target, &rogue).await?);
                }
                Ok(StrikeOutcome::Done)
            }
        }
    }

    /// Completes a valid handshake, sends random bytes instead of an encrypted message, and waits
    /// for the master to close the link. Records the handshake for later replay attacks.
    async fn send_rubbish_after_handshake(
        &self,
        testbed: &Testbed,
        target: MasterAddresses,
        rng: &mut AttackRng,
    ) -> anyhow::Result<StrikeOutcome> {
        let mut link = self.dial(target).await?;
        let mut initiator = initiator(testbed, rng)?;
        let hello = initiator.hello()?;
        link.sender.send(hello.clone().into()).await?;
        let answer = link.receiver.recv().await?;
        let (proof, _) = initiator.handle_answer(&answer)?;
        link.sender.send(proof.clone().into()).await?;
        *self.recording.lock().await = Some(vec![hello, proof]);

        let len = rng.number(1..4000);
        link.sender.send(rng.rubbish(len).into()).await?;
        Ok(wait_for_close(&mut link).await)
    }

    /// Replays the recorded handshake and waits for the master to close the link. If there is no
    /// recording yet, runs the attack that makes one instead.
    async fn replay(
        &self,
        testbed: &Testbed,
        target: MasterAddresses,
        rng: &mut AttackRng,
    ) -> anyhow::Result<StrikeOutcome> {
        let recording = self.recording.lock().await.clone();
        let Some(recording) = recording else {
            return self.send_rubbish_after_handshake(testbed, target, rng).await;
        };

        let mut link = self.dial(target).await?;
        for message in recording {
            if link.sender.send(message.into()).await.is_err() {
                return Ok(StrikeOutcome::Closed);
            }
        }
        Ok(wait_for_close(&mut link).await)
    }
}

/// Returns the minion's side of a handshake, with a new random key.
fn initiator(testbed: &Testbed, rng: &mut AttackRng) -> anyhow::Result<Initiator> {
    let stranger = credentials(testbed, "stranger-0", rng.bytes())?;
    Ok(Initiator::new(stranger.identity, stranger.minion, stranger.expectation, &SystemEntropy))
}

/// Discards incoming messages until the master closes the link or the time limit passes.
async fn wait_for_close(link: &mut Link) -> StrikeOutcome {
    let drain = async { while link.receiver.recv().await.is_ok() {} };
    match tokio::time::timeout(2 * REPLY_TIMEOUT, drain).await {
        Ok(()) => StrikeOutcome::Closed,
        Err(_) => StrikeOutcome::LeftOpen,
    }
}
