//! The state `mount.swap`, and the functions that activate and deactivate swap space.

use super::fstab::{FstabEntry, unescaped};
use super::read_fstab;
use crate::file::absolute_path_arg;
use crate::reversal;
use crate::validate::checked_line;
use crate::{
    Access, Args, CheckOutcome, CheckResult, FunctionError, FunctionResult, Host, HostMut,
    StateResult,
};
use saltern_wire::{Map, Value};
use serde_json::json;

/// Returns the type, size, use and priority of each active swap device or file, by its path. The
/// numbers are strings, as in Salt, and sizes are in KiB.
pub(super) fn active(host: &Host) -> Result<Map, FunctionError> {
    let mut swaps = Map::new();
    for line in host.read_text("/proc/swaps")?.unwrap_or_default().lines().skip(1) {
        if let [name, kind, size, used, priority] = line.split_whitespace().collect::<Vec<_>>()[..]
        {
            let stats = json!({"type": kind, "size": size, "used": used, "priority": priority});
            swaps.insert(name.into(), stats);
        }
    }
    Ok(swaps)
}

/// Returns the entry of [`active`] for the device or file at `path`, which may be a symbolic link.
/// Returns `None` if it is not active.
fn stats(host: &Host, path: &str) -> Result<Option<Value>, FunctionError> {
    let real_path = host.follow(path)?;
    let mut swaps = active(host)?.into_iter();
    Ok(swaps.find(|(name, _)| host.resolve(unescaped(name)) == real_path).map(|(_, stats)| stats))
}

/// Activates the swap space at `path`, and returns its entry of [`active`].
fn activate(host: &HostMut, path: &str, args: &Args) -> Result<Value, FunctionError> {
    let priority = args.integer::<i32>("priority")?.map(|number| format!("--priority={number}"));
    let swapon = host.tool("swapon").args(priority).path_arg("", path, Access::ByName);
    let restore =
        reversal::function(&format!("swap {path}"), "mount.swapoff", &json!({"name": path}));
    host.reversibly(&[restore], || host.execute(&swapon))?;
    Ok(stats(host, path)?.unwrap_or_else(|| json!({})))
}

/// Checks the `mount.swap` state. The change activates the swap space, and then adds it to fstab.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = checked_line("name", &absolute_path_arg(host, args, "name")?)?;
    let is_active = stats(host, &name)?.is_some();

    let entry = FstabEntry {
        device: name.clone(),
        mount_point: "none".into(),
        fstype: "swap".into(),
        options: vec!["defaults".into()],
        dump: 0,
        pass_num: 0,
    };
    let (fstab_path, fstab) = read_fstab(host, args)?;
    let edit = if args.flag("persist", true)? { entry.upsert_into(&fstab, args)? } else { None };
    if is_active && edit.is_none() {
        return CheckOutcome::in_sync(format!("Swap {name} already active"));
    }

    let mut changes = json!({});
    if !is_active {
        changes["active"] = json!(true);
    }
    if let Some((_, kind)) = &edit {
        changes["persist"] = json!(kind);
    }
    let verb = if is_active { "added to the fstab" } else { "activated" };
    let predicted = StateResult::new(format!("Swap {name} is set to be {verb}"), changes);

    CheckOutcome::needs_change(predicted, move |host| {
        let mut report = if is_active {
            StateResult::unchanged(format!("Swap {name} already active"))
        } else {
            let stats = activate(host, &name, &Args::default())?;
            StateResult::new(format!("Swap {name} activated"), stats)
        };

        if let Some((text, kind)) = edit {
            host.write(fstab_path, text, 0o644)?;
            report.changes["persist"] = json!(kind);
            report.comment += if kind == "new" {
                ". Added new entry to the fstab."
            } else {
                ". Updated the entry in the fstab."
            };
        }
        Ok(report)
    })
}

/// Implements `mount.swapon`.
pub(super) fn swapon(host: &HostMut, args: &Args) -> FunctionResult {
    let name = absolute_path_arg(host, args, "name")?;
    let value = match stats(host, &name)? {
        Some(stats) => json!({"stats": stats, "new": false}),
        None => json!({"stats": activate(host, &name, args)?, "new": true}),
    };
    Ok(value.into())
}

/// Implements `mount.swapoff`, which returns `null` if the swap space was not active.
pub(super) fn swapoff(host: &HostMut, args: &Args) -> FunctionResult {
    let name = absolute_path_arg(host, args, "name")?;
    let Some(former) = stats(host, &name)? else { return Ok(Value::Null.into()) };

    // Only the kernel assigns negative priorities.
    let priority = former["priority"].as_str().and_then(|text| text.parse::<u32>().ok());
    let arguments = json!({"name": name, "priority": priority});
    let restore = reversal::function(&format!("swap {name}"), "mount.swapon", &arguments);

    let swapoff = host.tool("swapoff").path_arg("", name, Access::ByName);
    host.reversibly(&[restore], || host.execute(&swapoff))?;
    Ok(json!(true).into())
}
