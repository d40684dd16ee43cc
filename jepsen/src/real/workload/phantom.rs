//! Phantoms: minions that are nothing but a key. They open a session with a master, say who they
//! are, and hear their key's status.

use super::Port;
use anyhow::Context;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::clock::SystemEntropy;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::MinionId;
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::handshake::Expectation;
use saltern_wire::io::{Address, Transport};
use saltern_wire::level::LEVEL;
use saltern_wire::session::{Attach, KeyStatus, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// How long a master may take to say how a key stands, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(4);

/// What phantoms share.
pub struct Phantoms {
    transport: ZmqTransport,
    ca: Fingerprint,
}

/// One key and the name that it goes by.
pub struct Phantom {
    /// Its name.
    pub id: String,
    credentials: MinionCredentials,
    incarnation: u64,
}

impl Phantoms {
    /// Phantoms that trust the cluster with this CA.
    pub fn new(ca: Fingerprint) -> anyhow::Result<Self> {
        Ok(Self { transport: ZmqTransport::new(ConnectionLimits::default())?, ca })
    }

    /// A new key under a name.
    pub fn make(&self, id: &str, rng: &mut ChaCha8Rng) -> anyhow::Result<Phantom> {
        let credentials = MinionCredentials {
            identity: Identity::from_seed(rng.random()),
            minion: MinionId::new(id)?,
            expectation: Expectation { ca: self.ca, cluster: None, generation_min: 0 },
        };
        Ok(Phantom { id: id.to_owned(), credentials, incarnation: rng.random() })
    }

    /// Shows a key to a master and hears how it stands. The session ends with that.
    pub async fn ask(&self, phantom: &Phantom, port: &Port) -> anyhow::Result<KeyStatus> {
        let standing = async {
            let address = Address::new(port.session.ip().to_string(), port.session.port());
            let link = self.transport.dial(&address).await?;
            let mut session =
                Session::open(link, &phantom.credentials, &SystemEntropy, PATIENCE).await?;

            let attach = Attach {
                version: env!("CARGO_PKG_VERSION").into(),
                incarnation: phantom.incarnation,
                master_list: None,
                facts_digest: [0; 32],
                credit: false,
                role: SessionRole::default(),
                level: LEVEL,
                agent: Default::default(),
            };

            session.sender.send(&ToMaster::Attach(attach)).await?;
            loop {
                if let ToMinion::KeyStatus(standing) = session.receiver.recv().await? {
                    return anyhow::Ok(standing);
                }
            }
        };

        tokio::time::timeout(PATIENCE, standing)
            .await
            .with_context(|| format!("{} does not say", port.master))?
    }
}
