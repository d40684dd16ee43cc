//! Phantoms: fake minions that consist only of an id and a key. A phantom opens a session with a
//! master, identifies itself, and receives the status of its key.

use super::MasterEndpoint;
use anyhow::Context;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::SystemEntropy;
use saltern_wire::MinionId;
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Address, Transport};
use saltern_wire::session::{Attach, KeyStatus, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// The maximum time for a master to report the status of a key. It allows for a busy machine.
const KEY_STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// A factory and transport for phantoms, the fake minions that only present a key to a master.
pub struct Phantoms {
    transport: ZmqTransport,
    ca: Fingerprint,
}

/// A fake minion that has an id and a key but no process. It only requests the status of its key.
pub struct Phantom {
    /// The minion id.
    pub id: String,
    credentials: MinionCredentials,
    incarnation: u64,
}

impl Phantoms {
    /// Creates a factory for fake minions that trust the cluster whose CA has the fingerprint `ca`.
    ///
    /// Fails if the ZeroMQ transport cannot be created.
    pub fn new(ca: Fingerprint) -> anyhow::Result<Self> {
        Ok(Self { transport: ZmqTransport::new(ConnectionLimits::default())?, ca })
    }

    /// Creates a fake minion with this `id` and a new random key.
    ///
    /// Fails if `id` is not a valid minion id.
    pub fn create(&self, id: &str, rng: &mut ChaCha8Rng) -> anyhow::Result<Phantom> {
        let credentials = MinionCredentials {
            identity: Identity::from_seed(rng.random()),
            minion: MinionId::new(id)?,
            expectation: MasterRequirements { ca: self.ca, cluster: None, generation_min: 0 },
        };
        Ok(Phantom { id: id.to_owned(), credentials, incarnation: rng.random() })
    }

    /// Opens a session with a master as the fake minion `phantom`, and returns the status of its
    /// key. The session is then closed.
    ///
    /// Fails if the session cannot be opened, or if the master sends no status within
    /// [`KEY_STATUS_TIMEOUT`].
    pub async fn request_key_status(
        &self,
        phantom: &Phantom,
        endpoint: &MasterEndpoint,
    ) -> anyhow::Result<KeyStatus> {
        let status = async {
            let address = Address::new(endpoint.session.ip().to_string(), endpoint.session.port());
            let link = self.transport.dial(&address).await?;
            let mut session =
                Session::open(link, &phantom.credentials, &SystemEntropy, KEY_STATUS_TIMEOUT)
                    .await?;

            // `Attach` is a minion's first message after the handshake. The master answers it with
            // the key's status. Most of its values are placeholders here.
            let attach = Attach {
                version: env!("CARGO_PKG_VERSION").into(),
                incarnation: phantom.incarnation,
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
            loop {
                if let ToMinion::KeyStatus(status) = session.receiver.recv().await? {
                    return anyhow::Ok(status);
                }
            }
        };

        tokio::time::timeout(KEY_STATUS_TIMEOUT, status)
            .await
            .with_context(|| format!("{} does not say", endpoint.master))?
    }
}
