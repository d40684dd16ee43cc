//! Records in the history which revisions are published, and which become current.
//!
//! An operator cannot record this, because the outcome of a request may stay unknown, and because a
//! restore undoes acknowledged ones.

use super::TREES;
use crate::history::revisions::Fact;
use saltern_model::environment::FileRevision;
use saltern_store::Tables;
use saltern_wire::fetch::RevisionAge;
use saltern_wire::files::{Environment, TreeKind};
use std::collections::{BTreeMap, BTreeSet};

/// The revisions that have been seen on the most advanced master.
#[derive(Default)]
pub struct Observer {
    /// The generation and the log index of the newest tables that were read.
    position: (u64, u64),
    published: BTreeSet<(TreeKind, RevisionAge)>,
    current: BTreeMap<TreeKind, RevisionAge>,
}

impl Observer {
    /// Returns what has changed in `tables`, or nothing unless they are the newest so far.
    pub fn observe(&mut self, tables: &Tables) -> Vec<Fact> {
        // Most steps apply nothing, and decoding the master list takes time.
        if tables.applied_index() == self.position.1 {
            return Vec::new();
        }

        let generation = tables.decoded_master_list().map_or(0, |list| list.generation);
        let position = (generation, tables.applied_index());
        if position <= self.position {
            return Vec::new();
        }
        self.position = position;

        let mut facts = Vec::new();
        for tree in TREES {
            let Some(record) = tables.environment(tree, &Environment::base()) else { continue };
            let newest_first: Vec<&FileRevision> = record.revisions().collect();
            for revision in newest_first.into_iter().rev() {
                if self.published.insert((tree, revision.age())) {
                    facts.push(Fact::Published {
                        tree,
                        number: number_of(revision),
                        is_rollback: revision.restores.is_some(),
                        is_protected: record.protected,
                        is_staged: revision.is_staged,
                    });
                }
            }

            let age = record.current.age();
            if self.current.insert(tree, age) != Some(age) {
                facts.push(Fact::Current { tree, number: number_of(&record.current) });
            }
        }
        facts
    }
}

fn number_of(revision: &FileRevision) -> u64 {
    revision.subject.parse().unwrap_or_default()
}
