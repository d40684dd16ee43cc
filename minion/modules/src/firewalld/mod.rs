//! The `firewalld.*` states and functions, which manage zones and services with `firewall-cmd`.
//!
//! **Invariant.** Each call of `firewall-cmd` makes one change. With several, the program reports
//! success even if it has rejected some of them.

mod entries;
mod functions;
mod states;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use std::collections::BTreeMap;

/// The characters of a zone's or service's name, besides letters and digits.
const NAME_PUNCTUATION: &str = "._-/+";

/// The settings of a zone or service, by label. Each has the text behind its label, which may be
/// empty, and then one item for each further line.
type Settings = BTreeMap<String, Vec<String>>;

/// Parses the output of an option such as `--list-all-zones` into the settings under each heading.
fn parse_listing(output: &str) -> BTreeMap<String, Settings> {
    let mut sections: BTreeMap<String, Settings> = BTreeMap::new();
    let mut heading = "";
    let mut label = "";
    for line in output.lines().filter(|line| !line.trim().is_empty()) {
        // Spaces indent a label, and a tab indents a further line.
        let mut text = line.trim();
        if line.starts_with(' ') {
            (label, text) = text.split_once(':').unwrap_or((text, ""));
        } else if !line.starts_with('\t') {
            heading = text;
            continue;
        }

        let settings = sections.entry(heading.into()).or_default();
        settings.entry(label.into()).or_default().push(text.trim().into());
    }
    sections
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(Into::into).collect()
}
