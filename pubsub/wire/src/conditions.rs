//! The names of the arguments that decide whether a state runs.
//!
//! A state that ignored one of them would do more than its author meant. The compiler therefore
//! fails a state that has one in the wrong place, and the minion one that has it misspelt.

/// The requisites that make a state run only because of another state's outcome.
pub const TRIGGER_REQUISITES: [&str; 6] =
    ["onchanges", "onchanges_any", "onfail", "onfail_all", "onfail_any", "prereq"];

/// The requisites that decide whether the states which they name run.
pub const REVERSE_TRIGGER_REQUISITES: [&str; 3] = ["onchanges_in", "onfail_in", "prereq_in"];

/// Returns the arguments that decide whether their own state runs. `creates` is left to the caller,
/// because it resembles the parameter `create` of some states.
pub fn own_conditions() -> impl Iterator<Item = &'static str> {
    ["onlyif", "unless"].into_iter().chain(TRIGGER_REQUISITES)
}
