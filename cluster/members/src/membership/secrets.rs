//! Rotates the state secret. The secret in force is always on the disks of a majority, and never in
//! the log.
//!
//! ```text
//!   wanted > epoch ─▶ leader draws a secret ─▶ Draw { epoch + 1, a check that it opens, the leader's signature } is committed
//!      ─▶ every master of the master list keeps the secret if it opens that check (mesh, mutual TLS, on disk)
//!      ─ a majority of the voters did ─▶ Rotate is committed: in force
//!      ─ a master that missed it ─▶ asks any other master, which first makes sure that the asker is still one of the cluster
//! ```
//!
//! **Invariants.** A secret is on the disks of a majority of the voters before anything is sealed
//! with it alone, and travels only inside mutual TLS, to masters of the newest master list. A
//! master keeps no secret that the log has not committed to, and one candidate at a time. A
//! rotation that was cut short is begun again by the next sweep, with the same secret only if this
//! leader drew it. The removal of a master voids the commitment, so no secret that it chose or was
//! handed comes into force afterwards.
//!
//! **It does not** take back what a master has read. Why: ADR 0012 and ADR 0053.

use saltern_consensus::ca::sharing::{check_own_share, forget_old};
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::ring::{Hidden, check_of, opens};
use saltern_consensus::pki::secrets::DataKeys;
use saltern_store::command::{Command, SecretCommand};
use saltern_store::secret::DrawnSecret;
use saltern_store::view::CertificateAuthority;
use saltern_wire::MasterId;
use saltern_wire::access::{Actor, Role};
use saltern_wire::io::draw;
use saltern_wire::master::{MasterList, majority};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long a master may take to put a secret on its disk.
const KEEP_WITHIN: Duration = Duration::from_secs(3);

/// How long the answer to who is still a member may take.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);

/// How often a master looks whether it holds the secret in force.
const CURRENT_EVERY: Duration = Duration::from_millis(500);

/// What came of asking the other masters for the secret in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fetched {
    /// This master holds the secret now.
    Held,
    /// A master that may hold the secret did not answer, or the secret could not be stored.
    Unknown,
    /// Every other master answered, and none gave the secret.
    Lost,
}

/// Changes the secret if that is wanted. Call it at the leader.
pub(crate) async fn rotate_if_wanted(
    consensus: &Consensus,
    credentials: &Credentials,
) -> Result<(), String> {
    let state = Arc::clone(consensus.tables());
    let held = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || state.secrets())
        .await
        .map_err(|error| error.to_string())?;
    let held = held.map_err(|error| error.to_string())?;
    if held.wanted <= held.epoch {
        return Ok(());
    }

    consensus.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    let held = consensus.tables().secrets().map_err(|error| error.to_string())?;
    let Some(master_list) = master_list(consensus) else { return Ok(()) };
    if held.wanted <= held.epoch {
        return Ok(());
    }

    // A secret is reused only if the log says that this master drew it, and no master was removed
    // since.
    let logged = consensus.tables().drawn_secret().map_err(|error| error.to_string())?;
    let own = logged.filter(|drawn| drawn.drawer == consensus.id());
    let resumed =
        own.and_then(|drawn| Some((credentials.ring.opening(&drawn.secret_check)?, drawn)));
    let (secret, DrawnSecret { epoch, secret_check, .. }) = match resumed {
        Some(resumed) => resumed,
        None => draw_next(consensus, credentials, &master_list, held.epoch + 1).await?,
    };
    if !keep_drawn(consensus, credentials, epoch, &secret).await? {
        return Err(format!("the state secret {epoch} was given up before it was handed out"));
    }

    let keepers = hand_out(consensus, &master_list, epoch, &secret).await;
    let voters = consensus.group().leader_state().voters;
    let held_by = voters.intersection(&keepers).count();
    let need = majority(voters.len());
    if held_by < need {
        return Err(format!(
            "the new state secret is on the disks of {held_by} of {} voters, {need} are needed",
            voters.len()
        ));
    }

    propose(consensus, SecretCommand::Rotate { epoch, secret_check }).await?;
    tracing::info!(epoch, masters = keepers.len(), "a new state secret is in force");
    Ok(())
}

/// Draws the secret number `epoch` for the masters of `master_list`, and commits the log to it.
async fn draw_next(
    consensus: &Consensus,
    credentials: &Credentials,
    master_list: &MasterList,
    epoch: u64,
) -> Result<(Zeroizing<[u8; 32]>, DrawnSecret), String> {
    let ca = consensus.tables().ca().ok_or("there is no cluster yet")?;
    let is_lost = credentials.ring.in_force(&ca).is_none()
        && ask_all(consensus, credentials).await == Fetched::Lost;

    let entropy = &**consensus.entropy();
    let secret: Zeroizing<[u8; 32]> = Zeroizing::new(draw(entropy));
    let secret_check = if is_lost {
        // A hostile leader can put a secret in force that only it knows. That must not block the
        // rotation after its removal.
        tracing::error!(
            "no master holds the state secret in force, so it is replaced: \
             set all values of `saltern secret` again"
        );
        check_of(&secret, entropy)
    } else {
        let sealed = consensus.tables().sealed_secrets().map_err(|error| error.to_string())?;
        let keys = DataKeys::of(consensus.tables(), &credentials.ring)
            .map_err(|error| error.to_string())?;
        keys.hand_on(&sealed, &secret, entropy)
    };

    let drawn =
        DrawnSecret::new(epoch, secret_check, master_list, consensus.id(), &credentials.identity);
    propose(consensus, SecretCommand::Draw(drawn.clone())).await?;
    Ok((secret, drawn))
}

async fn propose(consensus: &Consensus, command: SecretCommand) -> Result<(), String> {
    let committed = consensus.propose(ProposeRequest::control(Command::Secret(command))).await;
    committed
        .map_err(|error| error.to_string())?
        .applied
        .map(drop)
        .map_err(|refused| refused.to_string())
}

/// Gives the secret to every other master of the master list; answers who keeps it, this master
/// included.
async fn hand_out(
    consensus: &Consensus,
    master_list: &MasterList,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> BTreeSet<MasterId> {
    let request = Request::KeepSecret { epoch, secret: Hidden(secret.clone()) };
    let others =
        master_list.masters.iter().map(|master| master.id).filter(|id| *id != consensus.id());
    let asked = others.map(async |id| {
        let kept = consensus.mesh().ask(id, Channel::Work, &request, KEEP_WITHIN).await;
        matches!(kept, Ok(Response::Done)).then_some(id)
    });
    let kept = futures::future::join_all(asked).await;
    kept.into_iter().flatten().chain([consensus.id()]).collect()
}

/// Serves [`Request::KeepSecret`] from the master `sender`. A secret that the log has not committed
/// to is refused and audited.
pub async fn accept(
    consensus: &Consensus,
    credentials: &Credentials,
    sender: MasterId,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> Result<(), String> {
    consensus.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    if keep_drawn(consensus, credentials, epoch, secret).await? {
        return Ok(());
    }

    // A slow follower gets the request after a majority has put the secret in force. It fetches the
    // secret by itself.
    if consensus.tables().ca().is_some_and(|ca| opens(secret, &ca.secret_check)) {
        return Err(format!("the state secret {epoch} is in force already"));
    }

    let cause = format!(
        "the log has not committed to this state secret: if master {sender} goes on sending such, \
         remove it"
    );
    let actor = Actor { name: format!("master {sender}"), role: Role::Admin, token: None };
    consensus.note_denied(actor, "secret.keep".into(), epoch.to_string(), cause.clone()).await;
    Err(cause)
}

/// Stores `secret` in the place of the previous candidate, if the log has committed to it. Returns
/// whether it has.
async fn keep_drawn(
    consensus: &Consensus,
    credentials: &Credentials,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
) -> Result<bool, String> {
    // Read the ring before the log: whatever the ring held by then belongs to an earlier
    // commitment, never to a later one.
    let superseded = credentials.ring.candidate(epoch);
    let drawn = consensus.tables().drawn_secret().map_err(|error| error.to_string())?;
    if !drawn.is_some_and(|drawn| drawn.epoch == epoch && opens(secret, &drawn.secret_check)) {
        return Ok(false);
    }

    keep(consensus, credentials, epoch, secret, superseded).await?;
    Ok(true)
}

/// Puts a secret on this master's disk, and erases the candidate that it supersedes.
async fn keep(
    consensus: &Consensus,
    credentials: &Credentials,
    epoch: u64,
    secret: &Zeroizing<[u8; 32]>,
    superseded: Option<Zeroizing<[u8; 32]>>,
) -> Result<(), String> {
    let ring = Arc::clone(&credentials.ring);
    let secret = secret.clone();
    let kept = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || ring.keep_instead(epoch, &secret, superseded.as_ref()))
        .await;
    kept.and_then(|kept| kept)
        .map_err(|error| format!("a state secret cannot be kept on disk: {error}"))
}

/// Returns the secret in force and its number for `asker`, or `None` if this master does not hold
/// it.
///
/// Fails if no majority confirms that this master is current, or if the newest master list does not
/// name `asker`.
pub async fn give(
    consensus: &Consensus,
    credentials: &Credentials,
    asker: MasterId,
) -> Result<Option<(u64, Hidden)>, String> {
    consensus.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    let epoch = consensus.tables().secrets().map_err(|error| error.to_string())?.epoch;
    let secret = consensus.tables().ca().and_then(|ca| credentials.ring.in_force(&ca));

    // Read the master list last: then the secret is from a time when the asker was listed.
    if !master_list(consensus).is_some_and(|master_list| master_list.master(asker).is_some()) {
        return Err(format!("master {asker} is not in the master list"));
    }
    Ok(secret.map(|secret| (epoch, Hidden(secret))))
}

/// Looks for ever whether this master holds the state secret in force, and asks for it if not; and
/// erases what is to be forgotten.
pub async fn keep_current(consensus: Consensus, credentials: Arc<Credentials>) {
    let mut settled: Option<Vec<u8>> = None;
    loop {
        consensus.next_period(CURRENT_EVERY).await;
        forget_old(&consensus).await;
        check_own_share(&consensus);
        let Some((ca, epoch)) = read_off(&consensus).await else { continue };
        if settled.as_ref() == Some(&ca.secret_check) {
            continue;
        }

        consensus.handle_secret(None);
        match credentials.ring.in_force(&ca) {
            Some(secret) => {
                let ring = Arc::clone(&credentials.ring);
                let noted = consensus
                    .group()
                    .machine()
                    .disk_work()
                    .run(move || ring.note_in_force(&secret))
                    .await;

                match noted.and_then(|noted| noted) {
                    Ok(()) => {
                        consensus.handle_secret(Some(epoch));
                        settled = Some(ca.secret_check);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the state secret in force is not noted on disk; trying again")
                    }
                }
            }
            None => _ = ask_all(&consensus, &credentials).await,
        }
    }
}

/// The CA and the number of the secret that seals it, read where waiting for the tables blocks no
/// other task.
async fn read_off(consensus: &Consensus) -> Option<(CertificateAuthority, u64)> {
    let state = Arc::clone(consensus.tables());
    let read = move || Some((state.ca()?, state.secrets().ok()?.epoch));
    consensus.group().machine().disk_work().run(read).await.ok().flatten()
}

/// Asks the other masters for the secret in force, until one gives one that opens the truth's
/// check.
async fn ask_all(consensus: &Consensus, credentials: &Credentials) -> Fetched {
    let asked_for = consensus.tables().ca();
    let mut others = consensus.mesh().listed();
    others.extend(
        master_list(consensus)
            .iter()
            .flat_map(|master_list| &master_list.masters)
            .map(|master| master.id),
    );

    others.remove(&consensus.id());

    let mut fetched = Fetched::Lost;
    for other in others {
        let answer = consensus
            .mesh()
            .ask(other, Channel::Work, &Request::StateSecret, CONFIRM_WITHIN * 2)
            .await;
        let Ok(Response::StateSecret(given)) = answer else {
            fetched = Fetched::Unknown;
            continue;
        };

        // The number comes from the log as well: the other master may lie about both.
        let Some((ca, epoch)) = read_off(consensus).await else { return Fetched::Unknown };
        let Some((_, Hidden(secret))) =
            given.filter(|(_, given)| opens(&given.0, &ca.secret_check))
        else {
            continue;
        };
        if let Err(cause) = keep(consensus, credentials, epoch, &secret, None).await {
            tracing::warn!(cause, "trying again");
            return Fetched::Unknown;
        }

        tracing::info!(from = %other, epoch, "was given the state secret in force");
        return Fetched::Held;
    }

    // Answers about different secrets do not show that one of them is lost.
    if consensus.tables().ca() == asked_for { fetched } else { Fetched::Unknown }
}

fn master_list(consensus: &Consensus) -> Option<MasterList> {
    consensus.tables().master_list()?.peek().ok()
}
