//! The `locale.*` states, which compile locales and set the system locale.

use crate::host::cannot;
use crate::validate::join_lines;
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, StateFunction,
    StateResult, parameters,
};
use serde_json::json;

/// The file that lists the locales for `locale-gen` to compile.
const LOCALE_GEN: &str = "/etc/locale.gen";
/// The file that lists all locales that can be compiled.
const SUPPORTED: &str = "/usr/share/i18n/SUPPORTED";

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "locale.present",
        parameters: parameters!("name"),
        check: present,
        watch: None,
    },
    StateFunction {
        name: "locale.system",
        parameters: parameters!("name"),
        check: system,
        watch: None,
    },
];

fn present(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "_.@- ")?;
    if is_compiled(host, &name)? {
        return CheckOutcome::in_sync(format!("Locale {name} is already present"));
    }

    let changes = json!({"locale": name});
    CheckOutcome::needs_change(
        StateResult::new(format!("Locale {name} needs to be generated"), changes.clone()),
        move |host| {
            generate(host, &name)?;
            Ok(StateResult::new(format!("Generated locale {name}"), changes))
        },
    )
}

fn is_compiled(host: &Host, name: &str) -> Result<bool, FunctionError> {
    Ok(host
        .output(&host.tool("locale --all-locales"))?
        .lines()
        .any(|known| normalize(known) == normalize(name)))
}

/// Normalizes a locale name for comparison, so that `de_DE.UTF-8 UTF-8` equals `de_DE.utf8`.
fn normalize(locale: &str) -> String {
    locale.split(' ').next().unwrap_or_default().to_lowercase().replace('-', "")
}

/// Compiles the locale `name`, with `locale-gen` if the host has `/etc/locale.gen` and with
/// `localedef` otherwise.
fn generate(host: &HostMut, name: &str) -> Result<(), FunctionError> {
    if !host.is_file(LOCALE_GEN) {
        // Split a name of the form `language[.codeset][@modifier][ charmap]`.
        let (locale, charmap) = name.split_once(' ').unzip();
        let locale = locale.unwrap_or(name);
        let (without_modifier, modifier) =
            locale.split_at(locale.find('@').unwrap_or(locale.len()));
        let (language, codeset) =
            without_modifier.split_once('.').unwrap_or((without_modifier, "UTF-8"));
        let source = &format!("{language}{modifier}");
        let localedef =
            host.tool("localedef").args(["-i", source, "-f", charmap.unwrap_or(codeset), locale]);
        return host.run(&localedef)?.checked().map(drop);
    }

    let supported = host.read_config(SUPPORTED)?;
    let config = host.read_config(LOCALE_GEN)?;
    let Some(entry) = supported.lines().find(|entry| normalize(entry) == normalize(name)) else {
        return Err(FunctionError::Failed(format!(
            "Locale {name} not found; use one that is listed in {SUPPORTED}"
        )));
    };

    // Enable the locale in `/etc/locale.gen`: replace its commented-out line, or append it.
    let mut lines: Vec<&str> = config.lines().collect();
    if !lines.contains(&entry) {
        let commented = lines.iter().rposition(|line| line.trim_matches(['#', ' ']) == entry);
        // Leave the same backup and empty line as Salt, so that both produce identical files.
        host.write(format!("{LOCALE_GEN}.bak"), &config, 0o644)?;
        let replaced = commented.map_or(lines.len()..lines.len(), |at| at..at + 1);
        lines.splice(replaced, [entry, ""]);
        host.write(LOCALE_GEN, join_lines(lines), 0o644)?;
    }

    // `locale-gen` exits with 0 even if it could not write a locale, so check the result.
    let output =
        host.run(&Program { merges_output: true, ..host.tool("locale-gen") })?.checked()?;
    if is_compiled(host, name)? { Ok(()) } else { Err(cannot("generate", name)(output)) }
}

/// Checks `locale.system`: the host's `LANG` is the locale `name`.
fn system(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "_.@-")?;
    let path = if host.grain("os_family") == Some("Debian") {
        "/etc/default/locale"
    } else {
        "/etc/locale.conf"
    };
    let text = host.read_config(path)?;
    let setting = format!("LANG={name}");

    // Separate `LANG` from the other locale variables, which must be passed to `localectl` again.
    let settings =
        text.lines().filter(|line| line.starts_with('L')).map(|line| line.replace(['"', '\''], ""));
    let (current, others): (Vec<String>, Vec<String>) =
        settings.partition(|line| line.starts_with("LANG="));
    if current.last() == Some(&setting) {
        return CheckOutcome::in_sync(format!("System locale {name} already set"));
    }

    let changes = json!({"locale": name});
    CheckOutcome::needs_change(
        StateResult::new(format!("System locale {name} needs to be set"), changes.clone()),
        move |host| {
            // Prefer `localectl`, which also updates the running systemd. Debian 13 forbids it, so
            // fall back to editing the file.
            let localectl = host.tool("localectl set-locale").arg(&setting).args(others);
            if !host.has_systemd() || host.run(&localectl)?.retcode != 0 {
                host.write(
                    path,
                    join_lines(
                        text.lines().filter(|line| !line.starts_with("LANG=")).chain([&*setting]),
                    ),
                    0o644,
                )?;
            }
            Ok(StateResult::new(format!("Set system locale {name}"), changes))
        },
    )
}
