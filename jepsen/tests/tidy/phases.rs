//! Checks that the data of a state run stays in the structs of its phases (ADR 122).

use super::source::{File, contains_word, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The directory of the code that runs states.
const STATES_DIR: &str = "minion/states/src/";

/// The file that defines the options of a call.
const OPTIONS_FILE: &str = "minion/states/src/run/options.rs";

/// The types whose content can change behind a shared reference.
const CELLS: [&str; 6] = ["Cell", "RefCell", "OnceCell", "OnceLock", "Mutex", "RwLock"];

/// Returns a complaint for each line of the state engine that uses the host's map by type, and for
/// each line of the options that names a cell.
fn state_outside_phases(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with(STATES_DIR)) {
        for (index, line) in strip_comments_and_literals(&file.text).lines().enumerate() {
            let remedy = if contains_word(line, "run_data") {
                "run_data hides when a value is valid; make the value a field of its phase"
            } else if file.path == OPTIONS_FILE
                && CELLS.iter().any(|cell| contains_word(line, cell))
            {
                "the options must not change; move this cell to the phase that changes it"
            } else {
                continue;
            };
            complaints.push(format!("{}:{}: {remedy}", file.path, index + 1));
        }
    }
    complaints
}

#[test]
fn a_state_run_has_fixed_options_and_no_data_by_type() {
    let files = repository();
    assert!(files.iter().any(|file| file.path == OPTIONS_FILE), "{OPTIONS_FILE} has moved");
    assert_clean(state_outside_phases(&files));

    let by_type = File::fake("minion/states/src/run/a.rs", "//! x\nhost.run_data::<Undo>();\n");
    assert_one_complaint(&state_outside_phases(&[by_type]), &["a.rs:2", "run_data"]);

    let cell = File::fake(OPTIONS_FILE, "//! x\nstruct CallOptions { mock: Cell<bool> }\n");
    assert_one_complaint(&state_outside_phases(&[cell]), &["options.rs:2", "must not change"]);
}
