//! Reads the events once for all rules, and finds the rules whose tags match.
//!
//! A rule that has nothing to do *waits* at its position. The dispatcher moves that position past
//! the events that cannot concern the rule, and ends the wait at the first page that can. Only then
//! does the rule read events itself. An event thus costs the same with one rule as with a thousand
//! that do not match it.
//!
//! **Invariant.** A reader's position never passes an event that matches one of its patterns.

use crate::filter::TagPattern;
use crate::kinds::read_page;
use saltern_model::automation::AutomationId;
use saltern_store::Tables;
use saltern_wire::event::Cursor;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The tag patterns and positions of a set of rules.
#[derive(Default)]
pub(crate) struct Dispatcher {
    /// The position of all waiting readers that are not in `behind`. They move together, so that a
    /// page of events costs nothing for a reader that it does not match.
    head: Cursor,
    readers: BTreeMap<AutomationId, Reader>,
    /// The waiting readers that have not reached `head`, for example after a change of leader.
    behind: BTreeSet<AutomationId>,
    /// The readers by the literal text with which a pattern begins, grouped by that text's length.
    by_prefix: BTreeMap<usize, BTreeMap<String, BTreeSet<AutomationId>>>,
}

struct Reader {
    patterns: Vec<TagPattern>,
    /// The version of the row with which the reader last began to wait.
    version: u64,
    position: Cursor,
    is_waiting: bool,
}

impl Dispatcher {
    /// Adds the reader `id`, which is not waiting yet.
    pub(crate) fn add(&mut self, tables: &Tables, id: &AutomationId, patterns: Vec<TagPattern>) {
        if self.readers.is_empty() {
            self.head = Cursor::after_entry(tables.newest_event());
        }

        for prefix in patterns.iter().map(TagPattern::prefix) {
            let of_length = self.by_prefix.entry(prefix.len()).or_default();
            of_length.entry(prefix.to_owned()).or_default().insert(id.clone());
        }
        let reader =
            Reader { patterns, version: 0, position: Cursor::default(), is_waiting: false };
        self.readers.insert(id.clone(), reader);
    }

    pub(crate) fn remove(&mut self, id: &AutomationId) {
        let Some(reader) = self.readers.remove(id) else { return };
        self.behind.remove(id);

        for prefix in reader.patterns.iter().map(TagPattern::prefix) {
            let Some(of_length) = self.by_prefix.get_mut(&prefix.len()) else { continue };
            let Some(ids) = of_length.get_mut(prefix) else { continue };
            ids.remove(id);
            if ids.is_empty() {
                of_length.remove(prefix);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    /// Makes the reader `id` wait for a matching event after `position`. `version` is that of its
    /// row.
    pub(crate) fn wait(&mut self, id: &AutomationId, version: u64, position: Cursor) {
        let Some(reader) = self.readers.get_mut(id) else { return };
        reader.version = version;
        reader.position = position;
        reader.is_waiting = true;
        if position < self.head {
            self.behind.insert(id.clone());
        }
    }

    /// Ends the wait of the reader `id`, if a match has not ended it. Returns its position.
    pub(crate) fn end_wait(&mut self, id: &AutomationId) -> Cursor {
        let position = self.position(id);
        self.behind.remove(id);
        if let Some(reader) = self.readers.get_mut(id) {
            reader.position = position;
            reader.is_waiting = false;
        }
        position
    }

    /// Returns whether the reader `id` waits, and events after its position are still unread.
    pub(crate) fn is_behind(&self, id: &AutomationId) -> bool {
        self.behind.contains(id)
    }

    /// Returns each reader's name, the version of its row, and the position up to which it has
    /// nothing to do at that version.
    pub(crate) fn positions(&self) -> Vec<(AutomationId, u64, Cursor)> {
        let readers = self.readers.iter();
        readers.map(|(id, reader)| (id.clone(), reader.version, self.position(id))).collect()
    }

    /// Returns whether [`Self::advance`] has events to read.
    pub(crate) fn has_work(&self, tables: &Tables) -> bool {
        !self.behind.is_empty() || self.is_head_behind(tables)
    }

    /// Reads one page of new events, and one for the readers that are behind. Returns the readers
    /// whose wait has ended.
    ///
    /// A gap or a storage error ends the wait too. The readers then run into it and report it.
    pub(crate) fn advance(&mut self, tables: &Tables) -> Vec<AutomationId> {
        let mut ended = Vec::new();
        if self.is_head_behind(tables) {
            let newest = Cursor::after_entry(tables.newest_event());
            let (next, matched) = self.read(tables, self.head).unwrap_or_else(|| {
                let all = self.readers.keys().cloned();
                (newest, all.collect())
            });

            for id in matched {
                let is_waiting = self.readers.get(&id).is_some_and(|reader| reader.is_waiting);
                if is_waiting && !self.is_behind(&id) {
                    self.end_wait(&id);
                    ended.push(id);
                }
            }
            self.head = next;
        }

        // Begin with the reader that is furthest behind, so that the others share its later pages.
        if let Some(start) = self.behind.iter().map(|id| self.position(id)).min() {
            let page = self.read(tables, start);
            for id in self.behind.clone() {
                match (&page, self.readers.get_mut(&id)) {
                    (Some((next, _)), Some(reader)) if reader.position >= *next => {}
                    (Some((next, matched)), Some(reader)) if !matched.contains(&id) => {
                        reader.position = *next;
                        if *next >= self.head {
                            self.behind.remove(&id);
                        }
                    }
                    _ => {
                        self.end_wait(&id);
                        ended.push(id);
                    }
                }
            }
        }
        ended
    }

    fn is_head_behind(&self, tables: &Tables) -> bool {
        !self.readers.is_empty() && self.head < Cursor::after_entry(tables.newest_event())
    }

    fn position(&self, id: &AutomationId) -> Cursor {
        match self.readers.get(id) {
            Some(reader) if reader.is_waiting && !self.is_behind(id) => {
                reader.position.max(self.head)
            }
            Some(reader) => reader.position,
            None => Cursor::default(),
        }
    }

    /// Reads the tags in the page after `start`. Returns the end of the page and the readers that
    /// match any of them, or `None` if events are missing or cannot be read.
    fn read(&self, tables: &Tables, start: Cursor) -> Option<(Cursor, BTreeSet<AutomationId>)> {
        let matched = RefCell::new(BTreeSet::new());
        let note_matches = |tag: &str| {
            let mut matched = matched.borrow_mut();
            let candidates = self
                .by_prefix
                .range(..=tag.len())
                .filter_map(|(length, of_length)| of_length.get(tag.get(..*length)?));

            for id in candidates.flatten() {
                if !matched.contains(id)
                    && let Some(reader) = self.readers.get(id)
                    && reader.patterns.iter().any(|pattern| pattern.matches(tag))
                {
                    matched.insert(id.clone());
                }
            }

            // No event is wanted, so no job or return is loaded.
            false
        };

        let (page, _) = read_page(tables, start, &note_matches).ok()?;
        page.gap.is_none().then(|| (page.next, matched.take()))
    }
}
