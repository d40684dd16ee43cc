//! The client for native minions and strangers. It runs the real handshake, and then encrypts any
//! bytes as a message of the session.

use crate::case::Answer;
use crate::encode::{self, Format};
use crate::master::Master;
use anyhow::Context;
use saltern_pubsub::channel::CHUNK_BYTES;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Identity;
use saltern_wire::handshake::{Initiator, MasterRequirements, ReceiveCipher, SendCipher};
use saltern_wire::io::{Link, Transport};
use saltern_wire::job::{Outcome, ReturnPart};
use saltern_wire::session::{Call, ToMaster, ToMinion};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a minion waits for the master's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The sessions of all minions, by their ids. A minion connects when it has something to send.
#[derive(Default)]
pub(crate) struct Minions {
    sessions: BTreeMap<String, Session>,
    sequence: u64,
}

struct Session {
    link: Link,
    sender: SendCipher,
    receiver: ReceiveCipher,
}

/// The message of the master that ends a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    KeyStatus,
    Pong(u64),
    Reply(u64),
}

impl Minions {
    /// Opens a new session for `minion`, and sends `first` on it.
    pub(crate) async fn connect(
        &mut self,
        master: &Master,
        minion: &str,
        first: &Value,
    ) -> anyhow::Result<Answer> {
        self.sessions.remove(minion);
        match tokio::time::timeout(REPLY_TIMEOUT, Session::open(master, minion)).await {
            Ok(Ok(session)) => self.sessions.insert(minion.into(), session),
            Ok(Err(error)) => return Ok(Answer::refused(error)),
            Err(_) => return Ok(Answer::refused("the handshake has timed out")),
        };
        self.exchange(minion, &[record::<ToMaster>(first)], Awaited::KeyStatus).await
    }

    /// Connects `minion` with the message `attach`, unless it has a session.
    pub(crate) async fn ensure_session(
        &mut self,
        master: &Master,
        minion: &str,
        attach: &Value,
    ) -> anyhow::Result<()> {
        if !self.sessions.contains_key(minion) {
            self.connect(master, minion, attach).await?;
        }
        Ok(())
    }

    /// Sends `message`, and then a ping. The pong shows that the master has taken the message.
    pub(crate) async fn send(&mut self, minion: &str, message: &Value) -> anyhow::Result<Answer> {
        let sequence = self.next_sequence();
        let ping = json!({"Ping": {"sequence": sequence}});
        let messages = [record::<ToMaster>(message), record::<ToMaster>(&ping)];
        self.exchange(minion, &messages, Awaited::Pong(sequence)).await
    }

    /// Sends `call`, and waits for its reply.
    pub(crate) async fn call(&mut self, minion: &str, call: &Value) -> anyhow::Result<Answer> {
        let sequence = self.next_sequence();
        let deadline_ms = saltern_wire::cast::millis(REPLY_TIMEOUT);
        let call =
            json!({"Call": {"sequence": sequence, "deadline_ms": deadline_ms, "call": call}});
        self.exchange(minion, &[record::<ToMaster>(&call)], Awaited::Reply(sequence)).await
    }

    /// Sends `outcome` as the return for the job `jid`, with the correct digest.
    pub(crate) async fn send_return(
        &mut self,
        minion: &str,
        jid: &str,
        outcome: &Value,
    ) -> anyhow::Result<Answer> {
        let Ok(jid) = jid.parse() else { return Ok(Answer::refused("there is no such job")) };

        // A minion packs the return of a state run. Any other body is sent as it is.
        let plain = record::<Outcome>(outcome);
        let packed = saltern_wire::decode::<Outcome>(&plain).ok().and_then(|it| it.to_body().ok());
        let call = Call::Return(ReturnPart::split_body(jid, &packed.unwrap_or(plain)));

        let encoded = saltern_wire::encode(&ToMaster::Call { sequence: 0, deadline_ms: 0, call });
        self.call(minion, &encode::decode(&encoded[2..])?["Call"]["call"]).await
    }

    fn next_sequence(&mut self) -> u64 {
        // The numbers stay apart from the small ones in seeds.
        self.sequence += 1;
        1_000_000 + self.sequence
    }

    /// Sends `messages`, and reads until the `awaited` one. Fails if a message does not decode.
    async fn exchange(
        &mut self,
        minion: &str,
        messages: &[Vec<u8>],
        awaited: Awaited,
    ) -> anyhow::Result<Answer> {
        let Some(session) = self.sessions.get_mut(minion) else {
            return Ok(Answer::refused("the minion has no session"));
        };

        let exchange = async {
            for message in messages {
                session.send(message).await?;
            }
            session.wait_for(awaited).await
        };
        match tokio::time::timeout(REPLY_TIMEOUT, exchange).await.unwrap_or(Ok(None))? {
            Some(answer) => Ok(answer),
            None => {
                self.sessions.remove(minion);
                Ok(Answer::refused("the session has ended, or the master is silent"))
            }
        }
    }
}

impl Session {
    async fn open(master: &Master, minion: &str) -> anyhow::Result<Self> {
        let mut link = master.network.host(minion).dial(&master.config.endpoints().session).await?;

        let identity = Identity::from_seed(blake3::hash(minion.as_bytes()).into());
        let ca = master.node.credentials.ca.fingerprint();
        let requirements = MasterRequirements { ca, cluster: None, generation_min: 0 };
        let entropy = &*master.node.io.entropy;
        let mut initiator = Initiator::new(identity, minion.parse()?, requirements, entropy);

        link.sender.send(initiator.hello()?.into()).await?;
        let (proof, established) = initiator.handle_answer(&link.receiver.recv().await?)?;
        link.sender.send(proof.into()).await?;
        Ok(Self { link, sender: established.sender, receiver: established.receiver })
    }

    async fn send(&mut self, message: &[u8]) -> anyhow::Result<()> {
        let mut chunks = message.chunks(CHUNK_BYTES).peekable();
        while let Some(chunk) = chunks.next() {
            let has_more = [u8::from(chunks.peek().is_some())];
            let sealed = self.sender.encrypt(&[&has_more[..], chunk].concat())?;

            // Receiving notices a closed link.
            let _ = self.link.sender.send(sealed.into()).await;
        }
        Ok(())
    }

    /// Returns the answer in the `awaited` message, or `None` if the session ends first.
    async fn wait_for(&mut self, awaited: Awaited) -> anyhow::Result<Option<Answer>> {
        let mut bytes = Vec::new();
        while let Ok(sealed) = self.link.receiver.recv().await {
            let chunk = self.receiver.decrypt(&sealed)?;
            bytes.extend(&chunk[1..]);
            if chunk[0] != 0 {
                continue;
            }

            let message = saltern_wire::decode::<ToMinion>(&bytes)
                .context("a minion cannot decode a message of the master")?;
            let received = if let ToMinion::Reply { sequence, .. } = message {
                Some(Awaited::Reply(sequence))
            } else if let ToMinion::Pong { sequence, .. } = message {
                Some(Awaited::Pong(sequence))
            } else {
                matches!(message, ToMinion::KeyStatus(_)).then_some(Awaited::KeyStatus)
            };

            if received == Some(awaited) {
                if let ToMinion::Reply { result: Err(error), .. } = message {
                    return Ok(Some(Answer::refused(error)));
                }
                return Ok(Some(Answer::Accepted(encode::decode(&bytes[2..])?)));
            }
            bytes.clear();
        }
        Ok(None)
    }
}

/// Encodes `message` with the header of a record of the type `T`.
fn record<T: Encoded>(message: &Value) -> Vec<u8> {
    [vec![T::VERSION, T::KIND], encode::encode(message, Format::MessagePack)].concat()
}
