//! Describes the differences between two highstates and two pillars of one minion.

use super::files::StateFiles;
use super::highstate::{CompiledState, Highstate};
use super::inputs::{Input, Inputs};
use super::task::{FoundChange, Side, Sides, Verdict};
use crate::placeholder::{key_name, packed_map};
use lru::LruCache;
use saltern_api_types::equal_changes::replace_word;
use saltern_api_types::preview::{ID_PLACEHOLDER, PreviewChange, PreviewChangeKind, PreviewDetail};
use saltern_sls::Error;
use saltern_sls::compile::{State, affects_result, is_requisite};
use saltern_sls::data::{pack, to_json, unpack, without_marks};
use saltern_wire::files::ObjectId;
use saltern_wire::{Map, MinionId, Value};
use similar::{Algorithm, DiffTag, TextDiff, capture_diff_slices};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

/// The size of the largest file whose lines are compared, in bytes.
const COMPARED_BYTES_MAX: usize = 256 << 10;

/// The time after which the search for the shortest diff settles for a longer one.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum size of one diff, in bytes.
const DIFF_BYTES_MAX: usize = 16 << 10;

/// The maximum total size of one minion's changes, in bytes.
const MINION_BYTES_MAX: usize = 1 << 20;

/// The number of diffs between files that are kept for further minions.
const FILE_DIFFS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// A describer of changed states, which compares each pair of files only once.
pub(super) struct Describer {
    files: Sides<Arc<StateFiles>>,
    file_diffs: LruCache<[Option<ObjectId>; 2], String>,
}

/// A state with the data that it reads.
type StateWithInputs<'a> = (&'a CompiledState, &'a Inputs);

impl Describer {
    pub(super) fn new(files: Sides<Arc<StateFiles>>) -> Self {
        Self { files, file_diffs: LruCache::new(FILE_DIFFS_MAX) }
    }

    /// Returns the changes from the states of `current` to those of `branch`.
    ///
    /// A state that would fail only in the branch is not among them. Also returns the error of the
    /// first such state.
    pub(super) fn state_changes(
        &mut self,
        current: &Highstate,
        branch: &Highstate,
    ) -> (Vec<PreviewChange>, Option<Error>) {
        let moved = moved_positions(current, branch);
        let mut remaining: HashMap<&str, StateWithInputs<'_>> =
            current.iter().map(|old| (old.0.tag.as_str(), old)).collect();

        let mut changes = Vec::new();
        let mut failure = None;
        for (position, (new, inputs)) in branch.iter().enumerate() {
            let old = remaining.remove(new.tag.as_str());
            let mut details = match self.result_details(old, (new, inputs)) {
                Ok(details) => details,
                Err(error) => {
                    failure = failure.or(Some(error));
                    continue;
                }
            };
            let old = old.map(|(old, _)| old);
            let kind = match old {
                None => PreviewChangeKind::Added,
                Some(_) if details.is_empty() => PreviewChangeKind::Reordered,
                Some(_) => PreviewChangeKind::Changed,
            };

            if old.map_or("{}", |old| &old.requisites) != new.requisites {
                details.push(argument_detail("requisites", old, new, is_requisite));
            }
            if !details.is_empty() || moved.contains(&position) {
                changes.push(change_of(kind, &new.state, details));
            }
        }

        for (old, _) in current.iter().filter(|(old, _)| remaining.contains_key(old.tag.as_str())) {
            changes.push(change_of(PreviewChangeKind::Removed, &old.state, Vec::new()));
        }
        (changes, failure)
    }

    /// Returns the differences that affect the result of a state. `old` is `None` if it is new.
    ///
    /// Fails if the state would newly fail in the branch, because the compiler has found a mistake
    /// in it, or because one of its inputs has an error.
    fn result_details(
        &mut self,
        old: Option<StateWithInputs<'_>>,
        (new, new_inputs): StateWithInputs<'_>,
    ) -> Result<Vec<PreviewDetail>, Error> {
        let (old, old_inputs) = old.unzip();
        if let Some(defect) = &new.state.defect
            && old.is_none_or(|old| old.state.defect.is_none())
        {
            return Err(new.state.location.error(defect));
        }

        let mut details = Vec::new();
        if old.is_none_or(|old| old.arguments != new.arguments) {
            details.push(argument_detail("arguments", old, new, affects_result));
        }
        if old.is_some_and(|old| old.state.defect.is_some()) && new.state.defect.is_none() {
            let diff = "@@ the state no longer fails\n".into();
            details.push(PreviewDetail { subject: "declaration".into(), diff });
        }

        let subjects = old_inputs.into_iter().chain([new_inputs]).flat_map(Inputs::keys);
        for subject in BTreeSet::from_iter(subjects) {
            match [old_inputs.and_then(|inputs| inputs.get(subject)), new_inputs.get(subject)] {
                [old, new] if old == new => {}
                [Some(Input::Broken(old)), Some(Input::Broken(new))]
                    if old.message == new.message => {}
                [_, Some(Input::Broken(error))] => return Err(error.clone()),
                inputs => {
                    let diff = self.input_diff(subject, inputs);
                    details.push(PreviewDetail { subject: subject.clone(), diff });
                }
            }
        }

        for detail in &mut details {
            if old.into_iter().chain([new]).any(|compiled| hides_changes(&compiled.state)) {
                detail.diff = "@@ the state does not show its changes\n".into();
            }
        }
        Ok(details)
    }

    /// Returns the diff between the current and the branch's version of an input.
    fn input_diff(&mut self, subject: &str, inputs: [Option<&Input>; 2]) -> String {
        if inputs.iter().any(|input| matches!(input, Some(Input::Pillar(_)))) {
            return "@@ the value differs\n".into();
        }

        let text_of = |side: Side, input: Option<&Input>| match input {
            Some(Input::File(id)) => {
                let content = self.files.get(side).content_uncached(*id, subject).ok();
                let content = content.filter(|bytes| bytes.len() <= COMPARED_BYTES_MAX);
                let text = content.and_then(|bytes| String::from_utf8(bytes).ok());
                let text = text.filter(|text| !text.contains('\0'));
                text.unwrap_or_else(|| format!("(binary or large file {})\n", id.short()))
            }
            Some(Input::Text(text)) => text.clone(),
            Some(Input::Pillar(_) | Input::Broken(_)) | None => String::new(),
        };
        let compare =
            || diff(&text_of(Side::Current, inputs[0]), &text_of(Side::Branch, inputs[1]));

        let ids = match inputs {
            [Some(Input::File(old)), Some(Input::File(new))] => [Some(*old), Some(*new)],
            [Some(Input::File(old)), None] => [Some(*old), None],
            [None, Some(Input::File(new))] => [None, Some(*new)],
            _ => return compare(),
        };
        self.file_diffs.get_or_insert(ids, compare).clone()
    }
}

/// Returns a change for each key that differs between two packed pillars.
pub(super) fn pillar_changes(current: &Value, branch: &Value) -> Vec<PreviewChange> {
    let [current, branch] = [current, branch].map(|packed| pack(&without_marks(&unpack(packed))));
    let maps = packed_map(&current).zip(packed_map(&branch));
    maps.map(|(current, branch)| key_changes(current, branch, "")).unwrap_or_default()
}

/// Returns the verdict for a `minion` that has `changes`, cut to their maximum size.
pub(super) fn verdict_of(
    changes: Vec<PreviewChange>,
    minion: &MinionId,
    doubt: Option<String>,
    failure: Option<String>,
) -> Verdict {
    let mut kept = Vec::new();
    let mut bytes = 0;
    let mut is_cut = false;
    for change in changes {
        let mut found = with_keys(change, minion);
        for PreviewDetail { diff, .. } in &mut found.change.details {
            if diff.len() > DIFF_BYTES_MAX {
                let end = diff[..diff.floor_char_boundary(DIFF_BYTES_MAX)].rfind('\n');
                diff.replace_range(end.map_or(0, |end| end + 1).., "@@ the rest is left out\n");
                is_cut = true;
            }
        }

        // A directory can have too many changed files, and should still be named.
        if bytes + found.bytes() > MINION_BYTES_MAX {
            found.change.details.clear();
            is_cut = true;
        }
        if bytes + found.bytes() <= MINION_BYTES_MAX {
            bytes += found.bytes();
            kept.push(found);
        }
    }
    Verdict::Changed { changes: kept, is_cut, doubt, failure }
}

/// Returns `text` with `<id>` wherever it has the id of `minion` as a whole word.
pub(crate) fn without_id(text: &str, minion: &MinionId) -> String {
    replace_word(text, minion.as_str(), ID_PLACEHOLDER)
}

fn with_keys(change: PreviewChange, minion: &MinionId) -> FoundChange {
    let PreviewChange { kind, id, function, name, sls, details } = &change;
    let mut text = format!("{kind:?}\0{id}\0{function}\0{name}\0{sls}");
    for PreviewDetail { subject, diff } in details {
        text.extend(["\0", subject, "\0"]);
        text.extend(diff.split_inclusive('\n').filter(|line| line.starts_with(['+', '-'])));
    }

    let exact_key = blake3::hash(text.as_bytes()).into();
    let general_key = blake3::hash(without_id(&text, minion).as_bytes()).into();
    FoundChange { change, exact_key, general_key }
}

fn key_changes(current: &Map, branch: &Map, prefix: &str) -> Vec<PreviewChange> {
    let mut changes = Vec::new();
    for key in branch.keys().chain(current.keys().filter(|key| !branch.contains_key(*key))) {
        let id = format!("{prefix}{}", key_name(key));
        let kind = match (current.get(key), branch.get(key)) {
            (None, _) => PreviewChangeKind::PillarAdded,
            (_, None) => PreviewChangeKind::PillarRemoved,
            (Some(old), Some(new)) if old == new => continue,
            (Some(old), Some(new)) => {
                if let Some((old, new)) = packed_map(old).zip(packed_map(new)) {
                    changes.extend(key_changes(old, new, &format!("{id}:")));
                    continue;
                }
                PreviewChangeKind::PillarChanged
            }
        };

        let (function, name, sls, details) = Default::default();
        changes.push(PreviewChange { kind, id, function, name, sls, details });
    }
    changes
}

/// Returns the positions in `branch` of the states that were moved or added.
fn moved_positions(current: &Highstate, branch: &Highstate) -> BTreeSet<usize> {
    let [old, new] = [current, branch]
        .map(|side| Vec::from_iter(side.iter().map(|(compiled, _)| compiled.tag.as_str())));
    let steps = capture_diff_slices(Algorithm::RawMyers, &old, &new);
    let unequal = steps.iter().filter(|step| step.tag() != DiffTag::Equal);
    unequal.flat_map(|step| step.new_range()).collect()
}

fn change_of(kind: PreviewChangeKind, state: &State, details: Vec<PreviewDetail>) -> PreviewChange {
    PreviewChange {
        kind,
        id: state.id.clone(),
        function: state.full_function(),
        name: state.name.clone(),
        sls: state.sls.clone(),
        details,
    }
}

/// Returns whether the author of `state` keeps its changes out of results.
fn hides_changes(state: &State) -> bool {
    ["show_changes", "show_diff"].iter().any(|name| state.flag(name) == Some(false))
        || state.flag("no_log") == Some(true)
}

/// Compares the arguments of two versions of a state for whose names `is_wanted` returns true.
fn argument_detail(
    subject: &str,
    old: Option<&CompiledState>,
    new: &CompiledState,
    is_wanted: fn(&str) -> bool,
) -> PreviewDetail {
    let text_of = |compiled: &CompiledState| {
        let mut text = String::new();
        for (name, value) in BTreeMap::from_iter(&compiled.state.chunk) {
            // The change itself names the function.
            if is_wanted(name) && name != "state" && name != "fun" {
                write_value(&mut text, "", &format!("{name}:"), &to_json(value));
            }
        }
        text
    };
    let diff = diff(&old.map(text_of).unwrap_or_default(), &text_of(new));
    PreviewDetail { subject: subject.into(), diff }
}

/// Appends `value` after `label`, with one line for each item and for each line of a text. A YAML
/// emitter would fold and escape long texts, whose diff could then not be read.
fn write_value(text: &mut String, indent: &str, label: &str, value: &Value) {
    let deeper = format!("{indent}  ");
    text.extend([indent, label]);
    if let Some(lines) = value.as_str().filter(|lines| lines.contains('\n')) {
        text.push_str(if lines.ends_with('\n') { " |\n" } else { " |-\n" });
        text.extend(lines.split_terminator('\n').flat_map(|line| [&deeper, line, "\n"]));
    } else if let Some(map) = value.as_object().filter(|map| !map.is_empty() && label != "-") {
        text.push('\n');
        for (key, value) in map {
            write_value(text, &deeper, &format!("{key}:"), value);
        }
    } else if let Some(items) = value.as_array().filter(|items| !items.is_empty()) {
        text.push('\n');
        for item in items {
            write_value(text, &deeper, "-", item);
        }
    } else {
        text.push_str(&format!(" {value}\n"));
    }
}

/// Returns a unified diff without line numbers, which would differ between minions.
fn diff(old: &str, new: &str) -> String {
    let lines = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    let mut hunks = Vec::new();
    for steps in lines.grouped_ops(2) {
        let changes = steps.iter().flat_map(|step| lines.iter_changes(step));
        let shown =
            changes.map(|line| format!("{}{}\n", line.tag(), line.value().trim_end_matches('\n')));
        hunks.push(String::from_iter(shown));
    }

    if hunks.is_empty() { "@@ the difference has no text\n".into() } else { hunks.join("@@\n") }
}
