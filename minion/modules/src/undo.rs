//! Says which state functions can be undone (ADR 148).
//!
//! **Invariant.** A function that is not listed here cannot be undone, so a new one never claims
//! too much.
//!
//! **Caveat.** The answer depends only on a state's declaration. If a state meets something on the
//! host that it cannot record, it announces [`Intent::Unknown`], and the undo then names it.

pub use saltern_host::undo::*;

use crate::argument_names::has_word;
use crate::{Args, FunctionError, Host, python};
use saltern_wire::{Map, Value};

/// The state functions that announce all their changes, as (modules, functions). Both are separated
/// by spaces. [`coverage`] has the exceptions for some arguments.
const COMPLETE: &[(&str, &str)] = &[
    ("alias kmod ssh_known_hosts", "absent present"),
    ("alternatives", "auto install set"),
    ("apache_conf apache_site", "disabled enabled"),
    ("cron", "absent env_absent env_present file present"),
    (
        "file",
        "absent accumulated append blockreplace comment copy decode directory exists hardlink \
         keyvalue line managed missing mknod prepend pruned recurse rename replace \
         retention_schedule serialize symlink tidied touch uncomment",
    ),
    ("firewalld", "present service"),
    ("host", "absent only present"),
    ("ini", "options_absent options_present sections_absent sections_present"),
    ("iptables nftables", "append chain_absent chain_present delete flush insert set_policy"),
    ("keyboard timezone", "system"),
    ("mount", "fstab_absent fstab_present mounted swap"),
    ("nftables", "table_absent table_present"),
    ("service", "dead disabled enabled masked running unmasked"),
    ("ssh_auth", "absent manage present"),
    ("sysctl", "present"),
    ("webutil", "user_absent user_exists"),
    ("xml", "value_present"),
];

/// The share of a state's changes that an undo reverses. Each text ends the sentence "It cannot be
/// undone, because …".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// All changes are journaled and undone.
    Complete,
    /// The changes end with the run, so there is nothing to undo.
    Needless,
    /// The announced changes are journaled and undone, but there may be others.
    Partial(&'static str),
    /// Nothing is journaled.
    None(&'static str),
}

/// Returns how much of the built-in state `function` with `arguments` can be undone.
pub fn coverage(function: &str, arguments: &Map) -> Coverage {
    let (module, name) = function.split_once('.').unwrap_or_default();
    let is_set = |argument: &str| arguments.get(argument).is_some_and(python::is_true);
    let is_listed =
        COMPLETE.iter().any(|(modules, names)| has_word(modules, module) && has_word(names, name));

    match (module, name) {
        ("cmd", _) if declares_undo(arguments) => Coverage::Complete,
        ("cmd", _) => Coverage::None("the command has no `undo`"),

        ("environ", "setenv") => Coverage::Needless,

        ("apache_module", _) => Coverage::Partial("the modules that it needs stay enabled"),
        ("file", "patch") => Coverage::Partial("a patch may change files that are not recorded"),
        ("file", _) if is_listed && is_set("selinux") => {
            Coverage::Partial("the rule in the SELinux policy stays")
        }
        ("firewalld", "present") if is_set("interfaces") || is_set("prune_interfaces") => {
            Coverage::Partial("NetworkManager may keep the zone of an interface")
        }
        ("module", _) if manages_guests(arguments) => {
            Coverage::None("it changes containers or virtual machines")
        }
        ("module", _) => Coverage::Partial("a function may make changes that are not recorded"),
        ("mount", "unmounted") => Coverage::Partial("not every file system can be mounted again"),
        ("pkgrepo", _) => Coverage::Partial("package lists and imported keys stay"),
        _ if is_listed => Coverage::Complete,

        ("pkg" | "pip" | "npm" | "gem", _) => Coverage::None("it changes packages"),
        ("system", "reboot") => Coverage::None("it reboots the host"),
        ("user" | "group", _) => Coverage::None("it changes accounts"),
        _ => Coverage::None("this kind of state does not record its changes"),
    }
}

/// Returns the diff between `old` and `new` as file states report it. That is a short placeholder
/// if either content is binary or too large, or if the setting `obfuscate_templates` hides it.
///
/// Fails if that setting cannot be read.
pub fn unified_diff(host: &Host, old: &[u8], new: &[u8]) -> Result<String, FunctionError> {
    if host.tree().option("obfuscate_templates")?.is_some() {
        return Ok(crate::file::OBFUSCATED.into());
    }
    Ok(crate::file::describe_contents(old, new))
}

/// Returns whether the `arguments` of a `cmd` state say how to undo it.
fn declares_undo(arguments: &Map) -> bool {
    let repeat = Args::default().with("undo_repeat", arguments.get("undo_repeat").cloned());
    arguments.get("undo").is_some_and(Value::is_string)
        || repeat.flag("undo_repeat", false).unwrap_or(false)
}

/// Returns whether the `arguments` of a `module` state call a function of `lxc` or `virt`.
/// Restoring only some of a guest's files would damage it.
fn manages_guests(arguments: &Map) -> bool {
    let name = arguments.get("name").and_then(Value::as_str);
    let mut functions = arguments.keys().map(String::as_str).chain(name);
    functions.any(|function| function.starts_with("lxc.") || function.starts_with("virt."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_table_names_states_that_exist() {
        for (modules, names) in COMPLETE {
            for module in modules.split(' ') {
                for state in names.split(' ').map(|name| format!("{module}.{name}")) {
                    assert!(crate::find_state(&state).is_some(), "{state}");
                }
            }
        }
    }

    #[test]
    fn only_listed_states_and_commands_with_an_undo_are_complete() {
        for (function, arguments, is_complete) in [
            ("file.managed", json!({}), true),
            ("file.managed", json!({"selinux": {"setype": "etc_t"}}), false),
            ("file.shredded", json!({}), false),
            ("cmd.run", json!({}), false),
            ("cmd.run", json!({"undo": "rm a"}), true),
            ("cmd.wait", json!({"undo_repeat": true}), true),
            ("cmd.wait", json!({"undo_repeat": "False"}), false),
        ] {
            let found = coverage(function, arguments.as_object().expect("a mapping"));
            assert_eq!(found == Coverage::Complete, is_complete, "{function} {arguments}");
        }
    }
}
