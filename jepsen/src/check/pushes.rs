//! Checks promise P12 on pushed files. Every acknowledged revision must be on every master at the
//! end, and no read of a revision may show files from another push.

use super::{IndexedHistory, Violation};
use saltern_history::Op;
use std::collections::BTreeSet;

/// Checks that each read of a push shows only that push's files, and that every master served every
/// acknowledged push at the end.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    // Every file of a push contains the push's number. Record who read which push.
    let mut served = BTreeSet::new();
    for operation in history.operations {
        let Op::ReadRevision { number, found: files } = &operation.op else { continue };
        served.insert((operation.process.as_str(), *number));
        if files.iter().any(|file| *file != number.to_string()) {
            let at = format!("a read of {}, which shows {files:?}", operation.process);
            violations.insert(Violation::Lost { what: format!("a part of push {number}"), at });
        }
    }

    // Final reads are recorded under the master's name, so each master must be among the readers.
    for operation in history.operations {
        let Op::Push { number, commit: Some(commit) } = &operation.op else { continue };
        for master in history.masters.iter().filter(|master| !served.contains(&(**master, *number)))
        {
            violations.insert(Violation::Lost {
                what: format!("push {number} ({commit})"),
                at: format!("{master}, at the end"),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_history::Operation;
    use std::collections::BTreeMap;

    #[test]
    fn a_lost_revision_and_a_mixed_tree_are_found() {
        let judge = |reader: &str, files: [&str; 2]| {
            let history = [
                ("pushes-1", Op::Push { number: 7, commit: Some("abc".into()) }),
                ("pushes-2", Op::Push { number: 8, commit: None }),
                ("m1", Op::FinalKeys { keys: BTreeMap::new() }),
                (reader, Op::ReadRevision { number: 7, found: files.map(String::from).into() }),
            ];

            let history = history.map(|(process, op)| Operation {
                process: process.into(),
                op,
                ok: true,
                revision: 0,
                begun_ns: 1,
                ended_ns: 2,
            });

            let mut violations = BTreeSet::new();
            check(&IndexedHistory::of(&history), &mut violations);
            violations.iter().map(ToString::to_string).collect::<String>()
        };

        assert_eq!(judge("m1", ["7", "7"]), "");
        assert!(judge("m1", ["7", "6"]).contains("a part of push 7"));
        assert!(judge("pushes-1", ["7", "7"]).contains("push 7 (abc)"));
    }
}
