//! Generates `ops/docs/reference/functions.md` from the catalog, and checks that it is up to date.
//!
//! The page begins with the text of `reference_head.md`, which explains the flags.

use saltern_wire::catalog::{self, Entry, Flag, Runner};
use std::path::Path;

const HEAD: &str = include_str!("reference_head.md");

/// Returns the label that the reference page uses for `flag`.
fn label(flag: Flag) -> String {
    match flag {
        Flag::Constant => "constant".into(),
        Flag::Pure => "pure".into(),
        Flag::StrictlyReadOnly => "strictly read-only".into(),
        Flag::ReadOnly => "read-only".into(),
        Flag::Idempotent => "idempotent".into(),
        Flag::AllowedInShadow => "allowed in shadow mode".into(),
        Flag::AllowedInShadowWithTest => "dry run allowed in shadow mode".into(),
        Flag::RunsCode => "runs code".into(),
        Flag::RunsCodeIn(parameter) => format!("runs code in `{parameter}`"),
        Flag::SetsGrain => "sets a grain".into(),
        Flag::NoShellInTemplates => "no shell in templates".into(),
        Flag::NeedsRevisions => "needs revisions".into(),
        Flag::SyncsGrains => "syncs grains".into(),
        Flag::ReturnsStates => "returns states".into(),
    }
}

/// Formats one function as a row of a Markdown table.
fn table_row(entry: &Entry) -> String {
    let parameters: Vec<String> =
        entry.parameters.iter().map(|parameter| format!("`{parameter}`")).collect();
    let parameters = parameters.join(", ");

    let runner = match entry.runner {
        Runner::Module => "",
        Runner::Agent => " (*agent*)",
        Runner::Engine => " (*engine*)",
    };

    let flags: Vec<String> = entry.flags.iter().copied().map(label).collect();
    let flags = flags.join(", ");

    format!("| `{}`{runner} | {parameters} | {flags} | {} |\n", entry.name, entry.summary)
}

/// Returns the Salt module of a function, such as `file` for `file.read`.
fn module_of(entry: &Entry) -> &'static str {
    entry.name.split_once('.').expect("a name with a module").0
}

/// Returns the whole page, with one table for each module.
fn page() -> String {
    let mut entries: Vec<&Entry> = catalog::all().collect();
    entries.sort_by_key(|entry| entry.name);

    let mut page = HEAD.to_owned();
    for module in entries.chunk_by(|left, right| module_of(left) == module_of(right)) {
        page += &format!("\n## {}\n\n", module_of(module[0]));
        page += "| function | parameters | flags | summary |\n|---|---|---|---|\n";
        page.extend(module.iter().copied().map(table_row));
    }
    page
}

#[test]
fn the_reference_of_functions_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ops/docs/reference/functions.md");
    let expected = page();
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        std::fs::write(&path, &expected).expect("a writable page");
    }

    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(actual == expected, "functions.md is stale: run this test with UPDATE_GOLDENFILES=1");
}

#[test]
fn the_page_explains_every_flag_that_it_shows() {
    for flag in catalog::all().flat_map(|entry| entry.flags) {
        let is_parameter = matches!(flag, Flag::RunsCodeIn(_));
        let name = label(if is_parameter { Flag::RunsCodeIn("NAME") } else { *flag });

        assert!(HEAD.contains(&format!("| {name} |")), "{name}");
    }
}
