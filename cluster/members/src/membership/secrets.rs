//! Rotates the state secret, which protects the encrypted values in the replicated state. The
//! secret in force is always on the disks of a majority, and never in the log.
//!
//! A rotation is due when the desired epoch (the secret's number) is above the current one:
//!
//! 1. The leader generates a secret and commits `Draw`. That entry holds the next epoch, a check
//!    value that only this secret can decrypt, and the leader's signature.
//! 2. The leader sends the secret to every master in the master list. A master stores it on disk
//!    only if it decrypts the check value.
//! 3. Once a majority of the voters has stored it, the leader commits `Rotate`. The secret is now
//!    in force.
//! 4. A master that missed the secret requests it from any other master. That master first
//!    confirms that the requester is still a member.
//!
//! A secret is on the disks of a majority of the voters before anything is encrypted with it alone.
//! It travels only inside mutual TLS, and only to masters in the newest master list. A master
//! stores no secret that the log has not committed to, and only one candidate at a time.
//!
//! The next sweep restarts an interrupted rotation. It reuses the secret only if the current leader
//! generated it. Removing a master voids the commitment, so no secret that the removed master chose
//! or received comes into force afterwards.
//!
//! A rotation cannot take back what a master has already read. ADR 12 and ADR 0053 give the
//! reasons.

use saltern_consensus::ca::sharing::{check_own_share, erase_old_shares};
use saltern_consensus::handle::{Consensus, ProposeError, ProposeRequest};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::keyring::{SecretBytes, make_secret_check, secret_matches_check};
use saltern_consensus::pki::secrets::DataKeys;
use saltern_model::access::{Actor, Role};
use saltern_store::StoreError;
use saltern_store::command::{Command, SecretCommand};
use saltern_store::secret::DrawnSecret;
use saltern_store::view::CertificateAuthority;
use saltern_wire::MasterId;
use saltern_wire::io::draw;
use saltern_wire::master::{MasterList, majority};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// The maximum time to wait for another master to store a new state secret (the key that encrypts
/// secrets in the replicated state) on its disk.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time to wait for a majority to confirm that this master's tables, and so its master
/// list, are current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval at which a master checks that it holds the current state secret, the key that
/// encrypts secrets in the replicated state.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The result of requesting the current state secret (the key that encrypts secrets in the
/// replicated state) from the other masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchOutcome {
    /// This master holds the secret now.
    Held,
    /// A master that may hold the secret did not answer, or the secret could not be stored.
    Unknown,
    /// Every other master answered, and none gave the secret.
    Lost,
}

/// Rotates the state secret, the key that encrypts secrets in the replicated state, if a rotation
/// is due. Only the leader should call this.
///
/// Fails if there is no quorum, the tables cannot be read, or fewer than a majority of the voters
/// stored the new secret. The leader's next periodic sweep then tries again.
pub(crate) async fn rotate_if_wanted(
    consensus: &Consensus,
    credentials: &Credentials,
) -> Result<(), String> {
    // Epochs number the state secrets. A rotation is due if the desired epoch is ahead of the one
    // in force. Read them on a disk thread.
    let tables = Arc::clone(consensus.tables());
    let epochs = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || tables.secret_epochs())
        .await
        .map_err(|error| error.to_string())?;
    let epochs = epochs.map_err(|error| error.to_string())?;
    if epochs.desired_epoch <= epochs.epoch {
        return Ok(());
    }

    // A rotation seems due. Check again with everything that is committed.
    consensus.confirm(CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())?;
    let epochs = consensus.tables().secret_epochs().map_err(|error| error.to_string())?;
    let Some(master_list) = master_list(consensus) else { return Ok(()) };
    if epochs.desired_epoch <= epochs.epoch {
        return Ok(());
    }

    // Resume an interrupted rotation with the same secret only if the log says that this master
    // generated it, and no master was removed since. Otherwise generate a new secret.
    let logged = consensus.tables().drawn_secret().map_err(|error| error.to_string())?;
    let drawn_here = logged.filter(|drawn| drawn.drawer == consensus.id());
    let resumed = drawn_here.and_then(|drawn| {
        let secret = credentials.ring.find_by_check(&drawn.secret_check)?;
        Some((secret, drawn))
    });
    let (secret, DrawnSecret { epoch, secret_check, .. }) = match resumed {
        Some(resumed) => resumed,
        None => draw_next(consensus, credentials, &master_list, epochs.epoch + 1).await?,
    };

    // Store the secret on this master's disk, unless the log has abandoned it meanwhile.
    if !store_if_committed(consensus, credentials, epoch, &secret)
        .await
        .map_err(|error| error.to_string())?
    {
        return Err(format!(
            "new cluster encryption key number {epoch} was abandoned before it was distributed; \
             the current key stays in use, and no action is needed unless this repeats"
        ));
    }

    // The secret may come into force only after a majority of the voters has stored it.
    let holders = distribute_secret(consensus, &master_list, epoch, &secret).await;
    let voters = consensus.group().leader_state().voters;
    let held_by = voters.intersection(&holders).count();
    let needed = majority(voters.len());
    if held_by < needed {
        return Err(format!(
            "only {held_by} of {} voters have stored the new cluster encryption key, need \
             {needed}; the current key stays in use until they have, so check `saltern cluster \
             status`",
            voters.len()
        ));
    }

    propose(consensus, SecretCommand::Rotate { epoch, secret_check }).await?;
    tracing::info!(epoch, masters = holders.len(), "rotated the cluster encryption key");
    Ok(())
}

/// Generates the next state secret (the key that encrypts secrets in the replicated state), with
/// the number `epoch`, for the masters in `master_list`. Commits a check value to the log, by which
/// they can verify the secret without the log revealing it. Returns the secret and the committed
/// record.
async fn draw_next(
    consensus: &Consensus,
    credentials: &Credentials,
    master_list: &MasterList,
    epoch: u64,
) -> Result<(Zeroizing<[u8; 32]>, DrawnSecret), String> {
    let ca = consensus.tables().ca().ok_or("this master has no cluster state yet")?;

    // The current secret is lost if neither this master nor any peer has it.
    let is_lost = credentials.ring.current_secret(&ca).is_none()
        && fetch_from_peers(consensus, credentials).await == FetchOutcome::Lost;

    let entropy = &**consensus.entropy();
    let secret: Zeroizing<[u8; 32]> = Zeroizing::new(draw(entropy));
    let secret_check = if is_lost {
        // A hostile leader can put a secret in force that only it knows. That must not block the
        // rotation after its removal.
        tracing::error!(
            "no master has the current cluster encryption key, so it is being replaced and stored \
             secrets are lost; set each one again with `saltern secret set`"
        );
        make_secret_check(&secret, entropy)
    } else {
        // Wrap the data keys with the new secret, so that the stored values remain readable.
        let sealed = consensus.tables().all_sealed_secrets().map_err(|error| error.to_string())?;
        let keys = DataKeys::load(consensus.tables(), &credentials.ring)
            .map_err(|error| error.to_string())?;
        keys.into_secret_check(&sealed, &secret, entropy)
    };

    let drawn =
        DrawnSecret::new(epoch, secret_check, master_list, consensus.id(), &credentials.identity);
    propose(consensus, SecretCommand::Draw(drawn.clone())).await?;
    Ok((secret, drawn))
}

/// Proposes `command` and waits until it is applied. Fails if it is not committed or is rejected.
async fn propose(consensus: &Consensus, command: SecretCommand) -> Result<(), String> {
    let committed = consensus.propose(ProposeRequest::control(Command::Secret(command))).await;
    committed
        .map_err(|error| error.to_string())?
        .applied
        .map(drop)
        .map_err(|refused| refused.to_string())
}

/// Sends a new state secret to all other masters in `master_list`, concurrently. Returns the
/// masters that have stored it, including this one.
async fn distribute_secret(
    consensus: &Consensus,
    master_list: &MasterList,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> BTreeSet<MasterId> {
    let request = Request::KeepSecret { epoch, secret: SecretBytes(secret.clone()) };
    let others =
        master_list.masters.iter().map(|master| master.id).filter(|id| *id != consensus.id());
    let requests = others.map(async |id| {
        let stored = consensus.mesh().call(id, Channel::Work, &request, STORE_TIMEOUT).await;
        matches!(stored, Ok(Response::Done)).then_some(id)
    });
    let stored = futures::future::join_all(requests).await;
    stored.into_iter().flatten().chain([consensus.id()]).collect()
}

/// The reason why a master does not store or send the state secret at another master's request.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// No majority has confirmed that this master is current.
    #[error(transparent)]
    Unconfirmed(#[from] ProposeError),
    /// The replicated state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The secret cannot be written to disk.
    #[error("cannot write the cluster encryption key to disk: {cause}")]
    Disk {
        /// The reason why the write has failed.
        cause: String,
    },
    /// The secret is already in force.
    #[error("cluster encryption key number {epoch} is already in use; no action is needed")]
    InForce {
        /// The number of the secret.
        epoch: u64,
    },
    /// The log has not committed to the secret.
    #[error(
        "refused a cluster encryption key that the cluster has not agreed on; if master {sender} \
         keeps sending such keys, it may be compromised and should be removed with `saltern \
         cluster remove`"
    )]
    NotCommitted {
        /// The master that has sent the secret.
        sender: MasterId,
    },
    /// The master list does not contain the master that asks for the secret.
    #[error(
        "refused to send the cluster encryption key to master {requester}, which is not in the \
         master list; if that master was removed, stop it"
    )]
    NotMember {
        /// The master that asks.
        requester: MasterId,
    },
}

/// Handles [`Request::KeepSecret`] from the master `sender`: stores the new state secret with the
/// number `epoch` on disk.
///
/// Fails if the secret does not match the check value that was committed for that epoch, and
/// records this in the audit log. Also fails if the secret is already in force, there is no quorum,
/// or the disk write fails.
pub async fn accept_secret(
    consensus: &Consensus,
    credentials: &Credentials,
    sender: MasterId,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> Result<(), SecretError> {
    consensus.confirm(CONFIRM_TIMEOUT).await?;
    if store_if_committed(consensus, credentials, epoch, secret).await? {
        return Ok(());
    }

    // A slow follower gets the request after a majority has put the secret in force. It fetches the
    // secret by itself.
    if consensus.tables().ca().is_some_and(|ca| secret_matches_check(secret, &ca.secret_check)) {
        return Err(SecretError::InForce { epoch });
    }

    let reason = SecretError::NotCommitted { sender };
    let actor = Actor { name: format!("master {sender}"), role: Role::Admin, token: None };
    consensus
        .audit_denied_request(
            actor,
            "state-secret.keep".into(),
            epoch.to_string(),
            reason.to_string(),
        )
        .await;
    Err(reason)
}

/// Stores `secret` on disk as the candidate state secret for `epoch`, replacing any earlier
/// candidate. Returns `false`, and stores nothing, unless it matches the check value that was
/// committed for that epoch.
async fn store_if_committed(
    consensus: &Consensus,
    credentials: &Credentials,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> Result<bool, SecretError> {
    // Read the key ring before the log. Any candidate found now then belongs to an earlier
    // commitment, never to a later one.
    let superseded = credentials.ring.find_by_epoch(epoch);
    let drawn = consensus.tables().drawn_secret()?;
    if !drawn.is_some_and(|drawn| {
        drawn.epoch == epoch && secret_matches_check(secret, &drawn.secret_check)
    }) {
        return Ok(false);
    }

    store_secret(consensus, credentials, epoch, secret, superseded).await?;
    Ok(true)
}

/// Stores the state secret for `epoch` on this master's disk, and erases `superseded`, an earlier
/// candidate for the same epoch.
async fn store_secret(
    consensus: &Consensus,
    credentials: &Credentials,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
    superseded: Option<Zeroizing<[u8; 32]>>,
) -> Result<(), SecretError> {
    let ring = Arc::clone(&credentials.ring);
    let secret = secret.clone();
    let stored = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || ring.add_replacing(epoch, &secret, superseded.as_ref()))
        .await;
    stored.and_then(|stored| stored).map_err(|error| SecretError::Disk { cause: error.to_string() })
}

/// Returns the epoch and the value of the state secret in force, for the master `requester`.
/// Returns `None` if this master does not hold the secret.
///
/// Fails if no majority confirms that this master is current, or if the newest master list does not
/// contain `requester`.
pub async fn secret_for_peer(
    consensus: &Consensus,
    credentials: &Credentials,
    requester: MasterId,
) -> Result<Option<(u64, SecretBytes)>, SecretError> {
    consensus.confirm(CONFIRM_TIMEOUT).await?;
    let epoch = consensus.tables().secret_epochs()?.epoch;
    let secret = consensus.tables().ca().and_then(|ca| credentials.ring.current_secret(&ca));

    // Read the master list last. This proves that the requester was still a member when the secret
    // was read.
    if master_list(consensus).is_none_or(|master_list| master_list.master(requester).is_none()) {
        return Err(SecretError::NotMember { requester });
    }
    Ok(secret.map(|secret| (epoch, SecretBytes(secret))))
}

/// Periodically checks that this master holds the state secret in force (the current key for
/// secrets in the replicated state), and fetches it from other masters if not. Also erases obsolete
/// shares of the CA's key and checks this master's own share. Never returns.
pub async fn keep_current(consensus: Consensus, credentials: Arc<Credentials>) {
    let mut confirmed_check: Option<Vec<u8>> = None;
    loop {
        consensus.next_period(CHECK_INTERVAL).await;
        erase_old_shares(&consensus).await;
        check_own_share(&consensus);

        // Nothing more is to do while the secret in force is the one that was last confirmed.
        let Some((ca, epoch)) = read_ca_and_epoch(&consensus).await else { continue };
        if confirmed_check.as_ref() == Some(&ca.secret_check) {
            continue;
        }

        // The secret has changed. Report it as missing until the disk records it as the one in
        // force.
        consensus.set_secret_epoch(None);
        match credentials.ring.current_secret(&ca) {
            Some(secret) => {
                let ring = Arc::clone(&credentials.ring);
                let saved = consensus
                    .group()
                    .machine()
                    .disk_work()
                    .run(move || ring.save_current_secret(&secret))
                    .await;

                // Either running the disk task or the write itself may have failed.
                match saved.and_then(|saved| saved) {
                    Ok(()) => {
                        consensus.set_secret_epoch(Some(epoch));
                        confirmed_check = Some(ca.secret_check);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot record on disk which cluster encryption key \
                                                is current; retrying, but if this repeats, check \
                                                the disk of the data directory")
                    }
                }
            }
            None => _ = fetch_from_peers(&consensus, &credentials).await,
        }
    }
}

// The outcome does not matter, because the next round checks the key ring again.
/// Returns the CA record and the epoch of the state secret in force, or `None` if they cannot be
/// read. The read runs on a disk thread, so that waiting for the tables blocks no other task.
async fn read_ca_and_epoch(consensus: &Consensus) -> Option<(CertificateAuthority, u64)> {
    let tables = Arc::clone(consensus.tables());
    let read = move || Some((tables.ca()?, tables.secret_epochs().ok()?.epoch));
    consensus.group().machine().disk_work().run(read).await.ok().flatten()
}

/// Requests the state secret in force (the current key for secrets in the replicated state) from
/// each other master in turn. Stores the first secret that matches the check value in the
/// replicated state.
///
/// Returns `Held` if it stored one, `Lost` if every master responded and none has it, and otherwise
/// `Unknown`.
async fn fetch_from_peers(consensus: &Consensus, credentials: &Credentials) -> FetchOutcome {
    let ca_before = consensus.tables().ca();
    let mut others = consensus.mesh().listed();
    others.extend(
        master_list(consensus)
            .iter()
            .flat_map(|master_list| &master_list.masters)
            .map(|master| master.id),
    );

    others.remove(&consensus.id());

    let mut outcome = FetchOutcome::Lost;
    for other in others {
        let response = consensus
            .mesh()
            .call(other, Channel::Work, &Request::StateSecret, CONFIRM_TIMEOUT * 2)
            .await;
        let Ok(Response::StateSecret(offered)) = response else {
            outcome = FetchOutcome::Unknown;
            continue;
        };

        // Verify the secret against the log, and take the epoch from the log too. The other master
        // may lie about both.
        let Some((ca, epoch)) = read_ca_and_epoch(consensus).await else {
            return FetchOutcome::Unknown;
        };
        let Some((_, SecretBytes(secret))) = offered else { continue };
        if !secret_matches_check(&secret, &ca.secret_check) {
            continue;
        }

        if let Err(cause) = store_secret(consensus, credentials, epoch, &secret, None).await {
            tracing::warn!(
                cause = cause.to_string(),
                "cannot store the cluster encryption key that another master sent; retrying, but \
                 if this repeats, check the disk of the data directory"
            );
            return FetchOutcome::Unknown;
        }

        tracing::info!(from = %other, epoch, "received the current cluster encryption key from \
                                              another master");
        return FetchOutcome::Held;
    }

    // If the secret in force changed meanwhile, the responses were about different secrets. They do
    // not prove that either is lost.
    if consensus.tables().ca() == ca_before { outcome } else { FetchOutcome::Unknown }
}

fn master_list(consensus: &Consensus) -> Option<MasterList> {
    consensus.tables().decoded_master_list()
}
