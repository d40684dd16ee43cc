//! The `sysctl.*` functions and state, which manage kernel settings in `/proc/sys` and in the file
//! that restores them at boot.
//!
//! **Invariant.** A setting's name cannot lead out of `/proc/sys`.
//!
//! **Caveat.** As in Salt, the file is written first. It therefore retains a value that the running
//! kernel rejects, as happens while an image is being built.

use crate::reversal;
use crate::validate::{checked_line, join_lines};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, StateFunction, StateResult, parameters,
};
use saltern_wire::Value;
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const DIR: &str = "/proc/sys";

/// The header that Salt writes at the start of a new configuration file.
const FILE_HEADER: &str = "#\n# Kernel sysctl configuration\n#\n";

pub(crate) const STATES: &[StateFunction] = &[StateFunction {
    name: "sysctl.present",
    parameters: parameters!("name, value, config=None"),
    check: present,
    watch: None,
}];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("sysctl.assign", |host, args| {
        let setting = Setting::read(args)?;
        setting.assign(host).map(|()| json!({setting.name: setting.value}).into())
    }),
    Function::reads("sysctl.get", |host, args| {
        Ok(json!(Setting::read(args)?.current(host)?).into())
    }),
    Function::writes("sysctl.persist", persist),
    Function::reads("sysctl.show", show),
];

/// A kernel setting, with its file in `/proc/sys` and its desired value.
struct Setting {
    name: String,
    path: PathBuf,
    value: String,
}

impl Setting {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        let name = args.word("name", "._-/")?;

        // As in sysctl(8), the first `.` or `/` in the name determines which of the two is the
        // separator.
        let is_path = name.chars().find(|c| "./".contains(*c)) == Some('/');
        let path = if is_path { name.clone() } else { swap_separators(&name) };
        if path.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(ArgumentError(format!(
                "invalid kernel setting name {name}; use a name such as vm.swappiness"
            )));
        }

        let value = checked_line("value", args.text("value")?.unwrap_or_default().trim())?;
        Ok(Self { name, path: Path::new(DIR).join(path), value })
    }

    /// Returns whether `value` equals the desired value, ignoring differences in white space.
    fn has_value(&self, value: &str) -> bool {
        self.value.split_whitespace().eq(value.split_whitespace())
    }

    fn current(&self, host: &Host) -> Result<String, FunctionError> {
        Ok(host.read_text(&self.path)?.ok_or_else(|| self.unknown())?.trim_end().into())
    }

    fn assign(&self, host: &HostMut) -> Result<(), FunctionError> {
        host.metadata(&self.path)?.ok_or_else(|| self.unknown())?;

        let reversals = || {
            let former = self.current(host).ok()?.replace('\t', " ");
            let arguments = json!({"name": self.name, "value": former});
            let subject = format!("sysctl {}", self.name);
            Some(vec![reversal::function(&subject, "sysctl.assign", &arguments)])
        };
        let line = format!("{}\n", self.value);
        reversal::announce(host, reversals, || host.write(&self.path, line, 0o644))
    }

    fn unknown(&self) -> FunctionError {
        FunctionError::Failed(format!(
            "kernel setting {} not found; check the name, or load the kernel module that provides \
             it",
            self.name
        ))
    }

    /// Returns the configuration file `text` with this setting in it. Lines that give the setting
    /// another value are replaced, and a new line is appended if none mentions it.
    fn persisted_in(&self, text: &str) -> String {
        let setting_line = format!("{} = {}", self.name, self.value);
        let mut is_listed = false;
        let spellings = [self.name.as_str(), &swap_separators(&self.name)];
        let old_text = if text.is_empty() { FILE_HEADER } else { text };

        let mut lines = Vec::new();
        for line in old_text.lines() {
            // A leading `-` tells sysctl(8) to ignore errors, and is not part of the name.
            let assignment = line
                .split_once('=')
                .filter(|(name, _)| spellings.contains(&name.trim().trim_start_matches('-')));
            is_listed |= assignment.is_some();
            let is_outdated = assignment.is_some_and(|(_, value)| !self.has_value(value));
            lines.push(if is_outdated { setting_line.as_str() } else { line });
        }

        let text = join_lines(lines);
        if is_listed { text } else { format!("{text}{setting_line}\n") }
    }
}

/// Exchanges `.` and `/`, which converts between a setting's name and its path below `/proc/sys`.
fn swap_separators(name: &str) -> String {
    name.split('.').map(|part| part.replace('/', ".")).collect::<Vec<_>>().join("/")
}

/// Checks `sysctl.present`: both the running kernel and the configuration file have the value.
fn present(host: &Host, args: &Args) -> CheckResult {
    // Only check that `value` is given. `Setting::read` parses it.
    args.required_text("value")?;
    let setting = Setting::read(args)?;
    let default =
        if host.has_systemd() { "/etc/sysctl.d/99-salt.conf" } else { "/etc/sysctl.conf" };
    let config = PathBuf::from(args.non_empty_line("config")?.unwrap_or(default.into()));
    let old_config = host.read_config(&config)?;
    let new_config = setting.persisted_in(&old_config);
    let is_live = setting.current(host).is_ok_and(|value| setting.has_value(&value));
    let Setting { name, value, .. } = &setting;
    if is_live && new_config.lines().eq(old_config.lines()) {
        return CheckOutcome::in_sync(format!("Sysctl value {name} = {value} is already set"));
    }

    let applied =
        StateResult::new(format!("Updated sysctl value {name} = {value}"), json!({name: value}));
    let predicted = StateResult::new(
        format!("Sysctl option {name} set to be changed to {value}"),
        applied.changes.clone(),
    );

    CheckOutcome::needs_change(predicted, move |host| {
        if let Some(dir) = config.parent() {
            host.create_dirs(dir)?;
        }
        host.write(config, new_config, 0o644)?;
        if !is_live {
            setting.assign(host)?;
        }
        Ok(applied)
    })
}

fn persist(host: &HostMut, args: &Args) -> FunctionResult {
    let report = present(host, args)?.apply(host)?;
    Ok(json!(if report.changes == json!({}) { "Already set" } else { "Updated" }).into())
}

/// Implements `sysctl.show`: returns all settings that every user may read.
fn show(host: &Host, _: &Args) -> FunctionResult {
    let public = host
        .walk(DIR, usize::MAX)?
        .into_iter()
        .filter(|(_, metadata)| metadata.is_file() && metadata.mode() & 0o004 != 0);
    let setting = |path: PathBuf| {
        let name = swap_separators(path.strip_prefix(DIR).ok()?.to_str()?);
        Some((name, host.read_text(&path).ok()??.trim_end().to_owned()))
    };
    Ok(public.filter_map(|(path, _)| setting(path)).collect::<Value>().into())
}
