//! Keys: list, accept, reject, delete.
//!
//! A decision is made about exact (id, fingerprint) pairs, never about a pattern: what the
//! operator's selection means is settled here, against the newest state, and a key that changed
//! meanwhile is skipped by the truth.

use super::filter::GlobFilter;
use super::{Answered, Api, step_name};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_store::Tables;
use saltern_store::command::{Command, KeyCommand, Reply};
use saltern_wire::MinionId;
use saltern_wire::api::{ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::key::{KeyRecord, KeyState, remedy_for_clone};
use std::sync::Arc;

/// Keys in one log entry: an entry has to stay below its limit with the longest ids there are.
const KEYS_PER_ENTRY_MAX: usize = 1024;

/// Shortest prefix of a fingerprint that names a key: 32 bits of it.
const FINGERPRINT_DIGITS_MIN: usize = 8;

/// What is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Let them work.
    Accept,
    /// Remember and refuse them.
    Reject,
    /// Forget them.
    Delete,
}

impl Decision {
    /// Whether it applies to a key in this state. A denied key is a second one for an id: it is
    /// accepted by its fingerprint only.
    fn applies(self, state: KeyState, include_decided: bool, is_exact: bool) -> bool {
        match (self, state) {
            (Self::Delete, _) | (Self::Accept | Self::Reject, KeyState::Pending) => true,
            (Self::Accept, KeyState::Rejected) | (Self::Reject, KeyState::Accepted) => {
                include_decided
            }
            (Self::Accept, KeyState::Denied) => include_decided && is_exact,
            (Self::Accept, KeyState::Accepted)
            | (Self::Reject, KeyState::Rejected | KeyState::Denied) => false,
        }
    }

    fn command(self, keys: Vec<(MinionId, Fingerprint)>, by: String) -> Command {
        Command::Key(match self {
            Self::Accept => KeyCommand::Accept { keys, by },
            Self::Reject => KeyCommand::Reject { keys, by },
            Self::Delete => KeyCommand::Delete { keys, by },
        })
    }

    /// What the keys that it is about are called.
    fn subject(self, include_decided: bool) -> &'static str {
        match self {
            Self::Delete => "key",
            Self::Accept if include_decided => "pending, rejected or denied key",
            Self::Reject if include_decided => "pending or accepted key",
            Self::Accept | Self::Reject => "pending key",
        }
    }
}

/// `GET /v1/keys`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> Answered<Vec<KeyView>> {
    api.read(move |_, state| {
        let keys = all_keys(state)?;
        Ok(keys.iter().filter(|key| operator.sees(&key.minion)).map(view).collect())
    })
    .await
}

/// `POST /v1/keys/accept`
pub async fn accept(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> Answered<KeyChanges> {
    decide(&api, Decision::Accept, &decision, operator, name).await
}

/// `POST /v1/keys/reject`
pub async fn reject(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> Answered<KeyChanges> {
    decide(&api, Decision::Reject, &decision, operator, name).await
}

/// `POST /v1/keys/delete`
pub async fn delete(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(decision): JsonBody<KeyDecision>,
) -> Answered<KeyChanges> {
    decide(&api, Decision::Delete, &decision, operator, name).await
}

async fn decide(
    api: &Arc<Api>,
    decision: Decision,
    wanted: &KeyDecision,
    operator: Operator,
    name: RequestName,
) -> Answered<KeyChanges> {
    let action = match decision {
        Decision::Accept => "key.accept",
        Decision::Reject => "key.reject",
        Decision::Delete => "key.delete",
    };
    let name = name.bind(api, &operator, action, wanted)?;

    let mut changed = Vec::new();

    // A retry first finds what the steps of the first attempt did: the selection would mean
    // something else by now.
    let mut step = 0;
    while let Some((_, applied)) = api.consensus.tables().answer_to(step_name(name, step))? {
        let keys = changed_keys(applied?)?;
        let last = keys.len() < KEYS_PER_ENTRY_MAX;
        changed.extend(keys);
        step += 1;

        if last {
            if changed.is_empty() {
                // The first attempt found nothing to decide. If that is still so, it is said in the
                // same words.
                select(&all_keys(api.consensus.tables())?, decision, wanted)?;
            }

            return Ok(api.answer(KeyChanges {
                changed: changed.iter().map(view).collect(),
                contested: Vec::new(),
            }));
        }
    }

    let Selected { keys: selected, contested } =
        match choose(&all_keys(api.consensus.tables())?, decision, wanted) {
            Ok(selected) => selected,
            Err(refusal) if refusal.0.code == ApiErrorCode::Invalid => return Err(refusal),
            Err(refusal) => {
                // Nothing to decide, as this master sees it. An earlier attempt under this request
                // id, at a master that has died since, may still be on its way into the log: the
                // refusal goes there as well, and whichever comes first is the answer.
                let command = decision.command(Vec::new(), operator.name.clone());
                let committed = api.propose(&operator, command, step_name(name, step)).await?;
                changed.extend(changed_keys(committed.applied?)?);
                if changed.is_empty() {
                    return Err(refusal);
                }

                return Ok(api.answer(KeyChanges {
                    changed: changed.iter().map(view).collect(),
                    contested: Vec::new(),
                }));
            }
        };

    for keys in selected.chunks(KEYS_PER_ENTRY_MAX) {
        let command = decision.command(keys.to_vec(), operator.name.clone());
        let committed = api.propose(&operator, command, step_name(name, step)).await?;
        changed.extend(changed_keys(committed.applied?)?);
        step += 1;
    }

    Ok(api.answer(KeyChanges { changed: changed.iter().map(view).collect(), contested }))
}

fn changed_keys(reply: Reply) -> Result<Vec<KeyRecord>, HttpError> {
    match reply {
        Reply::Keys(records) => Ok(records),
        Reply::Done
        | Reply::Opened { .. }
        | Reply::Recorded(_)
        | Reply::Joined { .. }
        | Reply::Token { .. } => Err(HttpError::new(
            ApiErrorCode::Conflict,
            "this request id named another write before: draw a new one",
        )),
    }
}

/// Every key, denied ones included, by id.
fn all_keys(state: &Tables) -> Result<Vec<KeyRecord>, HttpError> {
    let mut keys = state.keys();
    keys.extend(state.denied()?);

    keys.sort_by(|one, other| {
        (&one.minion, one.state, one.public_key).cmp(&(
            &other.minion,
            other.state,
            other.public_key,
        ))
    });
    Ok(keys)
}

/// What a selection means.
struct Selected {
    /// The exact keys.
    keys: Vec<(MinionId, Fingerprint)>,
    /// Minions whose key is not accepted by name, because they have several.
    contested: Vec<MinionId>,
}

/// The exact keys that a selection means.
pub fn select(
    keys: &[KeyRecord],
    decision: Decision,
    wanted: &KeyDecision,
) -> Result<Vec<(MinionId, Fingerprint)>, HttpError> {
    choose(keys, decision, wanted).map(|selected| selected.keys)
}

fn choose(
    keys: &[KeyRecord],
    decision: Decision,
    wanted: &KeyDecision,
) -> Result<Selected, HttpError> {
    let is_exact = matches!(wanted.select, KeySelection::Fingerprint(_) | KeySelection::Key { .. });

    // A script that accepts whatever waits does not decide on a clone.
    let ends_clone =
        |key: &KeyRecord| decision == Decision::Accept && is_exact && key.cloned.is_some();
    let applies = |key: &&KeyRecord| {
        decision.applies(key.state, wanted.include_decided, is_exact) || ends_clone(key)
    };
    let selected: Vec<&KeyRecord> = match &wanted.select {
        KeySelection::All => keys.iter().filter(applies).collect(),
        KeySelection::Glob(glob) => {
            let matching = GlobFilter::new(glob)?.select(keys, |key| key.minion.as_str())?;
            let selected: Vec<&KeyRecord> =
                matching.iter().copied().filter(|key| applies(key)).collect();
            if selected.is_empty() {
                return Err(nothing(decision, wanted, &format!("{glob:?}"), &matching));
            }
            selected
        }
        KeySelection::Fingerprint(text) => {
            let key = by_fingerprint(keys.iter(), text)?;
            if !applies(&key) {
                return Err(nothing(decision, wanted, &format!("the fingerprint {text}"), &[key]));
            }
            vec![key]
        }
        KeySelection::Key { minion, fingerprint } => {
            let key = by_fingerprint(keys.iter().filter(|key| key.minion == *minion), fingerprint)?;
            if !applies(&key) {
                return Err(nothing(
                    decision,
                    wanted,
                    &format!("the key {fingerprint} of {minion}"),
                    &[key],
                ));
            }
            vec![key]
        }
    };

    // Who asks first for an id is not therefore who it belongs to.
    let is_contested = |key: &&KeyRecord| {
        decision == Decision::Accept
            && !is_exact
            && keys.iter().filter(|other| other.minion == key.minion).count() > 1
    };

    let (contested, clear): (Vec<&KeyRecord>, Vec<&KeyRecord>) =
        selected.into_iter().partition(is_contested);
    if let (Some(first), true) = (contested.first(), clear.is_empty()) {
        let id = &first.minion;
        let message = format!(
            "{id} has several keys, and one of them may be a stranger's: \
             compare `saltern key show {id}` with `saltern-minion fingerprint` there, \
             and accept by fingerprint"
        );
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    }

    let mut contested: Vec<MinionId> = contested.iter().map(|key| key.minion.clone()).collect();
    contested.dedup();
    Ok(Selected {
        keys: clear.iter().map(|key| (key.minion.clone(), key.fingerprint())).collect(),
        contested,
    })
}

/// The one of `keys` whose fingerprint begins with `text`; colons are ignored.
fn by_fingerprint<'a>(
    keys: impl Iterator<Item = &'a KeyRecord>,
    text: &str,
) -> Result<&'a KeyRecord, HttpError> {
    let prefix: String =
        text.chars().filter(|letter| *letter != ':').flat_map(char::to_lowercase).collect();
    if prefix.len() < FINGERPRINT_DIGITS_MIN || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        let message = format!(
            "{text:?} names no key: give at least {FINGERPRINT_DIGITS_MIN} hexadecimal digits of \
             it"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let mut found = keys.filter(|key| key.fingerprint().to_string().starts_with(&prefix));
    match (found.next(), found.next()) {
        (None, _) => Err(HttpError::new(
            ApiErrorCode::NotFound,
            format!("no key has the fingerprint {text}"),
        )),
        (Some(key), None) => Ok(key),
        (Some(one), Some(other)) if one.public_key == other.public_key => {
            let message = format!(
                "{} and {} have one and the same key, as copied machines do: \
                 name the id beside the fingerprint",
                one.minion, other.minion
            );
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
        (Some(_), Some(_)) => {
            let message = format!(
                "several keys have a fingerprint that begins with {text}: give more digits"
            );
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

/// Why a selection that named something is empty. `matching` is what bears the name in another
/// state.
fn nothing(
    decision: Decision,
    wanted: &KeyDecision,
    what: &str,
    matching: &[&KeyRecord],
) -> HttpError {
    let subject = decision.subject(wanted.include_decided);
    let Some(held) = matching.first() else {
        return HttpError::new(ApiErrorCode::NotFound, format!("{what} matches no {subject}"));
    };

    let state = match held.state {
        KeyState::Accepted => "accepted",
        KeyState::Denied => "denied",
        KeyState::Pending => "pending",
        KeyState::Rejected => "rejected",
    };

    let mut message = format!("{what} matches no {subject}: {} is {state}", held.minion);
    if decision == Decision::Accept && held.cloned.is_some() {
        message.push_str(&format!(" and cloned; {}", remedy_for_clone(&held.minion)));
    }
    if decision.applies(held.state, true, false) {
        message.push_str("; include decided keys to change that");
    }

    HttpError::new(ApiErrorCode::Conflict, message)
}

/// A key as operators see it.
pub(super) fn view(record: &KeyRecord) -> KeyView {
    KeyView {
        minion: record.minion.clone(),
        state: record.state,
        fingerprint: record.fingerprint(),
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
        }
    }

    fn keys() -> Vec<KeyRecord> {
        vec![
            key("db-1", 1, KeyState::Accepted),
            key("db-1", 2, KeyState::Denied),
            key("web-1", 3, KeyState::Pending),
            key("web-2", 4, KeyState::Pending),
            key("web-3", 5, KeyState::Rejected),
        ]
    }

    fn chosen(
        decision: Decision,
        select: KeySelection,
        include_decided: bool,
    ) -> Result<Vec<String>, HttpError> {
        let wanted = KeyDecision { select, include_decided };
        let selected = select_all(decision, &wanted)?;
        Ok(selected.into_iter().map(|(minion, _)| minion.to_string()).collect())
    }

    fn select_all(
        decision: Decision,
        wanted: &KeyDecision,
    ) -> Result<Vec<(MinionId, Fingerprint)>, HttpError> {
        select(&keys(), decision, wanted)
    }

    #[test]
    fn a_decision_takes_the_keys_to_which_it_applies() {
        use KeySelection::{All, Glob};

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
                chosen(decision, select, include_decided).expect(&context),
                expect,
                "{context}"
            );
        }
    }

    #[test]
    fn what_is_selected_is_the_key_not_the_name() {
        let wanted =
            KeyDecision { select: KeySelection::Glob("web-1".into()), include_decided: false };
        let selected = select_all(Decision::Accept, &wanted).expect("one");
        assert_eq!(selected[0].1, PublicKey([3; 32]).fingerprint());
    }

    #[test]
    fn an_empty_selection_says_why() {
        use KeySelection::{Fingerprint as Print, Glob};

        let print = |byte: u8, digits: usize| {
            Print(PublicKey([byte; 32]).fingerprint().to_string()[..digits].into())
        };
        for (decision, select, code, words) in [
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
                "web-3 is rejected; include decided",
            ),
            (Decision::Accept, Glob("[".into()), ApiErrorCode::NotFound, ""),
            (Decision::Reject, print(5, 16), ApiErrorCode::Conflict, "web-3 is rejected"),
            (Decision::Delete, print(9, 16), ApiErrorCode::NotFound, "no key has the fingerprint"),
            (Decision::Delete, print(1, 7), ApiErrorCode::Invalid, "at least 8"),
            (
                Decision::Delete,
                Print("not hexadecimal".into()),
                ApiErrorCode::Invalid,
                "names no key",
            ),
        ] {
            let HttpError(failure) = chosen(decision, select, false).expect_err(words);
            assert!(failure.message.contains(words), "{failure:?}");
            assert_eq!(failure.code, code, "{failure:?}");
        }

        assert_eq!(
            chosen(Decision::Accept, KeySelection::All, false).map(|keys| keys.len()),
            Ok(2)
        );
    }

    #[test]
    fn machines_that_share_a_key_are_told_apart_by_their_ids() {
        let mut keys = keys();
        keys.push(key("web-4", 3, KeyState::Pending));
        let print = PublicKey([3; 32]).fingerprint().to_string();
        let wanted = |select| KeyDecision { select, include_decided: false };
        let by_print = wanted(KeySelection::Fingerprint(print.clone()));
        let HttpError(failure) =
            select(&keys, Decision::Accept, &by_print).expect_err("it names two");
        assert!(
            failure.message.contains("web-1 and web-4 have one and the same key"),
            "{failure:?}"
        );

        for (id, digits) in [("web-1", 64), ("web-4", 64), ("web-4", 8)] {
            let minion: MinionId = id.parse().expect("an id");
            let exact = wanted(KeySelection::Key {
                minion: minion.clone(),
                fingerprint: print[..digits].into(),
            });
            let selected = select(&keys, Decision::Accept, &exact).expect("one of them");
            assert_eq!(selected, [(minion, PublicKey([3; 32]).fingerprint())]);
        }

        for (id, words) in [("web-2", "no key has the fingerprint"), ("web-3", "the key")] {
            let held = keys
                .iter()
                .find(|key| key.minion.as_str() == "web-3")
                .expect("there")
                .fingerprint();
            let other = KeySelection::Key {
                minion: id.parse().expect("an id"),
                fingerprint: held.to_string(),
            };
            let HttpError(failure) =
                select(&keys, Decision::Accept, &wanted(other)).expect_err("not that one");
            assert!(failure.message.contains(words), "{failure:?}");
        }
    }

    #[test]
    fn two_keys_of_one_name_are_never_accepted_together() {
        let mut keys = keys();
        keys.push(key("web-3", 6, KeyState::Denied));

        // Here the stranger came first: its key waits, and the machine's own is the denied one.
        keys.push(key("web-1", 7, KeyState::Denied));

        for (id, include_decided) in [("web-3", true), ("web-1", false), ("web-1", true)] {
            let wanted = KeyDecision { select: KeySelection::Glob(id.into()), include_decided };
            let HttpError(failure) =
                select(&keys, Decision::Accept, &wanted).expect_err("ambiguous");
            assert!(failure.message.contains(&format!("{id} has several keys")), "{failure:?}");
        }

        // The others are not kept waiting for it.
        let all = choose(
            &keys,
            Decision::Accept,
            &KeyDecision { select: KeySelection::All, include_decided: false },
        );
        let all = all.expect("web-2 has one key");
        let ids = |id: &str| id.parse::<MinionId>().expect("an id");
        assert_eq!(
            (all.keys.len(), &all.keys[0].0, all.contested),
            (1, &ids("web-2"), vec![ids("web-1")])
        );

        let print = PublicKey([6; 32]).fingerprint();
        let wanted = KeyDecision {
            select: KeySelection::Fingerprint(print.to_string()),
            include_decided: true,
        };
        assert_eq!(select(&keys, Decision::Accept, &wanted).expect("one")[0].1, print);
    }
}
