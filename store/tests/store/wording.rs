//! Tests that the wording of messages is not replicated.

use saltern_store::command::{Applied, CommandError, RefusalKind};

/// Returns the kind of the refusal, or `None` if the command has succeeded.
pub fn refusal_kind(applied: &Applied) -> Option<RefusalKind> {
    applied.as_ref().err().map(CommandError::kind)
}

/// Asserts that the command was refused with `kind`, and returns the message.
#[track_caller]
pub fn refusal_text(applied: Applied, kind: RefusalKind) -> String {
    assert_eq!(refusal_kind(&applied), Some(kind), "{applied:?}");
    applied.unwrap_err().to_string()
}
