//! The text that Salt's `survey.diff` prints before its value.

use crate::output::style::sanitize;
use saltern_wire::Value;
use saltern_wire::value::repr;
use similar::TextDiff;

/// Describes each of the `pools`. The first is shown with its result, and each other one with the
/// lines in which its result differs from the first.
pub(super) fn differences(pools: &[Value]) -> String {
    let Some(first) = pools.first() else { return String::new() };

    let mut text = String::new();
    for (position, pool) in pools.iter().enumerate() {
        let minions = repr(&pool["pool"]);
        let size = pool["pool"].as_array().map_or(0, Vec::len);
        text += &format!("minion pool :\n------------\n{minions}\n");
        text += &format!("pool size :\n----------\n    {size}\n");

        if position == 0 {
            text += &format!("pool result :\n------------\n    {}\n", lines_of(pool));
            continue;
        }
        let heading = format!("differences from \"{}\" results :", first_minion(first));
        let old = lines_of(first);
        let new = lines_of(pool);
        let diff = TextDiff::from_lines(old.as_str(), new.as_str());
        let mut unified = diff.unified_diff();
        unified.context_radius(0).header(first_minion(first), first_minion(pool));
        text += &format!("{heading}\n{}\n{unified}\n\n", "-".repeat(heading.len() - 1));
    }
    text
}

fn first_minion(pool: &Value) -> &str {
    pool["pool"][0].as_str().unwrap_or_default()
}

/// Returns the result of `pool` without control characters, and with a newline after each line.
fn lines_of(pool: &Value) -> String {
    let mut text = String::new();
    for line in pool["result"].as_str().unwrap_or_default().lines() {
        text += &sanitize(line);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn later_pools_show_only_the_lines_that_differ_from_the_first() {
        let text = differences(&[
            json!({ "pool": ["a", "b"], "result": "same\nold" }),
            json!({ "pool": ["c"], "result": "same\nnew" }),
        ]);

        assert!(text.starts_with("minion pool :\n------------\n['a', 'b']\n"), "{text}");
        assert!(text.ends_with("--- a\n+++ c\n@@ -2 +2 @@\n-old\n+new\n\n\n"), "{text}");
    }
}
