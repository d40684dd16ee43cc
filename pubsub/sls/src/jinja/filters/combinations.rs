//! The filters that list combinations of items, in the order of Python's module `itertools`.
//!
//! Their results grow exponentially, and pillar templates run on masters. The size of each result
//! is therefore limited, and counts towards the template's limit on steps.

use super::lists::iterate_all;
use super::{Arguments, Result, add_wrapped_filter};
use crate::data::{List, Value, iterate, template_error, tuple};
use crate::jinja::arguments::KEYWORD_ONLY;
use minijinja::{Environment, State};
use std::sync::Arc;

/// The maximum number of values in one result, counting the tuples and their items. It keeps a
/// result below about 100 MB.
const VALUES_MAX: usize = 1_000_000;

/// The number of steps that each value of a result costs, which is about its size in bytes. The
/// limit on steps thus also bounds the memory of all results that a template keeps.
const VALUE_STEPS: u64 = 32;

/// Registers the filters `product`, `permutations`, `combinations` and
/// `combinations_with_replacement`.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_wrapped_filter(environment, "product", Arc::new(product));
    add_wrapped_filter(environment, "permutations", Arc::new(permutations));
    add_wrapped_filter(environment, "combinations", Arc::new(combinations));
    add_wrapped_filter(
        environment,
        "combinations_with_replacement",
        Arc::new(combinations_with_replacement),
    );
}

/// Lists all tuples that take one item from `value` and one from each argument.
fn product(state: &mut State<'_, '_>, value: Value, arguments: &Arguments) -> Result {
    let lists = iterate_all(&value, arguments)?;
    let repeat =
        arguments.get(KEYWORD_ONLY, "repeat").map_or(Ok(1), |count| length("repeat", &count))?;
    let width = lists.len().saturating_mul(repeat);
    if width > 0 && lists.iter().any(Vec::is_empty) {
        return Ok(List::value(Vec::new()));
    }

    check_size(width)?;
    collect(state, &lists, vec![0; width], |indices| {
        let has_next = |at: &usize| indices[*at] + 1 < lists[at % lists.len()].len();
        let at = (0..width).rfind(has_next)?;
        indices[at] += 1;
        indices[at + 1..].fill(0);
        Some(())
    })
}

/// Lists all orderings of `r` items of `value`. By default, `r` is the number of items.
fn permutations(state: &mut State<'_, '_>, value: Value, arguments: &Arguments) -> Result {
    let items = iterate(&value)?;
    let count = items.len();
    let width =
        arguments.get(0, "r").filter(|r| !r.is_none()).map_or(Ok(count), |r| length("r", &r))?;
    if width > count {
        return Ok(List::value(Vec::new()));
    }

    // `order` begins with the current tuple. `swaps[at]` counts the later items that have been
    // swapped into the position `at`. When all have been, a rotation restores their order.
    let mut order: Vec<usize> = (0..count).collect();
    let mut swaps = vec![0; width];
    collect(state, &[items], (0..width).collect(), |indices| {
        for at in (0..width).rev() {
            swaps[at] += 1;
            if at + swaps[at] < count {
                order.swap(at, at + swaps[at]);
                indices.copy_from_slice(&order[..width]);
                return Some(());
            }
            swaps[at] = 0;
            order[at..].rotate_left(1);
        }
        None
    })
}

/// Lists all choices of `r` different items of `value`.
fn combinations(state: &mut State<'_, '_>, value: Value, arguments: &Arguments) -> Result {
    let items = iterate(&value)?;
    let width = length("r", &arguments.required(0, "r")?)?;
    let Some(unchosen) = items.len().checked_sub(width) else { return Ok(List::value(Vec::new())) };

    collect(state, &[items], (0..width).collect(), |indices| {
        let at = (0..width).rfind(|at| indices[*at] < at + unchosen)?;
        let first = indices[at] + 1;
        for (offset, index) in indices[at..].iter_mut().enumerate() {
            *index = first + offset;
        }
        Some(())
    })
}

/// Lists all choices of `r` items of `value`, in which an item may be repeated.
fn combinations_with_replacement(
    state: &mut State<'_, '_>,
    value: Value,
    arguments: &Arguments,
) -> Result {
    let items = iterate(&value)?;
    let count = items.len();
    let width = length("r", &arguments.required(0, "r")?)?;
    if width > 0 && count == 0 {
        return Ok(List::value(Vec::new()));
    }

    check_size(width)?;
    collect(state, &[items], vec![0; width], |indices| {
        let at = indices.iter().rposition(|index| index + 1 < count)?;
        let next = indices[at] + 1;
        indices[at..].fill(next);
        Some(())
    })
}

/// Returns a list of tuples, whose positions take their items from each of `lists` in turn.
///
/// `indices` selects the items of the first tuple. `advance` changes them to those of the next
/// tuple, and returns `None` after the last one. Fails if the result exceeds a limit.
fn collect(
    state: &State<'_, '_>,
    lists: &[Vec<Value>],
    mut indices: Vec<usize>,
    mut advance: impl FnMut(&mut [usize]) -> Option<()>,
) -> Result {
    let values_per_tuple = indices.len() + 1;
    let mut tuples = Vec::new();
    loop {
        check_size((tuples.len() + 1) * values_per_tuple)?;
        state.consume_fuel(values_per_tuple as u64 * VALUE_STEPS)?;
        let items =
            indices.iter().zip(lists.iter().cycle()).map(|(index, list)| list[*index].clone());
        tuples.push(tuple(items));

        if advance(&mut indices).is_none() {
            return Ok(List::value(tuples));
        }
    }
}

/// Fails if a result of `value_count` values would be too large.
fn check_size(value_count: usize) -> Result<()> {
    if value_count > VALUES_MAX {
        return Err(template_error(format!(
            "the combinations exceed the limit of {VALUES_MAX} values; combine fewer items"
        )));
    }
    Ok(())
}

/// Converts the argument `name` to a number of items. Fails unless it is a non-negative integer.
fn length(name: &str, value: &Value) -> Result<usize> {
    value.as_usize().filter(|_| value.is_integer()).ok_or_else(|| {
        template_error(format!("the argument '{name}' must be an integer of 0 or more"))
    })
}
