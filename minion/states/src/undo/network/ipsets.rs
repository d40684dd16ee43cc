//! Saves the sets of addresses to which rules of iptables refer, and decides how to restore their
//! members. New sets stay, because they do nothing without a rule.

use super::step::{Listing, Step, is_unloaded_module, list, word_after};
use saltern_modules::Host;
use std::collections::BTreeMap;

/// Lists the sets as the commands that create them. A host without `ipset` has none.
pub(super) fn read(host: &Host) -> Listing {
    if !host.has_tool("ipset") || is_unloaded_module(host, "ip_set") {
        return Ok(String::new());
    }
    list(host, "ipset save")
}

/// Gives each former set its former members. Members that have a timeout do not come back.
pub(super) fn restore(saved: &str, current: &str) -> Vec<Step> {
    let current = sets(current);

    // The members of a list are other sets, which must exist first.
    let mut saved = Vec::from_iter(sets(saved));
    saved.sort_by_key(|(_, set)| set.creation.contains(" list:set"));

    let mut steps = Vec::new();
    for (name, before) in saved {
        let now = current.get(name);

        let mut commands = Vec::from_iter(now.is_none().then(|| before.creation.to_owned()));
        for member in now.into_iter().flat_map(|now| now.members.keys()) {
            if !before.members.contains_key(member) {
                commands.push(format!("del {name} {member}"));
            }
        }
        for (member, addition) in &before.members {
            let found = now.and_then(|now| now.members.get(member));
            let is_intact = found.is_some_and(|line| is_exception(line) == is_exception(addition));
            if !is_intact && word_after(addition, "timeout").is_none_or(|seconds| seconds == "0") {
                commands.push((*addition).to_owned());
            }
        }

        if !commands.is_empty() {
            let step = Step::new("restored", format!("the IP set {name}"));
            steps.push(step.feed("ipset -exist restore", commands.join("\n") + "\n"));
        }
    }
    steps
}

/// Returns whether the line `addition` excludes its member from the set.
fn is_exception(addition: &str) -> bool {
    addition.split(' ').any(|word| word == "nomatch")
}

/// The lines of `ipset save` for one set.
#[derive(Default)]
struct Set<'a> {
    creation: &'a str,
    /// The line that adds each member.
    members: BTreeMap<&'a str, &'a str>,
}

fn sets(listing: &str) -> BTreeMap<&str, Set<'_>> {
    let mut sets = BTreeMap::<&str, Set<'_>>::new();
    for line in listing.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["create", name, ..] => sets.entry(name).or_default().creation = line,
            ["add", name, member, ..] => {
                sets.entry(name).or_default().members.insert(member, line);
            }
            _ => {}
        }
    }
    sets
}
