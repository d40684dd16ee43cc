//! Keeps the pillar of a rollback from bringing back a secret that was replaced or revoked
//! (ADR 128).
//!
//! Named secrets and external sources have no revisions, so they are current anyway. Encrypted
//! values in pillar files do have revisions. The earlier pillar keeps such a value only if the
//! minion's current pillar still has it.

use crate::error::RenderError;
use saltern_repository::{Repository, RepositoryError, View};
use saltern_sls::secrets::Secrets;
use saltern_wire::Value;
use saltern_wire::files::ObjectId;
use saltern_wire::job::Job;
use saltern_wire::pillar::Pillar;
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of changed files that are searched for encrypted values. The search delays
/// the start of a rollout.
const SEARCHED_FILES_MAX: usize = 1000;

/// Returns whether `job` is a step of a rollout's rollback. A plan at an earlier revision may go
/// back too, but its pillar is the one that the operator has reviewed.
pub(crate) fn is_rollback(job: &Job) -> bool {
    let ages = job.revisions.as_ref().and_then(|revisions| revisions.ages.as_ref());
    ages.is_some_and(|ages| ages.undoes.is_some())
        && ![PLAN, APPLY_PLAN, "state.check"].contains(&job.function.as_str())
}

/// Returns whether `pillar` may have secrets from its files.
pub(crate) fn may_have_secrets(pillar: &Pillar) -> bool {
    pillar.is_confidential && !pillar.derived.is_empty()
}

/// Returns whether the files of the revision `earlier` have an encrypted value that those of
/// `current` lack, or differ in too many files to tell. Nothing is decrypted. This function blocks.
///
/// Fails if a revision cannot be read.
pub fn has_retired_ciphertext(
    repository: &Arc<dyn Repository>,
    earlier: ObjectId,
    current: Option<ObjectId>,
) -> Result<bool, RepositoryError> {
    if current == Some(earlier) {
        return Ok(false);
    }

    let open = |commit: ObjectId| View::open(Arc::clone(repository), commit);
    let earlier = open(earlier)?;
    let current = current.map(open).transpose()?;
    let paths = earlier.changed_paths(current.as_ref(), SEARCHED_FILES_MAX)?;
    if paths.len() >= SEARCHED_FILES_MAX {
        return Ok(true);
    }

    let kept = current.map(|view| ciphertexts(&view, &paths)).transpose()?.unwrap_or_default();
    Ok(!ciphertexts(&earlier, &paths)?.is_subset(&kept))
}

/// Returns the digests of the encrypted values in the files of `view` at `paths`.
fn ciphertexts(view: &View, paths: &[String]) -> Result<BTreeSet<[u8; 32]>, RepositoryError> {
    let mut digests = BTreeSet::new();
    for path in paths {
        let content = view.read(path)?.unwrap_or_default();
        digests.extend(ciphertexts_in(&String::from_utf8_lossy(&content)));
    }
    Ok(digests)
}

/// Returns the digests of the encrypted values of GPG and of SOPS in the file `text`.
fn ciphertexts_in(text: &str) -> BTreeSet<[u8; 32]> {
    // The metadata of SOPS changes with every edit. In a file for GPG, `sops` is an ordinary key.
    let sops_data = text.split("\nsops:\n").next().unwrap_or_default();
    let searches = [
        (text, "-----BEGIN PGP MESSAGE-----", "-----END PGP MESSAGE-----"),
        (sops_data, "ENC[", "]"),
    ];

    let mut digests = BTreeSet::new();
    for (data, begin, end) in searches {
        for value in data.split(begin).skip(1).filter_map(|rest| rest.split(end).next()) {
            let unindented: String = value.split_whitespace().collect();
            digests.insert(*blake3::hash(unindented.as_bytes()).as_bytes());
        }
    }
    digests
}

/// Replaces each value of `earlier` that has a secret which `current` no longer has, by the value
/// at the same path in `current`.
///
/// Fails with the name of the path if `current` has no value there.
pub(crate) fn replace_retired_secrets(
    earlier: &mut Pillar,
    current: Pillar,
) -> Result<(), RenderError> {
    let is_retired = |text: &mut String| {
        !current.derived.contains(text) && !current.secrets.values().any(|value| *value == *text)
    };
    let retired = Secrets::default();
    retired.hide(earlier.derived.extract_if(.., is_retired));

    replace(&mut earlier.data, Some(&current.data), &retired).map_err(|path| {
        RenderError::public_error(format!(
            "cannot roll back the pillar key '{}', because its earlier value has a secret that the \
             current pillar no longer has; give the key a new value in the current pillar, and \
             apply the earlier states with `saltern plan --at`",
            retired.mask(&path.join(":"))
        ))
    })?;

    earlier.derived.retain(|text| !current.derived.contains(text));
    earlier.derived.extend(current.derived);
    Ok(())
}

/// Replaces the parts of the packed value `earlier` that have a `retired` secret by those of
/// `current`.
///
/// Fails with the keys that lead to a part which `current` lacks.
fn replace(
    earlier: &mut Value,
    current: Option<&Value>,
    retired: &Secrets,
) -> Result<(), Vec<String>> {
    if let Some(map) = earlier.as_object_mut()
        && map.keys().all(|key| retired.mask(key) == *key)
    {
        for (key, value) in map {
            let counterpart = current.and_then(|current| current.get(key));
            if let Err(mut path) = replace(value, counterpart, retired) {
                path.insert(0, key.trim_matches('"').to_owned());
                return Err(path);
            }
        }
        return Ok(());
    }

    // A list is replaced as a whole, because the same position may now belong to another item.
    let mut masked = earlier.clone();
    retired.mask_json(&mut masked);
    if masked != *earlier {
        *earlier = current.ok_or_else(Vec::new)?.clone();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pillar(data: Value, secrets: &[&str]) -> Pillar {
        Pillar {
            data,
            labels: Default::default(),
            secrets: Default::default(),
            derived: secrets.iter().map(ToString::to_string).collect(),
            tops: Default::default(),
            tops_refusal: None,
            environments: Vec::new(),
            is_confidential: true,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn only_the_values_with_a_replaced_secret_become_current() {
        let data = json!({
            "version": 1,
            "db": { "url": "pg://app:first-password@db", "key": "unchanged-key" },
            "users": [{ "name": "ann" }, { "name": "bob", "password": "first-password" }],
        });
        let mut earlier = pillar(data, &["first-password", "unchanged-key"]);
        let data = json!({
            "version": 2,
            "db": { "url": "pg://app:second-password@db" },
            "users": [{ "name": "ann" }],
        });
        let current = pillar(data, &["second-password", "unchanged-key"]);

        replace_retired_secrets(&mut earlier, current).unwrap();

        let expected = json!({
            "version": 1,
            "db": { "url": "pg://app:second-password@db", "key": "unchanged-key" },
            "users": [{ "name": "ann" }],
        });
        assert_eq!(earlier.data, expected);
        assert_eq!(earlier.derived, ["second-password", "unchanged-key"]);
    }

    #[test]
    fn a_revoked_secret_without_a_successor_fails_by_name() {
        let mut earlier = pillar(json!({ "db": { "key": "revoked-secret" } }), &["revoked-secret"]);

        let error = replace_retired_secrets(&mut earlier, pillar(json!({}), &[])).unwrap_err();

        assert!(error.cause().contains("cannot roll back the pillar key 'db:key'"), "{error:?}");
        assert!(!error.cause().contains("revoked-secret"));
    }

    #[test]
    fn a_sops_key_hides_only_the_metadata_of_sops() {
        let gpg = |value: &str| {
            ciphertexts_in(&format!(
                "#!yaml|gpg\nsops:\n  version: 3\nkey: |\n  -----BEGIN PGP MESSAGE-----\n  \
                 {value}\n  -----END PGP MESSAGE-----\n"
            ))
        };
        let sops = |value: &str, mac: &str| {
            ciphertexts_in(&format!("key: ENC[{value}]\nsops:\n  mac: ENC[{mac}]\n"))
        };

        assert_ne!(gpg("old"), gpg("new"));
        assert_ne!(sops("old", "first"), sops("new", "first"));
        assert_eq!(sops("old", "first"), sops("old", "second"));
    }
}
