//! `sysctl.*`: settings of the kernel, in `/proc/sys` and in the file that restores them at boot.
//!
//! **Invariant.** A name cannot lead out of `/proc/sys`.
//!
//! **Caveat.** As in Salt, the file is written first: it keeps a value that the running kernel
//! refuses, as in an image that is being built.

use crate::words::{file_of, line};
use crate::{
    Args, ArgumentError, Found, Function, FunctionError, Host, HostMut, Looked, Outcomes, State,
    StateResult, parameters,
};
use saltern_wire::Value;
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const DIR: &str = "/proc/sys";

/// How Salt begins a new file.
const HEAD: &str = "#\n# Kernel sysctl configuration\n#\n";

pub(crate) const STATES: &[State] = &[State {
    name: "sysctl.present",
    doc: "A setting of the kernel has this value, now and after a boot.",
    parameters: parameters!("name, value, config=None"),
    look: present,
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

struct Setting {
    name: String,
    path: PathBuf,
    value: String,
}

impl Setting {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        let name = args.word("name", "._-/")?;

        // As for sysctl(8), the first separator says which of the two is one.
        let is_path = name.chars().find(|c| "./".contains(*c)) == Some('/');
        let path = if is_path { name.clone() } else { swap_separators(&name) };
        if path.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(ArgumentError(format!(
                "{name} is no name of a kernel setting, as vm.swappiness is"
            )));
        }

        let value = line("value", args.text("value")?.unwrap_or_default().trim())?;
        Ok(Self { name, path: Path::new(DIR).join(path), value })
    }

    fn is(&self, value: &str) -> bool {
        self.value.split_whitespace().eq(value.split_whitespace())
    }

    fn current(&self, host: &Host) -> Result<String, FunctionError> {
        Ok(host.read_text(&self.path)?.ok_or_else(|| self.unknown())?.trim_end().into())
    }

    fn assign(&self, host: &HostMut) -> Result<(), FunctionError> {
        host.metadata(&self.path)?.ok_or_else(|| self.unknown())?;
        host.write(&self.path, format!("{}\n", self.value), 0o644)
    }

    fn unknown(&self) -> FunctionError {
        FunctionError::Failed(format!(
            "The kernel has no setting {}: check the name, or load its module",
            self.name
        ))
    }

    /// The text of a file with this setting in it.
    fn kept_in(&self, text: &str) -> String {
        let own = format!("{} = {}", self.name, self.value);
        let mut is_named = false;
        let spellings = [self.name.as_str(), &swap_separators(&self.name)];
        let text = file_of(if text.is_empty() { HEAD } else { text }.lines().map(|line| {
            let value = line
                .split_once('=')
                .filter(|(name, _)| spellings.contains(&name.trim().trim_start_matches('-')));
            is_named |= value.is_some();
            if value.is_some_and(|(_, value)| !self.is(value)) { &own } else { line }
        }));
        if is_named { text } else { format!("{text}{own}\n") }
    }
}

fn swap_separators(name: &str) -> String {
    name.split('.').map(|part| part.replace('/', ".")).collect::<Vec<_>>().join("/")
}

fn present(host: &Host, args: &Args) -> Looked {
    args.required_text("value")?;
    let setting = Setting::read(args)?;
    let default =
        if host.has_systemd() { "/etc/sysctl.d/99-salt.conf" } else { "/etc/sysctl.conf" };
    let config = PathBuf::from(args.filled_line("config")?.unwrap_or(default.into()));
    let old = host.read_config(&config)?;
    let new = setting.kept_in(&old);
    let is_live = setting.current(host).is_ok_and(|value| setting.is(&value));
    let Setting { name, value, .. } = &setting;
    if is_live && new.lines().eq(old.lines()) {
        return Found::as_wanted(format!("Sysctl value {name} = {value} is already set"));
    }

    let done =
        StateResult::new(format!("Updated sysctl value {name} = {value}"), json!({name: value}));
    let foretold = StateResult::new(
        format!("Sysctl option {name} set to be changed to {value}"),
        done.changes.clone(),
    );

    Found::differs(foretold, move |host| {
        config.parent().map(|dir| host.create_dirs(dir)).transpose()?;
        host.write(config, new, 0o644)?;
        (!is_live).then(|| setting.assign(host)).transpose()?;
        Ok(done)
    })
}

fn persist(host: &HostMut, args: &Args) -> Outcomes {
    let report = present(host, args)?.act(host)?;
    Ok(json!(if report.changes == json!({}) { "Already set" } else { "Updated" }).into())
}

fn show(host: &Host, _: &Args) -> Outcomes {
    let public = host
        .walk(DIR, usize::MAX)?
        .into_iter()
        .filter(|(_, found)| found.is_file() && found.mode() & 0o004 != 0);
    let setting = |path: PathBuf| {
        let name = swap_separators(path.strip_prefix(DIR).ok()?.to_str()?);
        Some((name, host.read_text(&path).ok()??.trim_end().to_owned()))
    };
    Ok(public.filter_map(|(path, _)| setting(path)).collect::<Value>().into())
}
