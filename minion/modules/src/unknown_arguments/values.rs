//! Finds mistakes in the use of known arguments that cause only a warning, such as `timeout` for a
//! background command.

use crate::{Args, beacon_states, hosts, lxc, pip, python};
use saltern_wire::Value;
use std::collections::BTreeSet;

/// Returns a warning for each such mistake in the `args` of `state`.
pub(super) fn warnings(state: &str, args: &Args) -> Vec<String> {
    let describe = |names: Vec<&str>, problem: &str| -> Vec<String> {
        names.iter().map(|name| format!("the argument '{name}' of {state} {problem}")).collect()
    };

    match state.split_once('.').unwrap_or_default() {
        ("beacon", "present") => beacon_states::unread_item_options(args)
            .iter()
            .map(|name| format!("the items of this beacon have no option '{name}'. Remove it"))
            .collect(),
        ("cmd", _) => {
            describe(unused_in_background(state, args), "does not apply to a background command")
        }
        ("host", _) if hosts::has_invalid_address(args) => {
            describe(vec!["ip"], "is not an IP address. Correct it")
        }
        ("lxc", "present") => describe(
            lxc::ineffective_arguments(args),
            "has no effect with this origin and storage. Remove it",
        ),
        ("pip", "installed") | ("virtualenv", _) => {
            let mut warnings = describe(
                pip::requirements::removed_arguments(args),
                "fails every installation, because pip no longer has that option. Remove it",
            );
            if state == "pip.installed" && args.non_empty("repo").is_some() {
                warnings.extend(describe(vec!["repo"], "has no effect, as in Salt. Remove it"));
            }
            warnings
        }
        ("pkg", "installed" | "latest" | "purged" | "removed") if repeats_package(args) => {
            describe(vec!["pkgs"], "has a package twice, which fails the state. Remove one")
        }
        _ => Vec::new(),
    }
}

/// Returns the `args` that the `cmd` `function` ignores because it does not wait for its command.
pub(super) fn unused_in_background(function: &str, args: &Args) -> Vec<&'static str> {
    let is_background = function == "cmd.run_bg" || args.flag("bg", false).unwrap_or(false);
    let is_unused = |name: &&str| is_background && args.get(name).is_some_and(python::is_true);
    ["stdin", "timeout"].into_iter().filter(is_unused).collect()
}

fn repeats_package(args: &Args) -> bool {
    let name_of = |item: &Value| match item.as_object() {
        Some(with_version) => with_version.keys().next().cloned(),
        None => Some(python::text(item)),
    };
    let mut seen = BTreeSet::new();
    !args.list("pkgs").iter().filter_map(name_of).all(|name| seen.insert(name))
}
