//! Warnings about a template that is running.
//!
//! minijinja tells a function neither its line nor that of its caller. The rewrite therefore
//! records the line before each tag that may cause a warning. A message must not quote a value.

use super::imports::template_path;
use super::{RENDERINGS, members, rewrite, tracking};
use crate::error::SourceLocation;
use crate::warnings::Warnings;
use minijinja::{Environment, State};

/// Adds a warning at the current line of the innermost rendering on this thread, if there is one.
pub fn warn(message: impl Into<String>) {
    let (warnings, location) = destination();
    warnings.add(location.error(message));
}

/// Returns the list and the location for a warning about the current line.
pub(super) fn destination() -> (Warnings, SourceLocation) {
    RENDERINGS.with_borrow(|renderings| match renderings.last() {
        Some((renderer, location)) => (renderer.warnings().clone(), location.clone()),
        None => Default::default(),
    })
}

/// Returns whether evaluating a tag that contains the name `word` may cause a warning. `is_called`
/// is whether `(` follows the name.
pub(super) fn is_possible(word: &str, is_called: bool) -> bool {
    if members::is_method(word) {
        return !is_called;
    }
    matches!(word, "salt" | "opts" | "tplpath" | "ifelse" | "include" | "extends" | "yaml")
        || word.starts_with("import")
        || tracking::GENERATORS.contains(&word)
}

/// Registers the helper that records the line.
pub(super) fn register(jinja: &mut Environment<'_>) {
    jinja.add_function(rewrite::AT_LINE, |state: &mut State<'_, '_>, line: usize| {
        RENDERINGS.with_borrow_mut(|renderings| {
            if let Some((_, location)) = renderings.last_mut() {
                location.file = template_path(state.name());
                location.line = line;
            }
        });
    });
}
