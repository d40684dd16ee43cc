//! The state `keyboard.system`, which sets the keyboard layout on Debian and its derivatives.

use crate::validate::join_lines;
use crate::{Args, CheckOutcome, CheckResult, Host, Limit, StateFunction, parameters};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] =
    &[StateFunction::new("keyboard.system", parameters!("name"), system)];

pub(crate) const LIMITS: &[Limit] = &[Limit::check(|query| {
    let family = query.grain("os_family").filter(|family| family != "Debian")?;
    Some(format!("keyboard.system on os_family '{family}'"))
})
.of_states(&["keyboard.system"])];

/// The file from which the console and X11 take the layout.
const CONFIG: &str = "/etc/default/keyboard";

const KEY: &str = "XKBLAYOUT=";

fn system(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "_-,")?;
    let subject = format!("System layout {name}");
    let setting = format!("{KEY}\"{name}\"");

    let old = host.read_config(CONFIG)?;
    let mut lines: Vec<&str> = old.lines().collect();
    match lines.iter().rposition(|line| line.starts_with(KEY)) {
        Some(at) if lines[at][KEY.len()..].trim_matches(['"', '\'', ' ']) == name => {
            return CheckOutcome::in_sync(format!("{subject} already set"));
        }
        Some(at) => lines[at] = &setting,
        None => lines.push(&setting),
    }

    let new = join_lines(lines);
    CheckOutcome::known_change(&subject, "selected", json!({"layout": name}), move |host| {
        host.write(CONFIG, new, 0o644)
    })
}
