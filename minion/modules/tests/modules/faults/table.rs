//! The tables, in the files `*.txt` of this directory.
//!
//! ```text
//!   once: SCRIPT       prepares the host
//!   reset: SCRIPT      undoes the rows below, whatever a fault has left of them
//!   show: SCRIPT       prints what they are about
//!   says: WORDS        of their comment if they fail for a full disk
//!   mend: SCRIPT       what only an operator may do after their program was killed
//!   TAG… FUNCTION {ARGUMENTS}
//! ```
//!
//! A setting holds until it is set again. Scripts have the functions of `prelude`; they and the
//! arguments have `$DISK`.
//!
//! | tag | |
//! |---|---|
//! | `blocks`, `inodes` | it has to fail on a disk that has none left |
//! | `write`, `program` | it has to be cut short by a kill at its first write, or before a program |
//! | `halfway` | no kill strikes in the middle of its work, so `reset` makes what a killed run leaves |
//! | `watch` | a state that it watches has changed |
//! | `repeats` | it acts in every run |
//! | `inert` | it never changes the host |

use saltern_wire::Map;

/// The directory of this file.
pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/faults");

pub const TABLES: [&str; 4] = ["files", "system", "packages", "servers"];

const TAGS: [&str; 8] =
    ["blocks", "inodes", "write", "program", "halfway", "watch", "repeats", "inert"];

#[derive(Clone, Default)]
pub struct Row {
    pub function: String,
    pub arguments: Map,
    pub once: Vec<String>,
    pub reset: String,
    pub show: String,
    pub says: String,
    pub mend: String,
    tags: Vec<String>,
}

impl Row {
    pub fn is(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }
}

pub fn read(table: &str, disk: &str) -> Vec<Row> {
    let text = std::fs::read_to_string(format!("{HERE}/{table}.txt")).expect("a table");
    let mut rows = Vec::new();
    let mut row = Row::default();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ") {
            Some(("once", script)) => row.once.push(script.into()),
            Some(("reset", script)) => row.reset = script.into(),
            Some(("show", script)) => row.show = script.into(),
            Some(("says", words)) => row.says = words.into(),
            Some(("mend", script)) => row.mend = script.into(),
            _ => {
                let (words, arguments) = line.split_at(line.find('{').expect(line));
                row.tags = words.split_whitespace().map(Into::into).collect();
                row.function = row.tags.pop().expect(line);
                row.arguments =
                    serde_json::from_str(&arguments.replace("$DISK", disk)).expect(line);
                assert!(row.tags.iter().all(|tag| TAGS.contains(&tag.as_str())), "{line}");

                rows.push(row.clone());
                row.once.clear();
            }
        }
    }

    rows
}
