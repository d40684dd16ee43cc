//! Keeps the values of an orchestration's `pillar=` out of what is stored about its steps.
//!
//! A template may print such a value into the ID or the name of a state. Viewers read those in the
//! list of steps, in results and in events, although the argument itself is sealed.

use saltern_sls::secrets::{MASK, Secrets};
use saltern_store::Tables;
use saltern_wire::sealed_call::texts_of_map;
use saltern_wire::{Map, MinionId, Value};

/// The fields of a state's result that may repeat its declaration. Its changes are the return of a
/// job or a runner, which is stored anyway.
const DESCRIBING_FIELDS: [&str; 4] = ["name", "comment", "warnings", "__commands__"];

/// The values of one orchestration's pillar argument that are long enough to be searched for.
pub(crate) struct PillarValues(Secrets);

impl PillarValues {
    /// Collects the values of `pillar`, and the `credentials` among the other arguments. The ids of
    /// minions are left out, because results name them.
    pub(crate) fn new(tables: &Tables, pillar: &Map, credentials: Vec<String>) -> Self {
        let is_minion =
            |text: &str| MinionId::new(text).is_ok_and(|id| tables.ordinal_of(&id).is_some());

        let secrets = Secrets::default();
        secrets.hide(
            texts_of_map(pillar).into_iter().chain(credentials).filter(|text| !is_minion(text)),
        );
        Self(secrets)
    }

    /// Returns whether there is nothing to mask.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `text` with each value masked.
    pub(crate) fn mask(&self, text: &str) -> String {
        self.0.mask(text)
    }

    /// Masks the values in all of `value`.
    pub(crate) fn mask_json(&self, value: &mut Value) {
        self.0.mask_json(value);
    }

    /// Masks `text`, which identifies the step at `position`. The mask has the step's number, so
    /// that steps that differ only in a masked value stay distinct.
    pub(crate) fn mask_id(&self, text: &str, position: usize) -> String {
        self.mask(text).replacen(MASK, &format!("(secret {})", position + 1), 1)
    }

    /// Returns a glob without the values, which matches at least the tags that `glob` does.
    pub(crate) fn mask_glob(&self, glob: &str) -> String {
        self.mask(glob).replace(MASK, "*")
    }

    /// Masks `entry`, the result of the step at `position`.
    pub(crate) fn mask_result(&self, entry: &mut Value, position: usize) {
        if let Some(Value::String(id)) = entry.get_mut("__id__") {
            *id = self.mask_id(id, position);
        }

        for field in DESCRIBING_FIELDS {
            if let Some(value) = entry.get_mut(field) {
                self.mask_json(value);
            }
        }
    }
}
