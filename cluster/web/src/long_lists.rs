//! The markup for lists that grow with the number of minions.
//!
//! Such a list shows its beginning, and folds the rest into a `details` element. A table never
//! folds a failure away.

use crate::components::{code, minion_link, table};
use maud::{Html, html};
use saltern_wire::MinionId;
use saltern_wire::text::truncate;

/// The most names or rows that one list contains. More would make the browser stall.
pub(super) const ITEMS_MAX: usize = 1000;

/// The number of names that are shown before the others are folded.
const NAMES_SHOWN: usize = 10;

/// The number of rows that are shown before the others are folded, unless there are more failures.
const ROWS_SHOWN: usize = 20;

/// The number of characters of a target that are shown before the rest is folded.
const TARGET_CHARS_SHOWN: usize = 80;

/// Renders `minions` as links to their pages. The result must not be placed in a `p` element.
pub(super) fn minion_list(minions: &[MinionId]) -> Html {
    name_list(minions, ITEMS_MAX, minion_link)
}

/// Renders the first `items_max` of `items`, and counts the others. The result must not be placed
/// in a `p` element.
pub(super) fn name_list<T>(items: &[T], items_max: usize, name: impl Fn(&T) -> Html) -> Html {
    let listed = &items[..items.len().min(items_max)];
    let (shown, folded) = listed.split_at(listed.len().min(NAMES_SHOWN));
    let omitted = items.len() - listed.len();

    html! {
        @for (index, item) in shown.iter().enumerate() {
            @if index > 0 { " " }
            (name(item))
        }
        @if items.len() > shown.len() {
            " "
            details class="rest" {
                summary { "and " (items.len() - shown.len()) " more" }
                @for item in folded { (name(item)) " " }
                @if omitted > 0 { "… and " (omitted) " that are not listed" }
            }
        }
    }
}

/// Renders a table with a `row` for each of `items`. The first `failures` items are always shown.
pub(super) fn folded_table<T>(
    caption: &str,
    columns: &[&str],
    items: &[T],
    failures: usize,
    row: impl Fn(&T) -> Html,
) -> Html {
    let listed = &items[..items.len().min(ITEMS_MAX)];
    let (shown, folded) = listed.split_at(listed.len().min(failures.max(ROWS_SHOWN)));
    let omitted = items.len() - listed.len();
    let rows = |items: &[T]| html! { @for item in items { (row(item)) } };

    html! {
        (table(caption, columns, rows(shown)))
        @if !folded.is_empty() {
            details class="more" {
                summary { (folded.len()) " more" }
                (table(&format!("{caption}, continued"), columns, rows(folded)))
            }
        }
        @if omitted > 0 { p { "Another " (omitted) " are not listed." } }
    }
}

/// Renders a target expression, which can be a long list of ids. The result must not be placed in a
/// `p` element.
pub(super) fn target_code(expression: &str) -> Html {
    html! {
        @if expression.chars().nth(TARGET_CHARS_SHOWN).is_some() {
            details class="rest" {
                summary { (code(truncate(expression, TARGET_CHARS_SHOWN))) }
                (code(expression))
            }
        } @else {
            (code(expression))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(count: usize) -> Vec<usize> {
        (0..count).collect()
    }

    #[test]
    fn a_long_list_of_names_is_folded_and_complete() {
        let list = |count| name_list(&numbers(count), ITEMS_MAX, |n| html! { (n) }).into_string();

        assert_eq!(list(3), "0 1 2");
        let html = list(800);
        let (shown, folded) = html.split_once("<details").expect("a fold");
        assert_eq!(shown.split_whitespace().count(), NAMES_SHOWN);
        assert!(folded.contains("and 790 more") && folded.contains(" 799 "), "{html}");
    }

    #[test]
    fn a_table_folds_no_failure() {
        let row = |number: &usize| html! { tr { td { (number) } } };

        let html = folded_table("Minions", &["Number"], &numbers(800), 300, row).into_string();

        let (shown, folded) = html.split_once("<details").expect("a fold");
        assert_eq!(shown.matches("<td>").count(), 300);
        assert_eq!(folded.matches("<td>").count(), 500);
    }
}
