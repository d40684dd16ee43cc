//! Routes for listing, accepting, rejecting and deleting minion keys.
//!
//! A command in the log always names exact pairs of minion id and fingerprint, never a pattern.
//! This module resolves the operator's selection against current data. If another key has taken
//! over a selected minion when the command is applied, the state machine refuses it.
//!
//! A selection of particular keys succeeds only if it has changed one.

use super::filter::GlobFilter;
use super::{Api, ApiResult, retries, step_request_id};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{ApiError, ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_store::Tables;
use saltern_store::command::{Command, KeyCommand, Reply};
use saltern_wire::MinionId;
use saltern_wire::agent::remedy_for_clone;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::KeyChange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of minion keys in one Raft log entry. This keeps an entry below its size
/// limit even with the longest minion ids.
const KEYS_PER_ENTRY_MAX: usize = 1024;

/// The step that records that a decision takes several log entries, before the first of them.
const STEP_LONG_BEGUN: u32 = u32::MAX - 1;

/// The step that records that all entries of such a decision have been committed.
const STEP_LONG_FINISHED: u32 = u32::MAX;

/// The minimum number of hex digits in a fingerprint prefix that selects a key, which is 32 bits.
const FINGERPRINT_DIGITS_MIN: usize = 8;

/// An operator's decision about minion keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Accept the keys, so that their minions can connect and run jobs.
    Accept,
    /// Retain the keys, but refuse their minions.
    Reject,
    /// Remove the keys entirely.
    Delete,
}

impl Decision {
    /// Returns whether this decision can be applied to a key in `state`.
    fn applies_to(self, state: KeyState, include_decided: bool, is_exact: bool) -> bool {
        let change = match self {
            Self::Accept => KeyChange::Accept,
            Self::Reject => KeyChange::Reject,
            Self::Delete => KeyChange::Delete,
        };
        state.allows(change, include_decided, is_exact)
    }

    /// Builds the log command that applies this decision to `keys` on behalf of the operator named
    /// `by`. `whole_minions` is whether the operator has selected minions, and not single keys.
    fn command(
        self,
        keys: Vec<(MinionId, Fingerprint)>,
        by: String,
        whole_minions: bool,
    ) -> Command {
        Command::Key(match self {
            Self::Accept => KeyCommand::Accept { keys, by },
            Self::Reject => KeyCommand::Reject { keys, by },
            Self::Delete => KeyCommand::Delete { keys, by, whole_minions },
        })
    }

    /// Describes the keys that this decision applies to, such as "pending key", for error messages.
    fn eligible_keys_label(self, include_decided: bool) -> &'static str {
        match self {
            Self::Delete => "key",
            Self::Accept if include_decided => "pending, rejected or denied key",
            Self::Reject if include_decided => "pending or accepted key",
            Self::Accept | Self::Reject => "pending key",
        }
    }
}

/// The facts about a selection that the response needs besides the changed keys. They are stored
/// with the first step of a decision, because a retry would select other keys.
#[derive(Default, Serialize, Deserialize)]
struct SelectionReport {
    /// The minions that were skipped because they have several keys.
    contested: Vec<MinionId>,
    /// The reason why no key was selected.
    error: Option<ApiError>,
}

/// Handles `GET /v1/keys`: returns the keys of all minions that the operator may read.
///
/// Fails if the tables cannot be read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<Vec<KeyView>> {
    api.read(move |_, tables| {
        let keys = all_keys(tables)?;
        Ok(keys.iter().filter(|key| operator.can_read(&key.minion)).map(view).collect())
    })
    .await
}

/// Handles `POST /v1/keys/accept`: accepts the selected keys and returns those that changed.
///
/// Fails if the selection is invalid, ambiguous or matches no eligible key, or if the change cannot
/// be committed.
pub async fn accept(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> ApiResult<KeyChanges> {
    decide(&api, Decision::Accept, &decision, operator, request_id).await
}

/// Handles `POST /v1/keys/reject`: rejects the selected keys and returns those that changed.
///
/// Fails if the selection is invalid or matches no eligible key, or if the change cannot be
/// committed.
pub async fn reject(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> ApiResult<KeyChanges> {
    decide(&api, Decision::Reject, &decision, operator, request_id).await
}

/// Handles `POST /v1/keys/delete`: deletes the selected keys and returns them.
///
/// Fails if the selection is invalid or matches no key, or if the change cannot be committed.
pub async fn delete(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> ApiResult<KeyChanges> {
    decide(&api, Decision::Delete, &decision, operator, request_id).await
}

/// Applies `decision` to the keys that `request` selects, and returns the keys that changed.
///
/// A large selection takes several log entries. Each entry is a step with its own request id, so a
/// retry continues where the earlier attempt stopped.
async fn decide(
    api: &Arc<Api>,
    decision: Decision,
    request: &KeyDecision,
    operator: Operator,
    request_id: ClientRequestId,
) -> ApiResult<KeyChanges> {
    let action = match decision {
        Decision::Accept => "key.accept",
        Decision::Reject => "key.reject",
        Decision::Delete => "key.delete",
    };
    let request_id = request_id.bind(api, &operator, action, request)?;

    let tables = api.consensus.tables();
    let stored_reply = |step| tables.stored_reply(step_request_id(request_id, step));

    // On a retry, first collect the results of the steps that the earlier attempt committed.
    // Resolving the selection again would give different keys by now.
    let mut changed = Vec::new();
    let mut step = 0;
    while let Some((_, applied)) = stored_reply(step)? {
        changed.extend(changed_keys(applied?)?);
        step += 1;
    }

    let was_long = stored_reply(STEP_LONG_BEGUN)?.is_some();
    let is_finished = if was_long { stored_reply(STEP_LONG_FINISHED)?.is_some() } else { step > 0 };

    if !is_finished {
        // Resolve the selection to exact keys. Contested minions have several keys and are skipped.
        let mut selected = Vec::new();
        let mut report = SelectionReport::default();
        match resolve_selection(&all_keys(tables)?, decision, request) {
            Ok(resolved) => {
                selected = resolved.keys;
                report.contested = resolved.contested;
            }
            Err(error) if error.0.code == ApiErrorCode::Invalid => return Err(error),
            Err(HttpError(error)) => report.error = Some(error),
        }

        let commit = |keys: Vec<(MinionId, Fingerprint)>, step: u32| {
            let command = decision.command(keys, operator.name.clone(), !is_exact(&request.select));
            let step_id = step_request_id(request_id, step);
            let response = (step == 0).then(|| Opaque::of(&report));
            let proposed = api.propose_with_response(&operator, command, step_id, response);
            async move { changed_keys(proposed.await?.applied?) }
        };

        // There is an entry even if no key is selected, so that a retry changes nothing either. An
        // earlier attempt may still be on its way into the log, and the first entry decides.
        let mut is_long = was_long || selected.len() > KEYS_PER_ENTRY_MAX;
        if is_long {
            commit(Vec::new(), STEP_LONG_BEGUN).await?;
        }
        loop {
            let changed_before = changed.len();
            for keys in split_into_entries(&selected) {
                changed.extend(commit(keys, step).await?);
                step += 1;
            }

            // Another attempt may have split the keys differently and taken some of these steps.
            is_long |= stored_reply(STEP_LONG_BEGUN)?.is_some();
            drop_changed_minions(&mut selected, &changed);
            if !is_long || selected.is_empty() || changed.len() == changed_before {
                break;
            }
        }
        if is_long {
            commit(Vec::new(), STEP_LONG_FINISHED).await?;
        }
    }

    let SelectionReport { contested, error } = retries::stored_response(api, request_id)?;
    if changed.is_empty() {
        if let Some(error) = error {
            return Err(HttpError(error));
        }

        // Another request was quicker.
        if !matches!(request.select, KeySelection::All) {
            return Err(nothing_changed_error());
        }
    }

    Ok(api.answer(KeyChanges { changed: changed.iter().map(view).collect(), contested }))
}

/// Returns whether `selection` names one key, and not minions.
fn is_exact(selection: &KeySelection) -> bool {
    matches!(selection, KeySelection::Fingerprint(_) | KeySelection::Key { .. })
}

/// Splits `keys`, which are sorted by minion id, into the lists for at least one log entry. The
/// keys of one minion stay together, because the state machine checks that none is missing.
fn split_into_entries(keys: &[(MinionId, Fingerprint)]) -> Vec<Vec<(MinionId, Fingerprint)>> {
    let mut entries = Vec::new();
    let mut entry = Vec::new();
    for of_minion in keys.chunk_by(|one, other| one.0 == other.0) {
        if entry.len() + of_minion.len() > KEYS_PER_ENTRY_MAX {
            entries.push(std::mem::take(&mut entry));
        }
        entry.extend_from_slice(of_minion);
    }

    entries.push(entry);
    entries
}

/// Removes from `selected` all keys of the minions that have a key in `changed`. A log entry has
/// either all selected keys of a minion or none.
fn drop_changed_minions(selected: &mut Vec<(MinionId, Fingerprint)>, changed: &[KeyRecord]) {
    let changed: BTreeSet<&MinionId> = changed.iter().map(|key| &key.minion).collect();
    selected.retain(|(minion, _)| !changed.contains(minion));
}

/// Builds the error for a request that changed no key, although it had selected one.
fn nothing_changed_error() -> HttpError {
    HttpError::new(
        ApiErrorCode::NotFound,
        "no key was changed, because the selection matched no eligible key when this request was \
         decided; check `saltern key list`, and repeat the command with a new request id",
    )
}

/// Extracts the changed minion keys from the state machine's reply. Any other kind of reply means
/// that the request id was used for a different write, and gives `Conflict`.
fn changed_keys(reply: Reply) -> Result<Vec<KeyRecord>, HttpError> {
    match reply {
        Reply::Keys(records) => Ok(records),
        Reply::Done
        | Reply::Opened { .. }
        | Reply::Recorded(_)
        | Reply::Sent { .. }
        | Reply::Joined { .. }
        | Reply::Runner(_)
        | Reply::Claimed(_)
        | Reply::Revoked(_)
        | Reply::Freezes(_)
        | Reply::OpenWork(_)
        | Reply::Token { .. } => Err(HttpError::new(
            ApiErrorCode::Conflict,
            "this request id was already used for a different write; retry with a new request id",
        )),
    }
}

/// Returns all minion keys, including denied ones, sorted by minion id.
fn all_keys(tables: &Tables) -> Result<Vec<KeyRecord>, HttpError> {
    let mut keys = tables.keys();
    keys.extend(tables.denied()?);

    keys.sort_by(|one, other| {
        (&one.minion, one.state, one.public_key).cmp(&(
            &other.minion,
            other.state,
            other.public_key,
        ))
    });
    Ok(keys)
}

/// The result of resolving an operator's key selection.
struct ResolvedSelection {
    /// The selected keys, as pairs of minion id and fingerprint.
    keys: Vec<(MinionId, Fingerprint)>,
    /// The minions that were skipped because they have several keys, so that one must be accepted
    /// by fingerprint.
    contested: Vec<MinionId>,
}

/// Returns the minion id and fingerprint of each of `keys` that `request` selects and to which
/// `decision` applies.
///
/// Fails with `Invalid` for a malformed or ambiguous selection, and with `NotFound` if a glob or
/// fingerprint matches no key. Fails with `Conflict` if the matching keys are in the wrong state,
/// or if every minion to be accepted has several keys.
pub fn select(
    keys: &[KeyRecord],
    decision: Decision,
    request: &KeyDecision,
) -> Result<Vec<(MinionId, Fingerprint)>, HttpError> {
    resolve_selection(keys, decision, request).map(|selected| selected.keys)
}

/// Resolves the selection in `request` to the exact minion keys to which `decision` applies. When
/// accepting without a fingerprint, minions with several keys are skipped and reported as
/// contested.
///
/// Fails if the selection is malformed or ambiguous, if a glob or fingerprint matches no eligible
/// key, or if every minion to be accepted is contested.
fn resolve_selection(
    keys: &[KeyRecord],
    decision: Decision,
    request: &KeyDecision,
) -> Result<ResolvedSelection, HttpError> {
    let is_exact = is_exact(&request.select);

    // A key is marked as cloned when two machines have used it. Accepting it again clears the mark.
    // This requires a fingerprint, so that a script that accepts all pending keys cannot do it by
    // accident.
    let clears_clone_mark =
        |key: &KeyRecord| decision == Decision::Accept && is_exact && key.cloned.is_some();
    let applies = |key: &&KeyRecord| {
        decision.applies_to(key.state, request.include_decided, is_exact) || clears_clone_mark(key)
    };

    // Find the keys that match the selection and are eligible for the decision.
    let selected: Vec<&KeyRecord> = match &request.select {
        KeySelection::All => keys.iter().filter(applies).collect(),
        KeySelection::Glob(glob) => {
            let matching = GlobFilter::new(glob)?.select(keys, |key| key.minion.as_str())?;
            let selected: Vec<&KeyRecord> =
                matching.iter().copied().filter(|key| applies(key)).collect();
            if selected.is_empty() {
                return Err(no_eligible_key_error(
                    decision,
                    request,
                    &format!("{glob:?}"),
                    &matching,
                ));
            }
            selected
        }
        KeySelection::Fingerprint(text) => {
            let key = find_by_fingerprint(keys.iter(), text)?;
            if !applies(&key) {
                return Err(no_eligible_key_error(
                    decision,
                    request,
                    &format!("the fingerprint {text}"),
                    &[key],
                ));
            }
            vec![key]
        }
        KeySelection::Key { minion, fingerprint } => {
            let key =
                find_by_fingerprint(keys.iter().filter(|key| key.minion == *minion), fingerprint)?;
            if !applies(&key) {
                return Err(no_eligible_key_error(
                    decision,
                    request,
                    &format!("the key {fingerprint} of {minion}"),
                    &[key],
                ));
            }
            vec![key]
        }
    };

    // The first key submitted for a minion id may be an impostor's. If an id has several keys, the
    // operator must choose one by fingerprint.
    let is_contested = |key: &&KeyRecord| {
        decision == Decision::Accept
            && !is_exact
            && keys.iter().filter(|other| other.minion == key.minion).count() > 1
    };

    let (contested, uncontested): (Vec<&KeyRecord>, Vec<&KeyRecord>) =
        selected.into_iter().partition(is_contested);
    if let Some(first) = contested.first()
        && uncontested.is_empty()
    {
        let id = &first.minion;
        let message = format!(
            "minion {id} has several keys, and one may belong to an impostor; compare `saltern \
             key show {id}` with the output of `saltern-minion fingerprint` on the minion, then \
             accept the right key by its fingerprint"
        );
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    }

    let mut contested: Vec<MinionId> = contested.iter().map(|key| key.minion.clone()).collect();
    contested.dedup();
    Ok(ResolvedSelection {
        keys: uncontested.iter().map(|key| (key.minion.clone(), key.fingerprint())).collect(),
        contested,
    })
}

/// Returns the only key whose fingerprint begins with `text`. Colons and case are ignored.
///
/// Fails with `NotFound` if no key matches, and with `Invalid` if several match or `text` is too
/// short or not hexadecimal.
fn find_by_fingerprint<'a>(
    keys: impl Iterator<Item = &'a KeyRecord>,
    text: &str,
) -> Result<&'a KeyRecord, HttpError> {
    let prefix: String =
        text.chars().filter(|character| *character != ':').flat_map(char::to_lowercase).collect();
    if prefix.len() < FINGERPRINT_DIGITS_MIN || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        let message = format!(
            "invalid key fingerprint {text:?}; specify at least {FINGERPRINT_DIGITS_MIN} \
             hexadecimal digits"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let mut matching = keys.filter(|key| key.fingerprint().to_string().starts_with(&prefix));
    match (matching.next(), matching.next()) {
        (None, _) => Err(HttpError::new(
            ApiErrorCode::NotFound,
            format!(
                "no key has the fingerprint {text}; run `saltern key show '*'` to see the \
                 fingerprints"
            ),
        )),
        (Some(key), None) => Ok(key),
        // Two minions share one key, so more digits would not help.
        (Some(one), Some(other)) if one.public_key == other.public_key => {
            let message = format!(
                "minions {} and {} have the same key, which happens when a machine is cloned; \
                 specify the minion id as well as the fingerprint",
                one.minion, other.minion
            );
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
        (Some(_), Some(_)) => {
            let message = format!(
                "several keys have a fingerprint that begins with {text}; specify more digits"
            );
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

/// Builds the error for a selection that matched no eligible key.
///
/// `selection` describes what the operator selected. `matching` holds the keys that match it but
/// are in a state to which `decision` does not apply.
fn no_eligible_key_error(
    decision: Decision,
    request: &KeyDecision,
    selection: &str,
    matching: &[&KeyRecord],
) -> HttpError {
    let subject = decision.eligible_keys_label(request.include_decided);
    let Some(key) = matching.first() else {
        return HttpError::new(
            ApiErrorCode::NotFound,
            format!("{selection} matches no {subject}; run `saltern key list` to see the keys"),
        );
    };

    let state = match key.state {
        KeyState::Accepted => "accepted",
        KeyState::Denied => "denied",
        KeyState::Pending => "pending",
        KeyState::Rejected => "rejected",
    };

    let mut message = format!("{selection} matches no {subject}: {} is {state}", key.minion);
    if decision == Decision::Accept && key.cloned.is_some() {
        message.push_str(&format!(" and cloned; {}", remedy_for_clone(&key.minion)));
    }

    // Give a hint if `include_decided` would make this key eligible even without a fingerprint.
    let (include_decided, is_exact) = (true, false);
    if decision.applies_to(key.state, include_decided, is_exact) {
        message.push_str(
            "; pass --include-decided (`include_decided` in the API) to change it anyway",
        );
    }

    HttpError::new(ApiErrorCode::Conflict, message)
}

/// Converts a stored key into its API representation.
pub(super) fn view(record: &KeyRecord) -> KeyView {
    KeyView {
        minion: record.minion.clone(),
        state: record.state,
        fingerprint: record.fingerprint(),
        kind: record.kind(),
        parked: record.parked.as_ref().map(|parked| match &parked.stock {
            Some(key) => key.fingerprint(),
            None => parked.public_key.fingerprint(),
        }),
        ordinal: record.ordinal,
        submitted: record.submitted,
        source: record.source.clone(),
        decided: record.decided,
        decided_by: record.decided_by.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::crypto::PublicKey;

    fn key(minion: &str, byte: u8, state: KeyState) -> KeyRecord {
        KeyRecord {
            minion: minion.parse().expect("an id"),
            public_key: PublicKey([byte; 32]),
            state,
            ordinal: None,
            submitted: LogicalTime::ZERO,
            source: None,
            decided: None,
            decided_by: None,
            cloned: None,
            stock: None,
            parked: None,
        }
    }

    fn sample_keys() -> Vec<KeyRecord> {
        vec![
            key("db-1", 1, KeyState::Accepted),
            key("db-1", 2, KeyState::Denied),
            key("web-1", 3, KeyState::Pending),
            key("web-2", 4, KeyState::Pending),
            key("web-3", 5, KeyState::Rejected),
        ]
    }

    /// Returns the minion ids of the sample keys that the selection resolves to.
    fn selected_ids(
        decision: Decision,
        select: KeySelection,
        include_decided: bool,
    ) -> Result<Vec<String>, HttpError> {
        let request = KeyDecision { select, include_decided };
        let selected = select_from_samples(decision, &request)?;
        Ok(selected.into_iter().map(|(minion, _)| minion.to_string()).collect())
    }

    fn select_from_samples(
        decision: Decision,
        request: &KeyDecision,
    ) -> Result<Vec<(MinionId, Fingerprint)>, HttpError> {
        select(&sample_keys(), decision, request)
    }

    #[test]
    fn decision_selects_only_eligible_keys() {
        use KeySelection::{All, Glob};

        // Each case has a decision, a selection, the `include_decided` flag, and the expected
        // minions.
        for (decision, select, include_decided, expect) in [
            (Decision::Accept, All, false, vec!["web-1", "web-2"]),
            (Decision::Accept, Glob("web-*".into()), true, vec!["web-1", "web-2", "web-3"]),
            (Decision::Reject, All, false, vec!["web-1", "web-2"]),
            (Decision::Reject, All, true, vec!["db-1", "web-1", "web-2"]),
            (Decision::Delete, Glob("db-*".into()), false, vec!["db-1", "db-1"]),
            (Decision::Delete, All, false, vec!["db-1", "db-1", "web-1", "web-2", "web-3"]),
        ] {
            let context = format!("{decision:?} {select:?} {include_decided}");
            assert_eq!(
                selected_ids(decision, select, include_decided).expect(&context),
                expect,
                "{context}"
            );
        }
    }

    #[test]
    fn the_keys_of_one_minion_stay_in_one_log_entry() {
        let pair =
            |id: &str, byte| (id.parse().expect("an id"), PublicKey([byte; 32]).fingerprint());
        let mut keys: Vec<_> =
            (1..KEYS_PER_ENTRY_MAX).map(|n| pair(&format!("db-{n}"), 1)).collect();
        keys.extend([pair("web-1", 2), pair("web-1", 3)]);

        let lengths: Vec<usize> = split_into_entries(&keys).iter().map(Vec::len).collect();

        assert_eq!(lengths, [KEYS_PER_ENTRY_MAX - 1, 2]);
        assert_eq!(split_into_entries(&[]), [Vec::new()]);
    }

    #[test]
    fn the_minions_that_no_step_has_changed_stay_selected() {
        let keys = sample_keys();
        let mut selected: Vec<_> =
            keys.iter().map(|key| (key.minion.clone(), key.fingerprint())).collect();

        drop_changed_minions(&mut selected, &[keys[0].clone(), keys[3].clone()]);

        let ids: Vec<&str> = selected.iter().map(|(minion, _)| minion.as_str()).collect();
        assert_eq!(ids, ["web-1", "web-3"]);
    }

    #[test]
    fn selection_by_name_resolves_to_a_fingerprint() {
        let request =
            KeyDecision { select: KeySelection::Glob("web-1".into()), include_decided: false };
        let selected = select_from_samples(Decision::Accept, &request).expect("one");
        assert_eq!(selected[0].1, PublicKey([3; 32]).fingerprint());
    }

    /// Checks the error for each way in which a selection can match no key that the decision
    /// applies to.
    #[test]
    fn empty_selection_fails_with_the_reason() {
        use KeySelection::{Fingerprint as Print, Glob};

        // Selects by the first `digits` of the fingerprint of the sample key made of `byte`. Key 5
        // is the rejected key of web-3, and key 9 does not exist.
        let by_prefix = |byte: u8, digits: usize| {
            Print(PublicKey([byte; 32]).fingerprint().to_string()[..digits].into())
        };

        let include_decided = false;

        // Each case has a decision, a selection, and the expected error code and message.
        for (decision, select, code, expected_message) in [
            (
                Decision::Accept,
                Glob("none*".into()),
                ApiErrorCode::NotFound,
                "matches no pending key",
            ),
            (
                Decision::Accept,
                Glob("web-3".into()),
                ApiErrorCode::Conflict,
                "web-3 is rejected; pass --include-decided",
            ),
            (Decision::Accept, Glob("[".into()), ApiErrorCode::NotFound, ""),
            (Decision::Reject, by_prefix(5, 16), ApiErrorCode::Conflict, "web-3 is rejected"),
            (
                Decision::Delete,
                by_prefix(9, 16),
                ApiErrorCode::NotFound,
                "no key has the fingerprint",
            ),
            (Decision::Delete, by_prefix(1, 7), ApiErrorCode::Invalid, "at least 8"),
            (
                Decision::Delete,
                Print("not hexadecimal".into()),
                ApiErrorCode::Invalid,
                "invalid key fingerprint",
            ),
        ] {
            let HttpError(failure) =
                selected_ids(decision, select, include_decided).expect_err(expected_message);
            assert!(failure.message.contains(expected_message), "{failure:?}");
            assert_eq!(failure.code, code, "{failure:?}");
        }

        assert_eq!(
            selected_ids(Decision::Accept, KeySelection::All, include_decided)
                .map(|keys| keys.len()),
            Ok(2)
        );
    }

    #[test]
    fn minions_that_share_a_key_are_selected_by_id_and_fingerprint() {
        // web-4 has the same key as web-1, so the fingerprint alone is ambiguous.
        let mut keys = sample_keys();
        keys.push(key("web-4", 3, KeyState::Pending));
        let shared_fingerprint = PublicKey([3; 32]).fingerprint().to_string();
        let request = |select| KeyDecision { select, include_decided: false };
        let by_fingerprint_only = request(KeySelection::Fingerprint(shared_fingerprint.clone()));
        let HttpError(failure) = select(&keys, Decision::Accept, &by_fingerprint_only)
            .expect_err("the fingerprint matches two minions");
        assert!(failure.message.contains("web-1 and web-4 have the same key"), "{failure:?}");

        // Adding the minion id selects exactly one of them.
        for (id, digits) in [("web-1", 64), ("web-4", 64), ("web-4", 8)] {
            let minion: MinionId = id.parse().expect("an id");
            let exact = request(KeySelection::Key {
                minion: minion.clone(),
                fingerprint: shared_fingerprint[..digits].into(),
            });
            let selected = select(&keys, Decision::Accept, &exact).expect("one of them");
            assert_eq!(selected, [(minion, PublicKey([3; 32]).fingerprint())]);
        }

        // The fingerprint of web-3 selects nothing: it is not web-2's, and web-3 is rejected.
        for (id, expected_message) in
            [("web-2", "no key has the fingerprint"), ("web-3", "the key")]
        {
            let rejected_fingerprint = keys
                .iter()
                .find(|key| key.minion.as_str() == "web-3")
                .expect("web-3 has a key")
                .fingerprint();
            let other = KeySelection::Key {
                minion: id.parse().expect("an id"),
                fingerprint: rejected_fingerprint.to_string(),
            };
            let HttpError(failure) = select(&keys, Decision::Accept, &request(other))
                .expect_err("no eligible key is selected");
            assert!(failure.message.contains(expected_message), "{failure:?}");
        }
    }

    /// Checks that a minion id with two keys (a contested minion) is never accepted by name or in
    /// bulk. The number passed to `key` is the byte that the public key is made of.
    #[test]
    fn minion_with_two_keys_is_only_accepted_by_fingerprint() {
        let mut keys = sample_keys();
        keys.push(key("web-3", 6, KeyState::Denied));

        // For web-1 an impostor came first, so its key is pending and the real minion's is denied.
        keys.push(key("web-1", 7, KeyState::Denied));

        // Accepting either minion by name fails.
        for (id, include_decided) in [("web-3", true), ("web-1", false), ("web-1", true)] {
            let request = KeyDecision { select: KeySelection::Glob(id.into()), include_decided };
            let HttpError(failure) =
                select(&keys, Decision::Accept, &request).expect_err("ambiguous");
            assert!(failure.message.contains(&format!("{id} has several keys")), "{failure:?}");
        }

        // Accepting all keys skips the contested minion and still accepts the others.
        let all = resolve_selection(
            &keys,
            Decision::Accept,
            &KeyDecision { select: KeySelection::All, include_decided: false },
        );
        let all = all.expect("web-2 has one key");
        let minion_id = |id: &str| id.parse::<MinionId>().expect("an id");
        assert_eq!(
            (all.keys.len(), &all.keys[0].0, all.contested),
            (1, &minion_id("web-2"), vec![minion_id("web-1")])
        );

        // A fingerprint selects one of the two keys.
        let fingerprint = PublicKey([6; 32]).fingerprint();
        let request = KeyDecision {
            select: KeySelection::Fingerprint(fingerprint.to_string()),
            include_decided: true,
        };
        assert_eq!(select(&keys, Decision::Accept, &request).expect("one")[0].1, fingerprint);
    }
}
