//! The rows with the answers that each host gave to the templates of its last highstate.
//!
//! They share the table of facts, where their keys are one byte longer than those of the grains. A
//! row has the record kind 169. It is deleted together with its minion's key, when the minion is
//! reinstalled, and when the host switches between its native and its stock minion.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::Ordinal;
use saltern_wire::template_answers::TemplateAnswers;

/// The byte that follows the ordinal in a row's key.
const SUFFIX: u8 = b't';

/// Returns whether `subject`, a key of the table of facts, belongs to a row of answers.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [_, _, _, _, SUFFIX])
}

fn key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), &[SUFFIX]])
}

/// Returns the answers of the minion numbered `ordinal`, or `None` if it has reported none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Option<TemplateAnswers>, StoreError> {
    super::get(read, Table::Facts, &key(ordinal))
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, answers: &TemplateAnswers) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::encode(answers));
}

/// Deletes the answers of the minion numbered `ordinal`, if it has any.
///
/// Fails if the table cannot be read.
pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) -> Result<(), StoreError> {
    if overlay.get(Table::Facts, &key(ordinal))?.is_some() {
        overlay.delete(Table::Facts, key(ordinal));
    }
    Ok(())
}
