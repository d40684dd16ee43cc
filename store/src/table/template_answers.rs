//! The rows with the answers that each host gave to the templates of its last highstate.
//!
//! They share the table of facts, where their keys are one byte longer than those of the grains. A
//! row has the record kind 149. It is deleted together with its minion's key, when the minion is
//! reinstalled, and when the host switches between its native and its stock minion.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::Ordinal;
use saltern_wire::codec::Encoded;
use saltern_wire::opaque::Opaque;
use saltern_wire::template_answers::TemplateAnswers;
use serde::{Deserialize, Serialize};

/// The byte that follows the ordinal in a row's key.
const SUFFIX: u8 = b't';

/// The answers of one host.
#[derive(Serialize, Deserialize)]
pub(crate) struct AnswersRow(Opaque<TemplateAnswers>);

impl Encoded for AnswersRow {
    const KIND: u8 = 149;
}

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
) -> Result<Option<Opaque<TemplateAnswers>>, StoreError> {
    Ok(super::get::<AnswersRow>(read, Table::Facts, &key(ordinal))?.map(|row| row.0))
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, answers: &Opaque<TemplateAnswers>) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::codec::encode_as::<AnswersRow>(answers));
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

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-answers-row" => AnswersRow);
