//! Sensitive values, which can only be stored sealed and only be printed masked (ADR 121).
//!
//! A [`Sensitive`] holds a ciphertext and the mask that is shown in its place. It never holds the
//! value, so neither a log entry, a broadcast, a response nor a log message can reveal one.
//!
//! Among the arguments of a call, a sensitive value is a mapping with the only key `__sealed__`.
//! It therefore travels through jobs, plans, rollouts and schedules like any other argument.
//! `store/model/src/sealed_call.rs` decides which arguments are sealed. Permissions are checked
//! against what it records about a value, so no other code may record that.
//!
//! **Invariants.** Only a master seals. It refuses a caller's arguments if they contain a sealed
//! value, because the caller could have any ciphertext opened. Equal values have equal ciphertexts
//! until the cluster encryption key changes, so that equal calls stay comparable.

use crate::catalog::Accepts;
use crate::crypto::PublicKey;
use crate::crypto::seal::Sealer;
use crate::value::MASK;
use crate::{Decoder, Map, Value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt;
use zeroize::Zeroizing;

/// The only key of the mapping that stands for a sealed argument.
const SEALED_KEY: &str = "__sealed__";

/// The context string under which sensitive values are encrypted.
const CONTEXT: &str = "sensitive value";

/// A sealed value. `Debug` and `Display` print its mask, and `Serialize` writes its ciphertext.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sensitive {
    /// What is shown in place of the value: [`MASK`], or the value with its credentials masked.
    shown: Value,
    /// The id of the data key, followed by the encrypted JSON of the value, in Base64.
    sealed: String,
    /// The digests of those patterns of the caller's permissions that the value matches. The state
    /// machine has no key, so it takes the word of the master that sealed the value.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    matches: BTreeSet<String>,
    /// The digests of those patterns that spell the value out, so that an admin has chosen it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    spelled_out: BTreeSet<String>,
    /// The declarations of the catalog that accept the value, for the authoriser.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    declared_as: Vec<Accepts>,
}

/// The source of the keys that seal and open sensitive values. A master has the data keys of the
/// cluster's secrets.
pub trait SealingKeys: Send + Sync {
    /// Returns the id and the bytes of the key for new values.
    ///
    /// Fails with `NoKey` if this master lacks the key at the moment.
    fn current(&self) -> Result<(PublicKey, Zeroizing<[u8; 32]>), SensitiveError>;

    /// Returns the key with this `id`.
    ///
    /// Fails with `NoKey` if this master lacks the key at the moment, and with `Unreadable` if no
    /// master has it.
    fn find(&self, id: PublicKey) -> Result<Zeroizing<[u8; 32]>, SensitiveError>;
}

/// One key that never changes, for a master that has no cluster encryption key.
pub struct FixedKey(pub Zeroizing<[u8; 32]>);

/// The reason why a sensitive value cannot be sealed or opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SensitiveError {
    /// This master lacks the key at the moment. The field is the reason.
    #[error("{0}")]
    NoKey(String),
    /// No key of the cluster decrypts the value.
    #[error(
        "cannot decrypt a stored pillar argument, password or URL, which can happen after a \
         restore without the root key; \
         make the plan, push the schedule or save the command again"
    )]
    Unreadable,
    /// A caller has passed a sealed value.
    #[error("an argument has the key {SEALED_KEY}, which is reserved; pass the value itself")]
    AlreadySealed,
    /// A caller has passed a mask in the argument with this name or position.
    #[error("the argument {0} is masked; replace the mask with the value")]
    Masked(String),
    /// A call has more sensitive arguments than this limit.
    #[error("more than {0} arguments have credentials; pass them together, in a list or a mapping")]
    TooMany(usize),
}

impl Sensitive {
    /// Seals `value`, which is then shown as [`MASK`].
    ///
    /// Fails if `keys` has no key at the moment.
    pub fn seal(value: &Value, keys: &dyn SealingKeys) -> Result<Self, SensitiveError> {
        let (id, key) = keys.current()?;
        let json = Zeroizing::new(value.to_string());

        // A nonce that is a keyed hash of the text repeats only together with the text.
        let nonce_key = Zeroizing::new(blake3::derive_key("saltern 2026 sensitive nonce", &*key));
        let digest = *blake3::keyed_hash(&nonce_key, json.as_bytes()).as_bytes();
        let nonce = std::array::from_fn(|at| digest[at]);

        let ciphertext = Sealer::new(*key).seal(CONTEXT, json.as_bytes(), nonce);
        let sealed = STANDARD.encode([id.0.as_slice(), ciphertext.as_slice()].concat());
        Ok(Self {
            shown: MASK.into(),
            sealed,
            matches: BTreeSet::new(),
            spelled_out: BTreeSet::new(),
            declared_as: Vec::new(),
        })
    }

    /// Returns the value.
    ///
    /// Fails if `keys` lacks the value's key, or if the key does not decrypt it.
    pub fn open(&self, keys: &dyn SealingKeys) -> Result<Value, SensitiveError> {
        let bytes = STANDARD.decode(&self.sealed).map_err(|_| SensitiveError::Unreadable)?;
        let (id, ciphertext) = bytes.split_first_chunk::<32>().ok_or(SensitiveError::Unreadable)?;

        let key = keys.find(PublicKey(*id))?;
        let json = Sealer::new(*key).open(CONTEXT, ciphertext);
        let json = json.map_err(|_| SensitiveError::Unreadable)?;
        Decoder::RECORD.json(json.as_slice()).map_err(|_| SensitiveError::Unreadable)
    }

    /// Returns the sensitive value that `argument` stands for, or `None` if it is an ordinary one.
    pub fn of(argument: &Value) -> Option<Self> {
        let mapping = argument.as_object().filter(|mapping| mapping.len() == 1)?;
        Self::deserialize(mapping.get(SEALED_KEY)?).ok()
    }

    /// Returns the argument that stands for this value.
    pub fn to_argument(&self) -> Value {
        json!({ SEALED_KEY: self })
    }

    /// Returns what is shown in place of the value.
    pub fn shown(&self) -> &Value {
        &self.shown
    }

    /// Replaces what is shown in place of the value.
    #[must_use]
    pub fn shown_as(self, shown: Value) -> Self {
        Self { shown, ..self }
    }

    /// Records which declarations accept `value`, the sealed value, in a call whose first argument
    /// is `name`.
    #[must_use]
    pub fn declared_for(self, name: Option<&Value>, value: &Value) -> Self {
        Self { declared_as: Accepts::all_for(name, value), ..self }
    }

    /// Returns whether the master that sealed the value has found that `declaration` accepts it.
    pub(crate) fn is_accepted_by(&self, declaration: Accepts) -> bool {
        self.declared_as.contains(&declaration)
    }

    /// Records that the value matches each of `patterns`.
    #[must_use]
    pub fn matching<'a>(self, patterns: impl IntoIterator<Item = &'a String>) -> Self {
        Self { matches: patterns.into_iter().map(|pattern| digest_of(pattern)).collect(), ..self }
    }

    /// Records that each of `patterns` spells the value out.
    #[must_use]
    pub fn spelled_out_by<'a>(self, patterns: impl IntoIterator<Item = &'a String>) -> Self {
        let spelled_out = patterns.into_iter().map(|pattern| digest_of(pattern)).collect();
        Self { spelled_out, ..self }
    }

    /// Returns whether the master that sealed the value has found it spelled out by `pattern`.
    pub fn is_spelled_out_by(&self, pattern: &str) -> bool {
        self.spelled_out.contains(&digest_of(pattern))
    }

    /// Returns whether the master that sealed the value has found that it matches `pattern`.
    pub fn matches(&self, pattern: &str) -> bool {
        self.matches.contains(&digest_of(pattern))
    }

    /// Returns a text that is equal for equal values under one key, whichever caller passed them.
    pub(crate) fn identity(&self) -> &str {
        &self.sealed
    }
}

impl fmt::Display for Sensitive {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shown.as_str() {
            Some(text) => out.write_str(text),
            None => write!(out, "{}", self.shown),
        }
    }
}

impl fmt::Debug for Sensitive {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl SealingKeys for FixedKey {
    fn current(&self) -> Result<(PublicKey, Zeroizing<[u8; 32]>), SensitiveError> {
        Ok((PublicKey([0; 32]), self.0.clone()))
    }

    fn find(&self, _: PublicKey) -> Result<Zeroizing<[u8; 32]>, SensitiveError> {
        Ok(self.0.clone())
    }
}

/// Returns whether `value` is a sealed value, or has one within it.
pub fn is_within(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
        Value::Array(items) => items.iter().any(is_within),
        Value::Object(map) => Sensitive::of(value).is_some() || map.values().any(is_within),
    }
}

/// Returns whether the arguments of a call have a sealed value.
pub fn is_among(arguments: &[Value], keywords: &Map) -> bool {
    arguments.iter().chain(keywords.values()).any(is_within)
}

/// Replaces each sealed value among the arguments of a call with its mask, until none is left.
pub fn mask(arguments: &mut [Value], keywords: &mut Map) {
    // A minion can nest two values so that the mask of the inner one completes the outer one.
    while is_among(arguments, keywords) {
        let Ok(()) = replace::<!>(arguments, keywords, |sealed| Ok(sealed.shown));
    }
}

/// Replaces each sealed value among the arguments of a call with the value itself.
///
/// Fails if a value cannot be opened.
pub fn open(
    arguments: &mut [Value],
    keywords: &mut Map,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    replace(arguments, keywords, |sealed| sealed.open(keys))
}

/// Replaces each sealed value among the arguments of a call with what `replacement` returns for it.
/// The values are visited in the order in which they are written.
///
/// Fails with the first error of `replacement`.
pub fn replace<E>(
    arguments: &mut [Value],
    keywords: &mut Map,
    mut replacement: impl FnMut(Sensitive) -> Result<Value, E>,
) -> Result<(), E> {
    let mut values = arguments.iter_mut().chain(keywords.values_mut());
    values.try_for_each(|value| replace_within(value, &mut replacement))
}

/// Does the work of [`replace`] for one argument.
fn replace_within<E>(
    value: &mut Value,
    replacement: &mut dyn FnMut(Sensitive) -> Result<Value, E>,
) -> Result<(), E> {
    if let Some(sealed) = Sensitive::of(value) {
        *value = replacement(sealed)?;
        return Ok(());
    }

    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
        Value::Array(items) => {
            items.iter_mut().try_for_each(|item| replace_within(item, replacement))
        }
        Value::Object(map) => {
            map.values_mut().try_for_each(|item| replace_within(item, replacement))
        }
    }
}

/// Returns a short digest of `pattern`. The prefix of a URL may itself contain a password.
fn digest_of(pattern: &str) -> String {
    hex::encode(&blake3::hash(pattern.as_bytes()).as_bytes()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> FixedKey {
        FixedKey(Zeroizing::new([byte; 32]))
    }

    #[test]
    fn a_sealed_value_is_neither_printed_nor_serialized() {
        let value = json!({ "password": "Zebra7Quartz" });

        let sealed = Sensitive::seal(&value, &key(1)).unwrap();

        assert_eq!(format!("{sealed} {sealed:?}"), "(secret) (secret)");
        assert!(!sealed.to_argument().to_string().contains("Zebra"));
        assert_eq!(sealed.open(&key(1)), Ok(value));
        assert_eq!(sealed.open(&key(2)), Err(SensitiveError::Unreadable));
    }

    #[test]
    fn only_equal_values_under_one_key_have_equal_ciphertexts() {
        let seal = |text: &str, byte: u8| Sensitive::seal(&text.into(), &key(byte)).unwrap();

        assert_eq!(seal("a", 1), seal("a", 1));
        assert_ne!(seal("a", 1), seal("b", 1));
        assert_ne!(seal("a", 1), seal("a", 2));
    }

    #[test]
    fn a_mask_cannot_complete_another_sealed_value() {
        let stolen = Sensitive::seal(&json!(7), &key(1)).unwrap().to_argument();
        let mut disguised = stolen.clone();
        disguised[SEALED_KEY]["shown"] = stolen;
        let mut arguments = [disguised];

        mask(&mut arguments, &mut Map::new());

        assert_eq!(arguments, [json!(MASK)]);
    }

    #[test]
    fn sealed_values_are_masked_and_opened_at_any_depth() {
        let sealed = Sensitive::seal(&json!(7), &key(1)).unwrap().to_argument();
        let arguments = vec![json!([{ "a": sealed }]), json!({ SEALED_KEY: 1 })];

        let mut masked = arguments.clone();
        mask(&mut masked, &mut Map::new());
        let mut opened = arguments;
        open(&mut opened, &mut Map::new(), &key(1)).unwrap();

        assert_eq!(masked, [json!([{ "a": MASK }]), json!({ SEALED_KEY: 1 })]);
        assert_eq!(opened, [json!([{ "a": 7 }]), json!({ SEALED_KEY: 1 })]);
    }
}
