//! Saves the kernel's IPsec policies, and decides how to restore them. A policy for which there are
//! no keys drops all packets that it selects. The keys themselves are neither read nor changed.

use super::step::{Listing, Step, is_unloaded_module, list, word_after};
use saltern_modules::Host;
use std::collections::BTreeSet;

/// Lists the policies, one on each line. A host without IPsec or without `ip` has none.
pub(super) fn read(host: &Host) -> Listing {
    if !host.has_tool("ip") || is_unloaded_module(host, "xfrm_user") {
        return Ok(String::new());
    }
    match list(host, "ip -oneline xfrm policy list nosock") {
        Err(reason) if reason.contains("Protocol not supported") => Ok(String::new()),
        listing => listing,
    }
}

/// Removes the new policies, and then adds the missing ones.
pub(super) fn restore(saved: &str, current: &str) -> Vec<Step> {
    let saved: BTreeSet<String> = saved.lines().map(as_arguments).collect();
    let current: BTreeSet<String> = current.lines().map(as_arguments).collect();
    let subject = |policy| format!("the IPsec policy {}", identifier(policy));

    let mut steps = Vec::new();
    for policy in current.difference(&saved) {
        let step = Step::new("removed", subject(policy));
        steps.push(step.run("ip xfrm policy delete", identifier(policy)));
    }
    for policy in saved.difference(&current) {
        steps
            .push(Step::new("added", subject(policy)).run("ip xfrm policy update", policy.clone()));
    }
    steps
}

/// Converts a line of the listing into the words that create its policy.
fn as_arguments(line: &str) -> String {
    let text = line.replace('\\', " ").split_whitespace().collect::<Vec<_>>().join(" ");
    match word_after(&text, "mark") {
        Some(mark) => text.replace(mark, &mark.replace('/', " mask ")),
        None => text,
    }
}

/// Returns the words of `policy` by which the kernel tells it from others.
fn identifier(policy: &str) -> String {
    let mut words = policy.split(" dir ").next().unwrap_or_default().to_owned();
    for keyword in ["dir", "mark", "mask", "if_id"] {
        words.extend(word_after(policy, keyword).map(|value| format!(" {keyword} {value}")));
    }
    words
}
