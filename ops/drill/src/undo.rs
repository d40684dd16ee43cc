//! What a drill has to undo for the whole cluster: a key that it rejected, a master that it
//! drained.
//!
//! ```text
//!   owe (every master knows it) ─▶ do it ─▶ perform ─▶ settle        and where this program ends in between, masters perform it
//! ```
//!
//! **Invariant.** An undo is settled only after its effect was seen.

use crate::clients::{ANSWER_WITHIN, Clients, within};
use parking_lot::Mutex;
use saltern_client::{Client, ClientError};
use saltern_wire::api::drill::{DrillRequest, Undo, UndoList};
use saltern_wire::api::member::{MemberAnswer, MemberChange, MemberRequest};
use saltern_wire::api::{ApiError, ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::key::KeyState;
use std::sync::Arc;
use std::time::Duration;

/// How long a master believes in its coordinator without a word.
pub const LEASE_MS: u64 = 12_000;

/// Between two attempts.
const AGAIN_EVERY: Duration = Duration::from_millis(500);

/// The debts of one drill, and the word that tells masters of them. Cheap to clone.
#[derive(Clone)]
pub struct Owed {
    drill: String,
    title: String,
    undo_list: Arc<Mutex<UndoList>>,
}

impl Owed {
    /// None yet.
    pub fn new(drill: &str, title: &str) -> Self {
        Self { drill: drill.into(), title: title.into(), undo_list: Arc::default() }
    }

    /// Something is about to be done that this undoes.
    pub fn add(&self, undo: Undo) {
        let mut undo_list = self.undo_list.lock();
        undo_list.version += 1;
        undo_list.undos.push(undo);
    }

    /// It is undone.
    pub fn settle(&self, undo: &Undo) {
        let mut undo_list = self.undo_list.lock();
        undo_list.version += 1;
        undo_list.undos.retain(|due| due != undo);
    }

    /// What is left, in order.
    pub fn left(&self) -> Vec<Undo> {
        self.undo_list.lock().undos.clone()
    }

    /// The coordinator is still there, and this is what it owes.
    pub fn word(&self) -> DrillRequest {
        let drill = self.drill.clone();
        let title = self.title.clone();
        let undo_list = self.undo_list.lock().clone();
        DrillRequest::Renew { drill, title, lease_ms: LEASE_MS, undo_list }
    }
}

/// Undoes something, again and again for as long as `patience`.
pub async fn perform(
    undo: &Undo,
    clients: &Clients,
    patience: Duration,
) -> Result<(), ClientError> {
    let mut last = None;
    let attempts = async {
        while let Err(error) = once(undo, clients).await {
            last = Some(error);
            tokio::time::sleep(AGAIN_EVERY).await;
        }
    };

    let done = tokio::time::timeout(patience, attempts).await;
    done.map_err(|_| {
        let message = || format!("no answer within {} ms", patience.as_millis());
        last.unwrap_or_else(|| ClientError::Refused {
            failure: ApiError::new(ApiErrorCode::Unknown, message()),
        })
    })
}

async fn once(undo: &Undo, clients: &Clients) -> Result<(), ClientError> {
    let mut client = clients.any();
    match undo {
        Undo::Undrain { master } => {
            let request = MemberRequest {
                change: MemberChange::Undrain,
                master: master.clone(),
                master_list: None,
                dry_run: false,
            };

            within(ANSWER_WITHIN, client.post::<_, MemberAnswer>("/v1/cluster/members", &request))
                .await
                .map(drop)
        }
        Undo::Accept { fingerprint, .. } => {
            let select = KeySelection::Fingerprint(fingerprint.to_string());
            let decision = KeyDecision { select, include_decided: true };
            match within(ANSWER_WITHIN, client.post::<_, KeyChanges>("/v1/keys/accept", &decision))
                .await
            {
                Ok(answer) if !answer.value.changed.is_empty() => Ok(()),
                // Nothing changed: because it is accepted already, by an answer that got lost or by
                // an operator?
                Ok(_) => require_accepted(&mut client, fingerprint, "nothing was accepted").await,
                Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::Conflict => {
                    require_accepted(&mut client, fingerprint, &failure.message).await
                }
                Err(error) => Err(error),
            }
        }
    }
}

/// Whether a majority holds the key to be accepted; `cause` is what was said instead of accepting
/// it.
async fn require_accepted(
    client: &mut Client,
    fingerprint: &Fingerprint,
    cause: &str,
) -> Result<(), ClientError> {
    let keys = within(ANSWER_WITHIN, client.get::<Vec<KeyView>>("/v1/keys", "consistent=true"))
        .await?
        .value;
    if keys.iter().any(|key| key.fingerprint == *fingerprint && key.state == KeyState::Accepted) {
        return Ok(());
    }
    Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Conflict, cause) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn undrain(master: &str) -> Undo {
        Undo::Undrain { master: master.into() }
    }

    #[test]
    fn every_word_says_what_is_left_and_a_later_one_is_known_by_its_edition() {
        let owed = Owed::new("d1", "a drain");
        let said = |owed: &Owed| {
            let DrillRequest::Renew { undo_list, .. } = owed.word() else { panic!("it renews") };
            (undo_list.version, undo_list.undos)
        };
        assert_eq!(said(&owed), (0, vec![]));

        owed.add(undrain("m1"));
        owed.add(undrain("m2"));
        assert_eq!(said(&owed), (2, vec![undrain("m1"), undrain("m2")]));

        owed.settle(&undrain("m1"));
        assert_eq!((said(&owed), owed.left()), ((3, vec![undrain("m2")]), vec![undrain("m2")]));
    }

    #[test]
    fn a_drill_that_owes_nothing_speaks_as_before() {
        let word = serde_json::to_value(Owed::new("d1", "a crash").word()).expect("JSON");
        assert!(word.get("undo_list").is_none(), "a master of an earlier version takes it: {word}");
    }
}
