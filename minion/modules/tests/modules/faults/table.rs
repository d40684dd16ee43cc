//! Parses the tables of fault test cases, which are the `*.txt` files in this directory.
//!
//! A table consists of settings and rows. Each row names a state function and its arguments.
//!
//! ```text
//!   once: SCRIPT       prepares the host before the next row
//!   reset: SCRIPT      undoes the rows below, even if a fault interrupted them
//!   show: SCRIPT       prints the part of the host that these rows change
//!   says: WORDS        text that a state's comment must contain when the disk is full
//!   mend: SCRIPT       the repair that only an operator may do after a program was killed
//!   TAG… FUNCTION {ARGUMENTS}
//! ```
//!
//! A setting other than `once` applies until it is set again. Scripts can call the shell functions
//! in `prelude`. Scripts and arguments can use `$DISK`, the mount point of the small file system.
//!
//! | tag | meaning |
//! |---|---|
//! | `blocks`, `inodes` | The state must fail on a disk without free blocks or inodes. |
//! | `write` | A kill at the state's first write must interrupt it. |
//! | `program` | A kill before each of the state's child programs must interrupt it. |
//! | `halfway` | No kill can interrupt the work, so `reset` creates what a killed run leaves. |
//! | `manual` | The operator has to run `mend` after a full disk too. |
//! | `watch` | The state runs as if a watched state had changed. |
//! | `repeats` | The state makes changes in every run. |
//! | `silent` | The state reports no changes, even when it makes some. |
//! | `inert` | The state never changes the host. |

use saltern_wire::Map;

/// The directory that contains the tables and the `prelude` script.
pub const TABLES_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/faults");

pub const TABLES: [&str; 9] =
    ["files", "system", "firewalls", "packages", "servers", "applications", "disks", "lxc", "virt"];

const TAGS: [&str; 10] = [
    "blocks", "inodes", "write", "program", "halfway", "manual", "watch", "repeats", "silent",
    "inert",
];

/// One fault test case, consisting of a state function, its arguments and the table settings that
/// apply to it.
#[derive(Clone, Default)]
pub struct Row {
    pub function: String,
    pub arguments: Map,
    /// The scripts that prepare the host once, before this row.
    pub once: Vec<String>,
    /// The script that undoes the state's changes before each run.
    pub reset: String,
    /// The script that prints the part of the host that the state changes.
    pub show: String,
    /// The text that the state's comment must contain when the disk is full.
    pub disk_full_message: String,
    /// The script that an operator would run to repair the host after a process was killed at its
    /// first write to a file.
    pub repair: String,
    tags: Vec<String>,
}

impl Row {
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }
}

/// Parses the file `<table>.txt` into its fault test cases. `$DISK` in their arguments is replaced
/// with `disk`, the mount point of the file system that the test fills up.
pub fn read(table: &str, disk: &str) -> Vec<Row> {
    let text = std::fs::read_to_string(format!("{TABLES_DIR}/{table}.txt")).expect("a table");
    let mut rows = Vec::new();
    let mut row = Row::default();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ") {
            Some(("once", script)) => row.once.push(script.into()),
            Some(("reset", script)) => row.reset = script.into(),
            Some(("show", script)) => row.show = script.into(),
            Some(("says", words)) => row.disk_full_message = words.into(),
            Some(("mend", script)) => row.repair = script.into(),
            _ => {
                // Any other line is a row: tags, the function's name, and its arguments as JSON.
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
