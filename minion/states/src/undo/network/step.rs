//! Runs the programs that list and change the network configuration.

use crate::undo::prober::StepOutcome;
use saltern_modules::{FunctionError, Host, HostMut, Program};
use std::time::Duration;

/// The size of the largest listing that is saved. It holds about 100,000 routes or rules.
const LISTING_BYTES_MAX: usize = 8 << 20;

/// The time after which a program is killed, so that a held lock cannot block an undo.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The complete output of a program, or the reason why there is none.
pub(super) type Listing<T = String> = Result<T, String>;

/// One change to the network configuration.
pub(super) struct Step {
    /// The verb for the report, such as "added".
    verb: &'static str,
    /// The thing that is changed, such as "the route default via 192.0.2.1".
    subject: String,
    /// The commands, which run until one fails, or the reason why the change is impossible.
    commands: Result<Vec<Command>, &'static str>,
}

struct Command {
    tool: &'static str,
    /// Further arguments, separated by spaces.
    arguments: String,
    input: Option<String>,
}

impl Step {
    pub(super) fn new(verb: &'static str, subject: String) -> Self {
        Self { verb, subject, commands: Ok(Vec::new()) }
    }

    /// Creates a step that only reports why `subject` stays as it is.
    pub(super) fn impossible(subject: String, reason: &'static str) -> Self {
        Self { verb: "", subject, commands: Err(reason) }
    }

    /// Adds a call of `tool` with `arguments`, which are separated by spaces.
    pub(super) fn run(self, tool: &'static str, arguments: String) -> Self {
        self.with(Command { tool, arguments, input: None })
    }

    /// Adds a call of `tool` that reads `input`.
    pub(super) fn feed(self, tool: &'static str, input: String) -> Self {
        self.with(Command { tool, arguments: String::new(), input: Some(input) })
    }

    fn with(mut self, command: Command) -> Self {
        if let Ok(commands) = &mut self.commands {
            commands.push(command);
        }
        self
    }

    fn execute(&self, host: &HostMut) -> Result<(), String> {
        for command in self.commands.as_ref().map_err(ToString::to_string)? {
            let program = prepare(host, command.tool)?.args(command.arguments.split_whitespace());
            host.execute(&Program { stdin: command.input.clone(), ..program })
                .map_err(first_line)?;
        }
        Ok(())
    }
}

/// Performs all `steps`, even if some fail.
pub(super) fn perform(host: &HostMut, steps: Vec<Step>) -> Vec<StepOutcome> {
    let mut outcomes = Vec::new();
    for step in steps {
        match step.execute(host) {
            Ok(()) => outcomes.push(Ok(format!("{} {}", step.verb, step.subject))),
            // The kernel and network managers also add routes when an interface comes up.
            Err(reason) if step.verb == "added" && reason.ends_with("File exists") => {}
            Err(reason) => outcomes.push(Err(format!("{}, because {reason}", step.subject))),
        }
    }
    outcomes
}

/// Returns the output of the read-only `command`.
pub(super) fn list(host: &Host, command: &'static str) -> Listing {
    // Truncated output keeps more than half of the limit, so it never passes the test below.
    let program = Program { output_bytes_max: 2 * LISTING_BYTES_MAX, ..prepare(host, command)? };
    let output = host.output(&program).map_err(first_line)?;
    if output.len() >= LISTING_BYTES_MAX {
        return Err(format!("`{command}` prints more than {} MiB", LISTING_BYTES_MAX >> 20));
    }
    Ok(output)
}

/// Returns whether `name` is a kernel module that is not loaded. Listing its settings would load
/// it.
pub(super) fn is_unloaded_module(host: &Host, name: &str) -> bool {
    if host.is_dir(format!("/sys/module/{name}")) || !host.is_dir("/sys/module") {
        return false;
    }
    let read = |path: &str| host.read_text(path).ok().flatten().unwrap_or_default();
    let release = read("/proc/sys/kernel/osrelease");
    read(&format!("/lib/modules/{}/modules.dep", release.trim())).contains(&format!("/{name}.ko"))
}

/// Returns the word that follows the first `keyword` in `line`.
pub(super) fn word_after<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    line.split_whitespace().skip_while(|word| *word != keyword).nth(1)
}

fn prepare(host: &Host, command: &'static str) -> Result<Program, String> {
    let name = command.split(' ').next().unwrap_or(command);
    if !host.has_tool(name) {
        return Err(format!("`{name}` is not installed"));
    }
    Ok(host.tool(command).timeout(Some(TIMEOUT)))
}

fn first_line(error: FunctionError) -> String {
    error.to_string().lines().next().unwrap_or_default().into()
}

/// Returns the commands of `steps`, each followed by its arguments or its input.
#[cfg(test)]
pub(super) fn commands(steps: Vec<Step>) -> Vec<String> {
    let commands = steps.into_iter().flat_map(|step| step.commands.unwrap_or_default());
    commands.map(|call| format!("{} {}", call.tool, call.input.unwrap_or(call.arguments))).collect()
}
