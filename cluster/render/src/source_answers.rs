//! Records what Vault and Python have answered as a source of `ext_pillar` or `master_tops`, so
//! that a preview needs neither (ADR 146).
//!
//! The answers are a part of a minion's cached pillar. They stay in the memory of one master.

use crate::error::RenderError;
use crate::pillar_host::RenderHost;
use saltern_wire::{Decoder, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::Ordering;

/// The reason why a preview does not know a minion for which a source has no recorded answer.
const NOT_RECORDED: &str = "ext_pillar or master_tops needs Vault or Python, and this master has \
                            not recorded their answer for the same grains and pillar; run \
                            `saltern doctor` on this master as an admin";

impl RenderHost {
    /// Calls `ask` for the answer of `source`, and records it. `pillar` is the packed data that the
    /// source gets. A preview instead takes the newest answer for the same grains and pillar.
    ///
    /// Fails if `ask` fails, or if a preview finds no answer.
    pub(crate) fn ask_or_replay<T: Serialize + DeserializeOwned>(
        &self,
        source: &str,
        pillar: &Value,
        ask: impl FnOnce() -> Result<T, RenderError>,
    ) -> Result<T, RenderError> {
        let question = (source, pillar, &self.inputs.grains, &self.inputs.environment);
        let question = blake3::hash(&serde_json::to_vec(&question).unwrap_or_default());

        // Python may have read secrets, which a preview must mask as well.
        if !self.python.is_preview.load(Ordering::Relaxed) {
            let answer = ask()?;
            let record = serde_json::to_vec(&(&answer, self.secrets.hidden())).unwrap_or_default();
            self.reads.lock().answers.insert(question, record.into());
            return Ok(answer);
        }

        let entries = self.master.cache.lock().get(&self.inputs.minion);
        let record = entries.iter().find_map(|entry| entry.reads.answers.get(&question));
        let decode = |record: &[u8]| Decoder::RECORD.json::<(T, Vec<String>)>(record).ok();
        let Some((answer, hidden)) = record.and_then(|record| decode(record)) else {
            self.python.refusal.get_or_init(|| NOT_RECORDED);
            return Err(RenderError::public_error(NOT_RECORDED));
        };
        self.secrets.hide(hidden);
        Ok(answer)
    }
}
