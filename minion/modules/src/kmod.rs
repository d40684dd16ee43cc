//! The `kmod.*` states, which load and unload kernel modules, optionally across reboots.
//!
//! **Invariant.** A module is only listed for the next boot after the kernel has loaded it.

use crate::reversal;
use crate::validate::{checked_word, join_lines};
use crate::{Args, CheckOutcome, CheckResult, FunctionError, Host, StateFunction, parameters};
use serde_json::json;
use std::path::Path;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "kmod.absent",
        parameters!("name, persist=False, comment=True, mods=None"),
        |host, args| check_modules(host, args, false),
    ),
    StateFunction::new(
        "kmod.present",
        parameters!("name, persist=False, mods=None"),
        |host, args| check_modules(host, args, true),
    ),
];

/// Checks `kmod.present` if `present` is true, and `kmod.absent` otherwise.
fn check_modules(host: &Host, args: &Args, present: bool) -> CheckResult {
    let names = args.texts(if args.get("mods").is_some() { "mods" } else { "name" })?;
    let config_path = Path::new(if host.has_systemd() {
        "/etc/modules-load.d/salt_managed.conf"
    } else {
        "/etc/modules"
    });

    let loaded = host.read_config("/proc/modules")?;
    let old_config = host.read_config(config_path)?;

    // For each module, plan the edit of the boot configuration and the load or unload command.
    let mut new_config = old_config.clone();
    let mut changed = Vec::new();
    let mut programs = Vec::new();
    for name in &names {
        let name = checked_word("a kernel module name", name, "_-")?;
        let is_loaded = lists_module(&loaded, &name) || present && is_built_in(host, &name)?;

        let needs_edit =
            args.flag("persist", false)? && lists_module(&new_config, &name) != present;
        if needs_edit {
            new_config = if present {
                with_module(&new_config, &name)
            } else {
                without_module(&new_config, &name, args.flag("comment", true)?)
            };
        }

        if is_loaded != present {
            let (tool, opposite) =
                if present { ("modprobe", "kmod.absent") } else { ("rmmod", "kmod.present") };
            let subject = format!("kernel module {name}");
            let restore = reversal::state(&subject, opposite, &json!({"name": name}));
            programs.push((host.tool(tool).arg(&name), restore));
        }

        if needs_edit || is_loaded != present {
            changed.push(name);
        }
    }

    let verb = if present { "loaded" } else { "removed" };
    if changed.is_empty() {
        return CheckOutcome::in_sync(format!(
            "Kernel module {} is already {verb}",
            names.join(", ")
        ));
    }

    let changes = changed.iter().map(|name| (name, verb)).collect();
    CheckOutcome::known_change(
        &format!("Kernel module {}", changed.join(", ")),
        verb,
        changes,
        move |host| {
            for (program, restore) in programs {
                host.reversibly(&[restore], || host.execute(&program))?;
            }
            if new_config != old_config {
                host.create_dirs(config_path.with_file_name(""))?;
                host.write(config_path, new_config, 0o644)?;
            }
            Ok(())
        },
    )
}

/// Returns whether a line of `text` begins with the module `name`. Like the kernel, this treats `-`
/// and `_` as equal.
fn lists_module(text: &str, name: &str) -> bool {
    let mut modules = text.lines().filter_map(|line| line.split_whitespace().next());
    modules.any(|module| module.replace('-', "_") == name.replace('-', "_"))
}

fn is_built_in(host: &Host, name: &str) -> Result<bool, FunctionError> {
    let release = host.grain("kernelrelease").unwrap_or_default();
    let paths = host.read_config(format!("/lib/modules/{release}/modules.builtin"))?;
    Ok(paths
        .lines()
        .filter_map(|path| path.rsplit('/').next()?.strip_suffix(".ko"))
        .any(|module| lists_module(module, name)))
}

/// Returns the boot configuration `text` with the module `name` listed. A commented-out line is
/// restored if there is one.
fn with_module(text: &str, name: &str) -> String {
    let text = join_lines(
        text.lines()
            .map(|line| line.strip_prefix('#').filter(|rest| rest.trim() == name).unwrap_or(line)),
    );
    if lists_module(&text, name) { text } else { format!("{text}{name}\n") }
}

/// Returns the boot configuration `text` with the lines for module `name` deleted or, with
/// `comment_out`, commented out.
fn without_module(text: &str, name: &str, comment_out: bool) -> String {
    let edit_line = |line: &str| {
        if lists_module(line, name) {
            comment_out.then(|| format!("#{line}"))
        } else {
            Some(line.into())
        }
    };
    join_lines(text.lines().filter_map(edit_line))
}
