//! Masks secrets in the returns and events of stock minions, which do not mask them themselves.
//!
//! The master that receives a return need not be the one that sent the pillar. So each master masks
//! four kinds of text:
//!
//! - the secrets that the minion may read, and their former values that this master has seen;
//! - the decrypted, external and derived values of its pillar, for which the master renders it;
//! - the credentials in the pillar arguments of its jobs;
//! - the secrets and derived texts of the earlier pillars that this master has sent or rendered.
//!
//! Former values are kept only in memory. A minion without secrets costs no rendering or search.

use super::{environments, fetch, new_request};
use crate::context::{Context, Minion, unreadable};
use crate::pinning::{self, RunningJob};
use lru::LruCache;
use saltern_render::has_reported_grains;
use saltern_sls::secrets::Secrets;
use saltern_system::lock::Mutex;
use saltern_system::panic;
use saltern_wire::pillar::{Pillar, PillarRequest};
use saltern_wire::sealed_call::{credentials, hidden_in_return};
use saltern_wire::session::CallError;
use saltern_wire::{Ordinal, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The size in bytes up to which the texts of a minion's earlier pillars are kept. A native minion
/// has the same limit.
const FORMER_BYTES_MAX: usize = 256 << 10;

/// The maximum size of the texts of all minions, in bytes.
const BYTES_MAX: usize = 128 << 20;

/// The estimated memory of a text besides its characters, in bytes.
const TEXT_BYTES: usize = 64;

/// The longest time for which a return waits for the pillar. The wait goes on if the minion closes
/// the connection, but must end before the job counts as interrupted, which takes 45 s.
const LEARN_TIMEOUT: Duration = Duration::from_secs(25);

/// The time after which a pillar is rendered again although its known inputs are unchanged. An
/// external source may have changed or recovered.
const LEARN_INTERVAL: Duration = Duration::from_secs(600);

/// The reason why a value cannot be masked, and so must not be stored.
pub(crate) enum MaskError {
    /// The cluster works, but the minion's pillar has not been rendered in time.
    SlowPillar,
    /// Any other reason.
    Call(CallError),
}

impl From<CallError> for MaskError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<MaskError> for CallError {
    fn from(error: MaskError) -> Self {
        match error {
            MaskError::SlowPillar => Self::Unknown,
            MaskError::Call(error) => error,
        }
    }
}

/// The texts to mask for each minion that has had secrets.
pub(super) struct KnownSecrets(Mutex<Memory>);

struct Memory {
    minions: LruCache<Ordinal, Known>,
    /// The sum of [`Known::bytes`] over `minions`.
    bytes: usize,
}

/// The texts to mask for one minion.
#[derive(Clone, Default)]
struct Known {
    /// The texts, newest first.
    texts: Vec<String>,
    /// A digest of the inputs of the last pillar that was rendered for masking.
    learned_from: Option<blake3::Hash>,
}

impl Default for KnownSecrets {
    fn default() -> Self {
        Self(Mutex::new(Memory { minions: LruCache::unbounded(), bytes: 0 }))
    }
}

/// Masks `texts` in `value`, in each encoding. Fails only if the search panics.
pub(crate) async fn mask_texts(texts: Vec<String>, value: &mut Value) -> Result<(), CallError> {
    if texts.is_empty() {
        return Ok(());
    }

    // The search decodes the text in many ways, which takes long for a large return.
    let mut masked = value.take();
    let search = move || {
        let secrets = Secrets::default();
        secrets.hide(texts);
        secrets.mask_json(&mut masked);
        masked
    };
    *value = panic::spawn_blocking(search).await.map_err(|_| CallError::Unknown)?;
    Ok(())
}

impl KnownSecrets {
    /// Masks the secrets in `pillar` from now on, whenever `minion` sends them.
    pub(super) fn remember(&self, minion: Ordinal, pillar: &Pillar) {
        if !pillar.secrets.is_empty() || !pillar.derived.is_empty() {
            let texts = pillar.secrets.values().chain(&pillar.derived).collect();
            self.update(minion, |known| known.add(&texts));
        }
    }

    /// Masks the secrets of `minion` in `value`. Fails if not all of them are known in time.
    pub(super) async fn mask(
        &self,
        context: &Context,
        minion: &Minion,
        value: &mut Value,
    ) -> Result<(), MaskError> {
        let mut texts = context.pillar.secrets_ever_given(&minion.id)?;
        let jobs = pinning::running_jobs(context, minion)?;

        // Later returns may repeat a credential, but other values of a job matter only to its own.
        let passed: Vec<String> = jobs.iter().flat_map(|job| credentials(&job.call)).collect();
        if !passed.is_empty() {
            self.update(minion.ordinal, |known| known.add(&passed.iter().collect()));
        }
        let hidden: Vec<String> = jobs.iter().flat_map(|job| hidden_in_return(&job.call)).collect();

        if !texts.is_empty() || context.pillar.config().has_secret_sources() {
            self.learn_derived(context, minion, pinning::started_last(jobs), &texts).await?;
        }

        texts.extend(hidden);
        texts.extend(self.of(minion.ordinal).texts);
        Ok(mask_texts(texts, value).await?)
    }

    /// Remembers the values to mask in the pillar of `job`, which the minion has started last.
    ///
    /// A broken pillar is left out. It must not hold up the returns that show the problem. Fails if
    /// the pillar is slow, because the minion may have got it from another master.
    async fn learn_derived(
        &self,
        context: &Context,
        minion: &Minion,
        job: Option<RunningJob>,
        secrets: &[String],
    ) -> Result<(), MaskError> {
        let tables = context.tables();

        // No master renders a pillar without grains, so such a minion has not got one.
        let grains = tables.grains(&minion.id).map_err(unreadable)?;
        if !has_reported_grains(&grains) {
            return Ok(());
        }

        let jid = job.as_ref().map(|job| job.jid);
        let (revisions, keywords) = match job {
            Some(job) => (job.revisions, job.call.keywords.into()),
            None => (tables.revisions(), Value::Null),
        };

        let arguments = ["pillar", "pillarenv", "saltenv"].map(|name| &keywords[name]);
        let period = context.io.clock.monotonic().as_secs() / LEARN_INTERVAL.as_secs();
        let inputs = json!([revisions.pillar, arguments, grains, secrets, period]);
        let digest = blake3::hash(inputs.to_string().as_bytes());
        if self.of(minion.ordinal).learned_from == Some(digest) {
            return Ok(());
        }

        // With the same id, the next return finds the result of a rendering that takes long.
        let request = PillarRequest {
            job: jid,
            // The minion cannot have got an edit that is not published yet.
            skips_edits: true,
            asked: u64::from_be_bytes(std::array::from_fn(|at| digest.as_bytes()[at])),
            ..new_request(
                context,
                environments(&keywords["pillarenv"], &keywords["saltenv"]).unwrap_or_default(),
            )
        };
        match fetch(context, minion, request, LEARN_TIMEOUT).await {
            Ok(pillar) => self.remember(minion.ordinal, &pillar),
            Err(CallError::Invalid(_)) => {}
            Err(error @ (CallError::Unknown | CallError::Busy { .. }))
                if context.consensus.quorum().fresh =>
            {
                tracing::warn!(
                    minion = %minion.id,
                    %error,
                    "cannot render a stock minion's pillar in time to mask its secrets, so its \
                     output is withheld; check the pillar with `saltern pillar show`"
                );
                return Err(MaskError::SlowPillar);
            }
            Err(error) => return Err(error.into()),
        }
        self.update(minion.ordinal, |known| known.learned_from = Some(digest));
        Ok(())
    }

    fn of(&self, minion: Ordinal) -> Known {
        self.0.lock().minions.get(&minion).cloned().unwrap_or_default()
    }

    /// Applies `change` to the entry of `minion`, and drops the least recently used ones for room.
    fn update(&self, minion: Ordinal, change: impl FnOnce(&mut Known)) {
        let memory = &mut *self.0.lock();
        let former = memory.minions.pop(&minion);
        memory.bytes -= former.as_ref().map_or(0, Known::bytes);

        let mut known = former.unwrap_or_default();
        change(&mut known);
        memory.bytes += known.bytes();
        while memory.bytes > BYTES_MAX
            && let Some((_, dropped)) = memory.minions.pop_lru()
        {
            memory.bytes -= dropped.bytes();
        }
        memory.minions.put(minion, known);
    }
}

impl Known {
    /// Adds all of `newest`, and keeps as many of the former texts as their limit allows.
    fn add(&mut self, newest: &BTreeSet<&String>) {
        let former = std::mem::replace(&mut self.texts, newest.iter().copied().cloned().collect());
        let mut bytes = 0;
        for text in former.into_iter().filter(|text| !newest.contains(text)) {
            bytes += text.len();
            if bytes > FORMER_BYTES_MAX {
                // The current pillar may have had the dropped texts.
                self.learned_from = None;
                break;
            }
            self.texts.push(text);
        }
    }

    /// Estimates the memory of this entry, in bytes.
    fn bytes(&self) -> usize {
        self.texts.iter().fold(TEXT_BYTES, |sum, text| sum + text.len() + TEXT_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pillar_is_rendered_again_after_a_credential_has_displaced_its_texts() {
        let texts = vec!["a".repeat(FORMER_BYTES_MAX + 1)];
        let mut known = Known { texts, learned_from: Some(blake3::hash(b"inputs")) };

        known.add(&BTreeSet::from([&"correct-horse".to_owned()]));

        assert_eq!(known.learned_from, None);
    }

    #[test]
    fn the_oldest_texts_of_a_minion_are_forgotten_first() {
        let secrets = KnownSecrets::default();

        for letter in ["a", "b", "c", "a", "d"] {
            let derived = vec![letter.repeat(FORMER_BYTES_MAX / 2)];
            secrets.remember(Ordinal(1), &Pillar { derived, ..Pillar::default() });
        }

        let known = secrets.of(Ordinal(1));
        assert_eq!(known.texts.iter().map(|text| &text[..1]).collect::<String>(), "dac");
        assert_eq!(secrets.0.lock().bytes, known.bytes());
        assert!(secrets.of(Ordinal(2)).texts.is_empty());
    }
}
