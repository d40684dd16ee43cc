//! The `key` functions, which list minion keys and select those to accept, reject or delete.
//!
//! As in Salt, a glob that matches no key changes nothing and is no error. A rule then does not
//! fail because an operator was quicker.

use super::arguments::{Arguments, Globs};
use super::{Caller, Reading, invalid};
use saltern_api_types::{ApiError, ApiErrorCode, Presence};
use saltern_model::access::Role;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::stock::StockKey;
use saltern_salt_protocol::{MasterKey, MinionKey};
use saltern_store::Tables;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::runner::KeyChange;
use saltern_wire::runner::catalog::Read;
use saltern_wire::target::Budget;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of keys that one call changes. They must fit into one log entry.
const KEYS_MAX: usize = 1024;

/// The time that minions get to connect after the masters have started or regained contact. During
/// this time, `manage.down` deletes no key of a minion that no master has seen.
const CONNECT_TIME: Duration = Duration::from_secs(120);

/// The size of a generated key in bits, unless the call asks for more. The gateway refuses less.
const KEY_BITS_MIN: u32 = 2048;

/// The maximum size of a generated key in bits. A larger one would occupy a thread for minutes.
const KEY_BITS_MAX: u32 = 4096;

/// Each state of a key, with Salt's name for its list and the prefixes that select it in
/// `key.list`.
const STATES: [(KeyState, &str, &[&str]); 4] = [
    (KeyState::Accepted, "minions", &["acc"]),
    (KeyState::Pending, "minions_pre", &["un", "pre"]),
    (KeyState::Rejected, "minions_rejected", &["rej"]),
    (KeyState::Denied, "minions_denied", &["den"]),
];

/// Salt's name for the list of the master's own key files.
const LOCAL: &str = "local";

/// A key pair for a stock minion.
pub struct GeneratedKey {
    /// The public half, in the form in which the gateway stores it.
    pub public: StockKey,
    /// The response for the caller, with both halves. It must not be stored.
    pub response: RunnerResponse,
}

/// The keys that the argument `match` names.
enum Selection {
    /// The keys of the matching ids, in any state.
    Globs(Globs),
    /// The ids in each state, as the `_dict` functions take them.
    ByState(Vec<(KeyState, BTreeSet<String>)>),
}

impl Selection {
    fn of(arguments: &Arguments) -> Result<Self, ApiError> {
        if !arguments.function().ends_with("_dict") {
            return arguments.globs("match", Budget::small()).map(Self::Globs);
        }

        // The result of `key.list_all` is a valid argument, so `local` is no mistake.
        let lists = arguments.nested("match")?;
        let known: Vec<&str> = STATES.iter().map(|(_, name, _)| *name).chain([LOCAL]).collect();
        if !lists.others(&known).is_empty() {
            let advice = "list the ids under minions, minions_pre, minions_rejected or \
                          minions_denied";
            return Err(arguments.wrong("match", advice));
        }

        let mut by_state = Vec::new();
        for (state, name, _) in STATES {
            by_state.push((state, lists.list(name)?.into_iter().collect()));
        }
        Ok(Self::ByState(by_state))
    }

    /// Returns whether the selection includes `minion`, in any key state.
    fn names(&mut self, minion: &MinionId) -> Result<bool, ApiError> {
        match self {
            Self::Globs(globs) => globs.matches(minion.as_str()),
            Self::ByState(lists) => Ok(lists.iter().any(|(_, ids)| ids.contains(minion.as_str()))),
        }
    }

    /// Returns whether the selection includes `key` in its current state. The caller has already
    /// checked that it includes the key's minion.
    fn names_state_of(&self, key: &KeyRecord) -> bool {
        match self {
            Self::Globs(_) => true,
            Self::ByState(lists) => lists
                .iter()
                .any(|(state, ids)| *state == key.state && ids.contains(key.minion.as_str())),
        }
    }
}

/// Returns all minion keys, including denied ones, sorted by minion id.
pub(super) fn all(tables: &Tables) -> Result<Vec<KeyRecord>, ApiError> {
    let mut keys = tables.keys();
    keys.extend(tables.denied()?);
    keys.sort_by(|one, other| one.minion.cmp(&other.minion));
    Ok(keys)
}

/// Returns those of `keys`, which are sorted by minion id, that the call asks to change.
///
/// With `pinned`, only that key can be accepted. Fails if a key would be accepted for an id that
/// several machines claim. The state machine checks the caller's permissions.
pub(super) fn select(
    keys: &[KeyRecord],
    change: KeyChange,
    arguments: &Arguments,
    pinned: Option<&(MinionId, Fingerprint)>,
) -> Result<Vec<(MinionId, Fingerprint)>, ApiError> {
    let is_accept = change == KeyChange::Accept;
    let pinned = pinned.filter(|_| is_accept);
    let include_denied = arguments.flag("include_denied", false)?;
    let include_decided =
        arguments.flag("include_rejected", false)? || arguments.flag("include_accepted", false)?;
    if include_denied && !is_accept {
        let advice = "a denied key already has no access, so leave it or delete it";
        return Err(arguments.wrong("include_denied", advice));
    }
    if include_denied && pinned.is_none() {
        let advice = "only a reaction to the key's own event can accept a denied key, so use \
                      `saltern key accept --fingerprint`";
        return Err(arguments.wrong("include_denied", advice));
    }

    let mut selection = Selection::of(arguments)?;
    if let Some((minion, _)) = pinned
        && !selection.names(minion)?
    {
        let advice = format!("a reaction to the key of {minion} can accept only that key");
        return Err(arguments.wrong("match", &advice));
    }

    let mut selected = Vec::new();
    for of_minion in keys.chunk_by(|one, other| one.minion == other.minion) {
        let minion = &of_minion[0].minion;
        if !selection.names(minion)? {
            continue;
        }

        for key in of_minion.iter().filter(|key| selection.names_state_of(key)) {
            let is_included =
                if key.state == KeyState::Denied { include_denied } else { include_decided };
            if !key.state.allows(change, is_included, pinned.is_some())
                || pinned.is_some_and(|(id, print)| id != minion || *print != key.fingerprint())
            {
                continue;
            }

            // The first key that was submitted for an id may be an impostor's.
            if is_accept && of_minion.len() > 1 && key.state != KeyState::Denied {
                let message = format!(
                    "minion {minion} has several keys, and one may belong to an impostor; accept \
                     the right one with `saltern key accept --fingerprint`"
                );
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }
            selected.push((minion.clone(), key.fingerprint()));
        }
    }

    check_count(selected.len())?;
    Ok(selected)
}

/// Fails if `count` exceeds the number of keys that one call may change.
fn check_count(count: usize) -> Result<(), ApiError> {
    if count > KEYS_MAX {
        return Err(invalid(format!(
            "the call matches {count} keys, but can change at most {KEYS_MAX}; use `saltern key`"
        )));
    }
    Ok(())
}

/// Returns `presence`, or `Unknown` if a minion that seems disconnected may be healthy. `has_left`
/// says whether a master has seen the minion disconnect. `complete_for` is the time for which all
/// masters have been responsive, or `None` if one is silent.
///
/// A silent master can have minions that it has never reported, however long it has been silent.
fn confirmed(presence: Presence, has_left: bool, complete_for: Option<Duration>) -> Presence {
    let is_certain = complete_for.is_some_and(|time| has_left || time >= CONNECT_TIME);
    if is_certain || presence == Presence::Connected { presence } else { Presence::Unknown }
}

/// Returns the keys, in any state, of those of `minions` that are disconnected.
///
/// Fails with `Conflict` if the presence of one is unknown. A partition between the masters would
/// otherwise delete the keys of healthy hosts.
fn select_down(
    keys: &[KeyRecord],
    minions: &[MinionId],
    presence_of: impl Fn(&MinionId) -> Presence,
) -> Result<Vec<(MinionId, Fingerprint)>, ApiError> {
    let mut down = BTreeSet::new();
    for minion in minions {
        match presence_of(minion) {
            Presence::Connected => {}
            Presence::Disconnected => {
                down.insert(minion);
            }
            Presence::Unknown => {
                let message = format!(
                    "no key was deleted, because {minion} may be connected to a master that does \
                     not respond, or may not have reconnected yet; check `saltern cluster \
                     status`, and try again once all masters have run for {} seconds",
                    CONNECT_TIME.as_secs()
                );
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }
        }
    }

    let of_down = keys.iter().filter(|key| down.contains(&key.minion));
    let selected: Vec<_> = of_down.map(|key| (key.minion.clone(), key.fingerprint())).collect();
    check_count(selected.len())?;
    Ok(selected)
}

/// Fails with `Forbidden` unless `caller` may change the key of some minion. Generating a key
/// occupies a core, and other callers could not accept the key.
pub(super) fn may_generate(caller: &Caller) -> Result<(), ApiError> {
    let grant = &caller.grant;
    if grant.role == Role::Admin || (grant.role == Role::Operator && !grant.keys.is_empty()) {
        return Ok(());
    }

    let message = format!(
        "{} is not allowed to generate keys; ask an admin for the permission `keys`",
        caller.actor.name
    );
    Err(ApiError::new(ApiErrorCode::Forbidden, message))
}

/// Generates the key pair of `key.gen` or `key.gen_accept`, which can block for seconds.
pub(super) fn generate(arguments: &Arguments) -> Result<GeneratedKey, ApiError> {
    let wanted = arguments.number("keysize")?.unwrap_or(KEY_BITS_MIN.into());
    let Some(wanted) = u32::try_from(wanted).ok().filter(|bits| *bits <= KEY_BITS_MAX) else {
        return Err(arguments.wrong("keysize", &format!("specify at most {KEY_BITS_MAX} bits")));
    };

    let key = MasterKey::generate_sized(wanted.max(KEY_BITS_MIN)).map_err(invalid)?;
    let private = key.to_pem().map_err(invalid)?;
    let public = StockKey(MinionKey::from_pem(&key.public_pem()).map_err(invalid)?.to_pem());
    let value = json!({"priv": private.as_str(), "pub": key.public_pem()});

    let usage = "only a stock minion can use this key; for others, use `saltern key enrolment`";
    let mut warnings = vec![usage.to_owned()];
    if wanted < KEY_BITS_MIN {
        warnings.push(format!("the key has {KEY_BITS_MIN} bits, because a smaller one is unsafe"));
    }
    let response = RunnerResponse { value, warnings, ..RunnerResponse::default() };
    Ok(GeneratedKey { public, response })
}

impl Reading<'_> {
    /// Returns the keys that `manage.down` deletes with `removekeys`.
    pub(super) fn keys_of_down(&self) -> Result<Vec<(MinionId, Fingerprint)>, ApiError> {
        // The keys are read first, so that a key that is accepted meanwhile is not among them.
        let keys = all(self.tables)?;
        let complete_for = self.runners.presence.complete_for();
        let presence_of = |minion: &MinionId| {
            let found = self.runners.presence.where_is(minion);
            confirmed(found.presence, found.since.is_some(), complete_for)
        };
        select_down(&keys, &self.targeted_ids()?, presence_of)
    }

    /// Runs `key.list` or `key.list_all`.
    pub(super) fn keys_by_state(&self) -> Result<RunnerResponse, ApiError> {
        let wanted = self.arguments.text_or("match", "all")?;
        let is_all = wanted.starts_with("all");
        let keys = self.readable_keys()?;

        let mut lists = Map::new();
        if is_all {
            lists.insert(LOCAL.into(), json!(self.local_names()));
        }
        for (state, name, prefixes) in STATES {
            if is_all || prefixes.iter().any(|prefix| wanted.starts_with(prefix)) {
                let in_state = keys.iter().filter(|key| key.state == state);
                lists.insert(name.into(), in_state.map(|key| key.minion.as_str()).collect());
            }
        }

        let mut warnings = Vec::new();
        if lists.is_empty() {
            let advice = "specify accepted, unaccepted, rejected, denied or all";
            warnings.push(self.arguments.wrong("match", advice).message);
        }
        Ok(RunnerResponse { value: lists.into(), warnings, ..RunnerResponse::default() })
    }

    /// Runs `key.glob_match` or `key.finger`. States without a matching key are left out.
    pub(super) fn matching_keys(&self, read: Read) -> Result<Value, ApiError> {
        self.check_hash_type()?;
        let mut globs = self.arguments.globs("match", Budget::small())?;
        let keys = self.readable_keys()?;

        let mut lists = Map::new();
        if read == Read::Fingerprints {
            // The private key is never hashed, so both files have the same fingerprint.
            let mut local = Map::new();
            for name in self.local_names() {
                if globs.matches(&name)? {
                    local.insert(name, self.local_fingerprint()?);
                }
            }
            if !local.is_empty() {
                lists.insert(LOCAL.into(), local.into());
            }
        }

        for (state, name, _) in STATES {
            let mut matching = Map::new();
            for key in keys.iter().filter(|key| key.state == state) {
                if globs.matches(key.minion.as_str())? {
                    matching.insert(key.minion.to_string(), key.fingerprint().with_colons().into());
                }
            }

            if !matching.is_empty() {
                let ids: Value = matching.keys().cloned().collect();
                let list = if read == Read::Fingerprints { matching.into() } else { ids };
                lists.insert(name.into(), list);
            }
        }
        Ok(lists.into())
    }

    /// Runs `key.print`. As in Salt, an id with several denied keys has a list of them.
    pub(super) fn public_keys(&self) -> Result<Value, ApiError> {
        let mut globs = self.arguments.globs("match", Budget::small())?;
        let keys = self.readable_keys()?;

        let mut lists = json!({});
        for of_minion in keys.chunk_by(|one, other| one.minion == other.minion) {
            let id = of_minion[0].minion.as_str();
            if !globs.matches(id)? {
                continue;
            }

            for (state, name, _) in STATES {
                let in_state = of_minion.iter().filter(|key| key.state == state);
                let texts: Vec<String> = in_state.map(KeyRecord::public_pem).collect();
                match texts.as_slice() {
                    [] => {}
                    [only] => lists[name][id] = json!(only),
                    several => lists[name][id] = json!(several),
                }
            }
        }
        Ok(lists)
    }

    /// Runs `key.finger_master`.
    pub(super) fn master_fingerprint(&self) -> Result<Value, ApiError> {
        self.check_hash_type()?;
        let fingerprint = self.local_fingerprint()?;
        Ok(json!({ LOCAL: {"master.pub": fingerprint} }))
    }

    /// Runs `key.master_key_str`. Fails if the cluster has no key for stock minions.
    pub(super) fn master_key(&self) -> Result<Value, ApiError> {
        let Some(key) = self.tables.gateway_key()? else {
            return Err(invalid(
                "the cluster has no RSA key, which only stock minions need; create one with \
                 `saltern cluster gateway init`",
            ));
        };
        let [_, name] = self.local_names();
        Ok(json!({ LOCAL: { name: key.public.0 } }))
    }

    /// Returns the names that Salt would give the files of the master's private and public key.
    fn local_names(&self) -> [String; 2] {
        let id = self.tables.salt_master_id();
        let stem = if self.tables.settings().salt_compatibility == 3006 {
            "master"
        } else {
            id.strip_suffix("_master").unwrap_or(&id)
        };
        [format!("{stem}.pem"), format!("{stem}.pub")]
    }

    /// Returns the fingerprint of the gateway's key, which stock minions pin. Without that key,
    /// returns the fingerprint of the CA, which native minions pin, or null if there is no CA.
    fn local_fingerprint(&self) -> Result<Value, ApiError> {
        let of_gateway = self.tables.gateway_key()?.map(|key| key.public.fingerprint());
        let pinned = of_gateway.or_else(|| self.tables.ca().map(|ca| ca.public_key.fingerprint()));
        Ok(pinned.map_or(Value::Null, |pinned| pinned.with_colons().into()))
    }

    fn check_hash_type(&self) -> Result<(), ApiError> {
        if self.arguments.text_or("hash_type", "sha256")? != "sha256" {
            return Err(self.arguments.wrong("hash_type", "specify sha256"));
        }
        Ok(())
    }

    fn readable_keys(&self) -> Result<Vec<KeyRecord>, ApiError> {
        let mut keys = all(self.tables)?;
        keys.retain(|key| self.scope.contains(&key.minion));
        Ok(keys)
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

    /// Returns the ids that `key.accept` selects, or its error message. `pinned` is an id with the
    /// byte that its key is made of.
    fn accept(keywords: Value, pinned: Option<(&str, u8)>) -> Result<Vec<String>, String> {
        let keys = [
            key("db-1", 1, KeyState::Pending),
            key("db-1", 2, KeyState::Denied),
            key("web-1", 4, KeyState::Pending),
            key("web-2", 5, KeyState::Pending),
            key("web-3", 6, KeyState::Rejected),
        ];
        let pinned: Option<(MinionId, Fingerprint)> = pinned
            .map(|(id, byte)| (id.parse().expect("an id"), PublicKey([byte; 32]).fingerprint()));

        let arguments = Arguments::of("key.accept", keywords);
        let selected = select(&keys, KeyChange::Accept, &arguments, pinned.as_ref());
        let selected = selected.map_err(|error| error.message)?;
        Ok(selected.iter().map(|(minion, _)| minion.to_string()).collect())
    }

    #[test]
    fn a_glob_selects_the_pending_keys() {
        assert_eq!(accept(json!({"match": "web-*"}), None).unwrap(), ["web-1", "web-2"]);
        let rejected = json!({"match": ["web-3"], "include_rejected": true});
        assert_eq!(accept(rejected, None).unwrap(), ["web-3"]);
        assert_eq!(accept(json!({"match": "absent"}), None), Ok(Vec::new()));
    }

    #[test]
    fn a_reaction_to_a_key_accepts_only_that_key() {
        assert_eq!(accept(json!({"match": "*"}), Some(("web-1", 4))).unwrap(), ["web-1"]);

        // The key has been replaced since the event.
        assert_eq!(accept(json!({"match": "web-1"}), Some(("web-1", 9))), Ok(Vec::new()));
    }

    #[test]
    fn a_doubtful_key_is_refused() {
        for (keywords, pinned, message) in [
            (json!({"match": "db-1"}), None, "db-1 has several keys, and one may belong to an"),
            (json!({"match": "db-1"}), Some(("db-1", 1)), "db-1 has several keys"),
            (json!({"match": "web-2"}), Some(("web-1", 4)), "can accept only that key"),
            (json!({"match": "db-1", "include_denied": true}), None, "can accept a denied key"),
        ] {
            let error = accept(keywords, pinned).expect_err(message);
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn a_dictionary_selects_exact_ids_in_their_state() {
        let keys = [
            key("web-1", 1, KeyState::Pending),
            key("web-2", 2, KeyState::Pending),
            key("web-3", 3, KeyState::Accepted),
        ];
        let delete = |lists: Value| {
            let arguments = Arguments::of("key.delete_dict", json!({"match": lists}));
            select(&keys, KeyChange::Delete, &arguments, None)
        };

        let selected = delete(json!({"minions_pre": ["web-1", "web-3", "*"], "local": ["a.pem"]}));

        assert_eq!(selected.unwrap(), [(keys[0].minion.clone(), keys[0].fingerprint())]);
        assert!(delete(json!({"pending": ["web-1"]})).is_err());
        assert!(delete(json!("*")).is_err());
    }

    #[test]
    fn a_generated_key_has_a_safe_and_bounded_size() {
        let with_bits = |bits: u32| generate(&Arguments::of("key.gen", json!({"keysize": bits})));

        let small = with_bits(1024).unwrap().response;

        assert!(small.value["priv"].as_str().unwrap().contains("PRIVATE KEY"));
        assert!(small.warnings.concat().contains("the key has 2048 bits"));
        assert!(with_bits(8192).is_err());
    }

    #[test]
    fn only_a_caller_who_may_change_keys_generates_one() {
        use saltern_model::access::Grant;

        let is_allowed = |role: Role, keys: &[&str]| {
            let keys = keys.iter().map(ToString::to_string).collect();
            let grant = Grant { keys, ..Grant::from_role(role) };
            may_generate(&Caller::internal("ci", grant)).is_ok()
        };

        assert!(is_allowed(Role::Admin, &[]) && is_allowed(Role::Operator, &["web-*"]));
        assert!(!is_allowed(Role::Operator, &[]) && !is_allowed(Role::Viewer, &["*"]));
    }

    #[test]
    fn no_key_of_a_down_minion_is_selected_while_a_presence_is_unknown() {
        let keys = [key("db-1", 1, KeyState::Accepted), key("web-1", 2, KeyState::Accepted)];
        let minions = keys.each_ref().map(|key| key.minion.clone());
        let with_web = |web: Presence| {
            let presence_of = |minion: &MinionId| {
                if minion.as_str() == "web-1" { web } else { Presence::Disconnected }
            };
            select_down(&keys, &minions, presence_of)
        };

        let down = [(minions[0].clone(), keys[0].fingerprint())];
        assert_eq!(with_web(Presence::Connected).unwrap(), down);
        assert_eq!(with_web(Presence::Unknown).unwrap_err().code, ApiErrorCode::Conflict);
    }

    #[test]
    fn a_minion_is_not_down_beside_a_silent_master_or_before_it_could_reconnect() {
        for (has_left, complete_for, expected) in [
            (true, None, Presence::Unknown),
            (false, Some(Duration::ZERO), Presence::Unknown),
            (true, Some(Duration::ZERO), Presence::Disconnected),
            (false, Some(CONNECT_TIME), Presence::Disconnected),
        ] {
            assert_eq!(confirmed(Presence::Disconnected, has_left, complete_for), expected);
        }
        assert_eq!(confirmed(Presence::Connected, false, None), Presence::Connected);
    }

    #[test]
    fn one_call_changes_a_limited_number_of_keys() {
        let pending = |number| key(&format!("web-{number:05}"), 1, KeyState::Pending);
        let keys: Vec<KeyRecord> = (0..=KEYS_MAX).map(pending).collect();
        let arguments = Arguments::of("key.delete", json!({"match": "*"}));

        let error = select(&keys, KeyChange::Delete, &arguments, None).unwrap_err();

        assert!(error.message.contains("1025 keys, but can change at most 1024"), "{error}");
    }
}
