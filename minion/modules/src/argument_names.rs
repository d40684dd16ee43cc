//! Recognises the names of arguments and options, also when they are misspelt.

use crate::python;
use saltern_wire::Value;

/// The undeclared arguments of any state that the engine reads, separated by spaces. Most are for
/// the commands of `onlyif` and `unless`.
pub(crate) const ENGINE_ARGUMENTS: &str =
    "cwd env onfail_stop prepend_path provider shell success_retcodes timeout";

/// The minimum length of a name in which [`resembles`] tolerates two typing mistakes instead of
/// one.
const LONG_NAME_CHARS_MIN: usize = 8;

/// Returns whether `word` is one of `words`, which are separated by spaces.
pub(crate) fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

/// Returns whether `name` differs from `known` only in case, in separators and by a typing mistake.
pub(crate) fn resembles(name: &str, known: &str) -> bool {
    let [name, known] = [name, known].map(|text| text.replace(['_', '-', ' '], "").to_lowercase());
    let is_long = known.len() >= LONG_NAME_CHARS_MIN && name.get(..1) == known.get(..1);
    strsim::osa_distance(&name, &known) <= 1 + usize::from(is_long)
}

/// Returns whether an ignored argument asks for a dry run of its state, or of the function that the
/// state calls.
pub(crate) fn requests_dry_run(name: &str, value: &Value) -> bool {
    let is_on = |value: &Value| python::text(value).eq_ignore_ascii_case("true") || *value == 1;
    let is_switch = ["test", "noop"].iter().any(|known| name.eq_ignore_ascii_case(known))
        || ["dry_run", "check_mode"].iter().any(|known| resembles(name, known));
    (is_switch && is_on(value)) || (name.contains("kwarg") && is_on(&value["test"]))
}

/// Returns whether an unknown option of a schedule or a beacon was probably meant to ask for a dry
/// run, or to switch its entry off.
pub fn is_safeguard_option(name: &str, value: &Value) -> bool {
    requests_dry_run(name, value) || (resembles(name, "enabled") && *value == false)
}
