//! Finds the data that Jinja2 would read only when the result of a filter such as `map` is used.
//!
//! Saltern runs such a filter at once, and its [`Generator`] warns if that data has changed by
//! then. Each item is watched only until its turn, so a loop may change the item that it has got.
//! Where the data cannot be told exactly, more is watched.

use super::arguments::{Arguments, KEYWORD_ONLY};
use super::filters::item_of;
use super::loops::is_loop;
use crate::data::objects::is_namespace;
use crate::data::values::{Checkpoint, SEARCHED_VALUES_MAX, objects_in};
use crate::data::{Generator, Sources, Value, ValueKind, items};
use minijinja::tests::is_sameas;

/// The maximum number of lists and maps that are checked for every item. Beyond it, a change of any
/// value counts.
const SHARED_SOURCES_MAX: usize = 1_000;

/// The inputs of a filter whose result is a generator, as they were before the filter ran.
pub(super) struct LazyInputs {
    /// The sources, where `by_item` refers to the items of the filtered value.
    sources: Sources,
    /// The items of the filtered value, if the filter yields only some of them.
    candidates: Option<Vec<Value>>,
    /// The number of nested values that may still be searched.
    budget: usize,
}

impl LazyInputs {
    /// Watches what `filter` reads of `subject` and of its arguments `values`.
    pub(super) fn watch(filter: &str, subject: &Value, values: &[Value]) -> Self {
        let mut inputs =
            Self { sources: sources_of(subject), candidates: None, budget: SEARCHED_VALUES_MAX };
        let arguments = Arguments::from_values(values);
        let path = match filter {
            "selectattr" | "rejectattr" => arguments.get(0, "attribute"),
            "map" if arguments.positional.is_empty() => arguments.get(KEYWORD_ONLY, "attribute"),
            _ => None,
        };

        // The other filters only pass their items on, so a change within one is seen anyway.
        let selects = matches!(filter, "select" | "reject" | "selectattr" | "rejectattr");
        let reads_contents = selects || (filter == "map" && path.is_none());
        inputs.watch_arguments(&arguments, reads_contents || filter == "compress");
        if !selects && filter != "map" {
            let by_item = std::mem::take(&mut inputs.sources.by_item);
            inputs.sources.shared.extend(by_item.into_iter().flatten());
            return inputs;
        }

        let items = if subject.kind() == ValueKind::Seq { items(subject) } else { Vec::new() };
        inputs.sources.by_item.resize(items.len() + 1, Vec::new());
        for (index, item) in items.iter().enumerate() {
            let (mut checkpoints, found) = follow(item, path.as_ref());
            if reads_contents {
                checkpoints.extend(inputs.checkpoints_within(&found));
            }
            inputs.sources.by_item[index].extend(checkpoints);
        }
        inputs.candidates = selects.then_some(items);
        inputs
    }

    /// Returns the sources of the generator that yields `results`.
    pub(super) fn into_sources(self, results: &[Value]) -> Sources {
        let mut sources = match self.candidates {
            Some(candidates) => by_selected_item(self.sources, &candidates, results),
            None => self.sources,
        };
        if sources.shared.len() > SHARED_SOURCES_MAX {
            let loops = sources.shared.into_iter().find(|one| matches!(one, Checkpoint::Loops(_)));
            sources.shared = loops.into_iter().chain([Checkpoint::of_everything()]).collect();
        }
        sources
    }

    /// Watches the `arguments`, and the values within them if the filter `reads_contents`.
    fn watch_arguments(&mut self, arguments: &Arguments, reads_contents: bool) {
        let is_search = arguments.positional.iter().any(|value| value.as_str() == Some("in"));
        let keywords = arguments.keywords.iter().map(|(_, value)| value);
        for argument in arguments.positional.iter().chain(keywords) {
            let Sources { shared, by_item } = sources_of(argument);
            self.sources.shared.extend(shared.into_iter().chain(by_item.into_iter().flatten()));

            // The test `in` reads only the keys of a map.
            let reads_only_keys = is_search && argument.kind() == ValueKind::Map;
            if reads_contents && !reads_only_keys {
                let checkpoints = self.checkpoints_within(argument);
                self.sources.shared.extend(checkpoints);
            }
        }
    }

    /// Returns checkpoints that see a change at any depth of `value`.
    fn checkpoints_within(&mut self, value: &Value) -> Vec<Checkpoint> {
        match objects_in(value, &mut self.budget) {
            Some(objects) => objects.iter().filter_map(checkpoint_of).collect(),
            None => checkpoint_of(value).into_iter().chain([Checkpoint::of_everything()]).collect(),
        }
    }
}

/// Returns the data that decides which items `input` has.
fn sources_of(input: &Value) -> Sources {
    match input.downcast_object_ref::<Generator>() {
        Some(generator) => generator.remaining_sources(),
        None => Sources { shared: Vec::from_iter(Checkpoint::of(input)), by_item: Vec::new() },
    }
}

/// Returns a checkpoint for `value` without its contents, or `None` if it cannot change.
fn checkpoint_of(value: &Value) -> Option<Checkpoint> {
    if is_loop(value) {
        return Some(Checkpoint::of_loops());
    }

    // Namespaces and cyclers have no version of their own.
    let has_no_version = || is_namespace(value) || value.kind() == ValueKind::Plain;
    Checkpoint::of(value).or_else(|| has_no_version().then(Checkpoint::of_everything))
}

/// Returns checkpoints for the containers along the attribute `path` of `item`, and the value at
/// its end. Without a path, that value is the item.
fn follow(item: &Value, path: Option<&Value>) -> (Vec<Checkpoint>, Value) {
    let Some(path) = path.filter(|path| !path.is_none()) else { return (Vec::new(), item.clone()) };
    let Some(keys) = path.as_str() else {
        return (Vec::from_iter(checkpoint_of(item)), item.get_item(path).unwrap_or_default());
    };

    let mut checkpoints = Vec::new();
    let mut current = item.clone();
    for key in keys.split('.') {
        checkpoints.extend(checkpoint_of(&current));
        current = item_of(&current, key);
    }
    (checkpoints, current)
}

/// Regroups the `sources` of `candidates` by the `selected` ones. To find the next selected item,
/// Python tests all candidates up to it.
fn by_selected_item(sources: Sources, candidates: &[Value], selected: &[Value]) -> Sources {
    let mut shared = sources.shared;
    let mut by_candidate = sources.by_item.into_iter();
    let mut selected = selected.iter().peekable();

    let mut by_item = Vec::new();
    let mut pending = Vec::new();
    for (candidate, checkpoints) in candidates.iter().zip(&mut by_candidate) {
        pending.extend(checkpoints);
        if selected.next_if(|item| is_sameas(item, candidate)).is_some() {
            by_item.push(std::mem::take(&mut pending));
        }
    }
    pending.extend(by_candidate.flatten());

    // The guard may have replaced an item by a copy, whose position is not known.
    if selected.peek().is_some() {
        shared.append(&mut pending);
    }
    by_item.push(pending);
    Sources { shared, by_item }
}
