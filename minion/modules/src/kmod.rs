//! The states `kmod.*`: modules of the kernel, now and after a boot.
//!
//! **Invariant.** A module is listed for the next boot only after the kernel has taken it.

use crate::words::{file_of, word};
use crate::{Args, Found, FunctionError, Host, Looked, State, parameters};
use std::path::Path;

pub(crate) const STATES: &[State] = &[
    State::new(
        "kmod.absent",
        "Modules of the kernel are not loaded; with persist, not after a boot either.",
        parameters!("name, persist=False, comment=True, mods=None"),
        |host, args| look(host, args, false),
    ),
    State::new(
        "kmod.present",
        "Modules of the kernel are loaded; with persist, also after a boot.",
        parameters!("name, persist=False, mods=None"),
        |host, args| look(host, args, true),
    ),
];

fn look(host: &Host, args: &Args, present: bool) -> Looked {
    let names = args.texts(if args.get("mods").is_some() { "mods" } else { "name" })?;
    let file = Path::new(if host.has_systemd() {
        "/etc/modules-load.d/salt_managed.conf"
    } else {
        "/etc/modules"
    });

    let loaded = host.read_config("/proc/modules")?;
    let old = host.read_config(file)?;
    let (mut new, mut changed, mut programs) = (old.clone(), Vec::new(), Vec::new());
    for name in &names {
        let name = word("a module", name, "_-")?;
        let is_loaded = lists(&loaded, &name) || present && is_built_in(host, &name)?;

        let edits = args.flag("persist", false)? && lists(&new, &name) != present;
        if edits {
            new = if present {
                with(&new, &name)
            } else {
                without(&new, &name, args.flag("comment", true)?)
            };
        }

        if is_loaded != present {
            programs.push(host.tool(if present { "modprobe" } else { "rmmod" }).arg(&name));
        }

        changed.extend((edits || is_loaded != present).then_some(name));
    }

    let verb = if present { "loaded" } else { "removed" };
    if changed.is_empty() {
        return Found::as_wanted(format!("Kernel module {} is already {verb}", names.join(", ")));
    }

    let changes = changed.iter().map(|name| (name, verb)).collect();
    Found::to_be(&format!("Kernel module {}", changed.join(", ")), verb, changes, move |host| {
        programs.iter().try_for_each(|program| host.execute(program))?;
        if new != old {
            host.create_dirs(file.with_file_name(""))?;
            host.write(file, new, 0o644)?;
        }
        Ok(())
    })
}

/// Whether a line begins with this module. To the kernel, `-` and `_` are the same.
fn lists(text: &str, name: &str) -> bool {
    let mut modules = text.lines().filter_map(|line| line.split_whitespace().next());
    modules.any(|module| module.replace('-', "_") == name.replace('-', "_"))
}

fn is_built_in(host: &Host, name: &str) -> Result<bool, FunctionError> {
    let release = host.grain("kernelrelease").unwrap_or_default();
    let paths = host.read_config(format!("/lib/modules/{release}/modules.builtin"))?;
    Ok(paths
        .lines()
        .filter_map(|path| path.rsplit('/').next()?.strip_suffix(".ko"))
        .any(|module| lists(module, name)))
}

fn with(text: &str, name: &str) -> String {
    let text = file_of(
        text.lines()
            .map(|line| line.strip_prefix('#').filter(|rest| rest.trim() == name).unwrap_or(line)),
    );
    if lists(&text, name) { text } else { format!("{text}{name}\n") }
}

fn without(text: &str, name: &str, comments: bool) -> String {
    let kept = |line: &str| {
        if lists(line, name) { comments.then(|| format!("#{line}")) } else { Some(line.into()) }
    };
    file_of(text.lines().filter_map(kept))
}
