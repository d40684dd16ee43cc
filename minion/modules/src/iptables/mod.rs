//! The `iptables.*` states, which manage the chains, rules and policies of the packet filter, and
//! the file that restores them at boot.
//!
//! With `save`, a state is in sync only if that file matches the rules in the kernel. If a run is
//! killed after changing the rules but before saving them, the next run saves them.

mod rule;
mod undo;

use crate::python::{self, Regex};
use crate::reversal;
use crate::validate::join_lines;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateFunction, parameters,
};
use saltern_wire::catalog::Parameter;
use serde_json::json;
use std::path::PathBuf;

const CHAIN: &[Parameter] = parameters!("name, table='filter', family='ipv4'");
const RULE: &[Parameter] = parameters!("name, table='filter', family='ipv4', **kwargs");

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("iptables.append", RULE, |host, args| check(host, args, append)),
    StateFunction::new("iptables.chain_absent", CHAIN, |host, args| {
        check(host, args, chain_absent)
    }),
    StateFunction::new("iptables.chain_present", CHAIN, |host, args| {
        check(host, args, chain_present)
    }),
    StateFunction::new("iptables.delete", RULE, |host, args| check(host, args, delete)),
    StateFunction::new("iptables.flush", RULE, |host, args| check(host, args, flush)),
    StateFunction::new("iptables.insert", RULE, |host, args| check(host, args, insert)),
    StateFunction::new("iptables.set_policy", RULE, |host, args| check(host, args, set_policy)),
];

/// A function that compares one rule, chain or policy with the kernel's table, and returns the
/// `iptables` commands that are needed.
type CompareFn = fn(&FilterTable<'_>) -> CommandsResult;

/// The `iptables` commands to run. Each is the list of arguments that follow
/// `iptables --table TABLE`.
type CommandsResult = Result<Vec<Vec<String>>, FunctionError>;

/// Checks an `iptables` state. For each rule, chain or policy that the state declares, `compare`
/// returns the `iptables` commands that are needed to establish it.
///
/// Applying the result runs these commands, and then saves the kernel's rules to a file if the
/// `save` argument is set.
fn check(host: &Host, args: &Args, compare: CompareFn) -> CheckResult {
    let name = args.required_text("name")?;
    let declarations = declarations(args)?;
    let mut needed = Vec::new();
    for args in &declarations {
        match FilterTable::new(host, args).and_then(|filter| filter.pending_changes(compare)) {
            Ok(commands) => needed.extend(commands),
            Err(failure) => return CheckOutcome::or_missing_prerequisite(Err(failure)),
        }
    }

    if needed.is_empty() {
        return CheckOutcome::in_sync(format!(
            "iptables is already configured as specified by {name}"
        ));
    }

    CheckOutcome::known_change("iptables", "changed", json!({name: needed}), move |host| {
        declarations.iter().try_for_each(|args| apply(host, args, compare))?;
        declarations.iter().try_for_each(|args| save(host, args))
    })
}

/// Returns the arguments of each item in the `rules` argument, or the state's own arguments if it
/// has no `rules`.
fn declarations(args: &Args) -> Result<Vec<Args>, ArgumentError> {
    if args.get("rules").is_none() {
        return Ok(vec![args.clone()]);
    }
    let bind = |rule| {
        Args::bind(
            RULE,
            &[],
            &Args::default().with("an item of rules", rule).mapping("an item of rules")?,
        )
    };
    args.list("rules").iter().cloned().map(bind).collect()
}

/// Runs the `iptables` commands that `compare` returns for the one rule, chain or policy in `args`.
/// The commands are computed again instead of being reused from the check, because an earlier item
/// of the state's `rules` argument may have shifted the positions in the chain.
fn apply(host: &HostMut, args: &Args, compare: CompareFn) -> Result<(), FunctionError> {
    let filter = FilterTable::new(host, args)?;
    for command in compare(&filter)? {
        let program = filter.iptables.clone().args(&command);
        let reversals = || Some(vec![undo::reverse(&filter, &command)?]);
        reversal::announce(host, reversals, || host.execute(&program))?;
    }
    Ok(())
}

/// Writes the kernel's rules to the file that `save` selects, unless that file is up to date.
fn save(host: &HostMut, args: &Args) -> Result<(), FunctionError> {
    let Some((file, text)) = FilterTable::new(host, args)?.pending_save()? else { return Ok(()) };
    host.create_dirs(file.with_file_name(""))?;
    host.write(file, text, 0o644)
}

/// One table of the packet filter for IPv4 or IPv6, with the arguments of the rule that is being
/// checked.
struct FilterTable<'a> {
    host: &'a Host,
    args: &'a Args,
    is_ipv6: bool,
    table: &'static str,
    /// The base command, which already selects the table.
    iptables: Program,
}

impl<'a> FilterTable<'a> {
    fn new(host: &'a Host, args: &'a Args) -> Result<Self, FunctionError> {
        let is_ipv6 = args.choice("family", &["ipv4", "ipv6"])? == Some("ipv6");
        let table = args
            .choice("table", &["filter", "nat", "mangle", "raw", "security"])?
            .unwrap_or("filter");
        let iptables = host
            .tool(if is_ipv6 { "ip6tables" } else { "iptables" })
            .args(["--wait", "--table", table]);
        Ok(Self { host, args, is_ipv6, table, iptables })
    }

    /// Describes the pending work for a dry run: the `iptables` commands that `compare` returns or,
    /// if there are none, the need to save the rules to a file. The list is empty if nothing is
    /// needed.
    fn pending_changes(&self, compare: CompareFn) -> Result<Vec<String>, FunctionError> {
        let commands = compare(self)?;
        if commands.is_empty() {
            return Ok(Vec::from_iter(
                self.pending_save()?.map(|(file, _)| format!("save to {}", file.display())),
            ));
        }
        Ok(commands.iter().map(|arguments| arguments.join(" ")).collect())
    }

    /// Returns the validated chain name in the argument called `argument`. That is `chain` for most
    /// states, and `name` for those that create or delete a chain.
    fn chain(&self, argument: &str) -> Result<String, ArgumentError> {
        self.args.word(argument, "._-:+/@")
    }

    /// Counts the lines of `iptables --list-rules` that begin with `words`.
    fn count_listed(&self, words: &[&str]) -> Result<usize, FunctionError> {
        let listed = self.host.output(&self.iptables.clone().arg("--list-rules"))?;
        Ok(listed
            .lines()
            .filter(|line| line.split(' ').take(words.len()).eq(words.iter().copied()))
            .count())
    }

    /// Returns the command-line arguments for `action` (such as `--append`) on the state's chain
    /// and rule.
    fn rule_command(&self, action: &str) -> Result<Vec<String>, ArgumentError> {
        Ok([vec![action.into(), self.chain("chain")?], rule::rule_arguments(self.args)?].concat())
    }

    /// Returns whether the chain has the state's rule. A missing chain or jump target means that it
    /// does not.
    fn has_rule(&self) -> Result<bool, FunctionError> {
        let output = self.host.query(&self.iptables.clone().args(self.rule_command("--check")?))?;
        let lacks_target = ["does not exist", "Couldn't load target"]
            .iter()
            .any(|message| output.stderr.contains(message));
        if output.retcode == 1 || lacks_target { Ok(false) } else { output.checked().map(|_| true) }
    }

    /// Returns the path of the rules file and the text to write to it. Returns `None` if `save` is
    /// not set or the file is up to date.
    ///
    /// Lines that match the `iptables.save_filters` setting are left out.
    fn pending_save(&self) -> Result<Option<(PathBuf, String)>, FunctionError> {
        let Some(save) = self.args.non_empty("save") else { return Ok(None) };
        let file = match save.as_str() {
            Some(_) => crate::file::absolute_path_arg(self.host, self.args, "save")?,
            None => self.default_rules_file()?,
        };

        let mut text = self.host.output(&self.host.tool(if self.is_ipv6 {
            "ip6tables-save"
        } else {
            "iptables-save"
        }))?;

        let filters = self.host.tree().option("iptables.save_filters")?.unwrap_or_default();
        for pattern in filters.as_array().into_iter().flatten() {
            let pattern = Regex::new(&python::text(pattern))?;
            text = join_lines(text.lines().filter(|line| pattern.is_match(line) != Ok(true)));
        }

        let is_saved =
            significant_lines(&self.host.read_config(&file)?).eq(significant_lines(&text));
        Ok((!is_saved).then(|| (file.into(), join_lines(text.lines()))))
    }

    /// Returns the file from which this distribution restores the rules at boot. Fails for an
    /// unknown distribution.
    fn default_rules_file(&self) -> Result<String, ArgumentError> {
        let (program, version) = if self.is_ipv6 { ("ip6tables", 6) } else { ("iptables", 4) };
        match self.host.grain("os_family").unwrap_or_default() {
            "Debian" => Ok(format!("/etc/iptables/rules.v{version}")),
            "RedHat" => Ok(format!("/etc/sysconfig/{program}")),
            "Arch" | "Void" => Ok(format!("/etc/iptables/{program}.rules")),
            "Gentoo" => Ok(format!("/var/lib/{program}/rules-save")),
            other => Err(ArgumentError(format!(
                "no default iptables rules file is known for the OS family {other}; set `save` to \
                 the path of the file"
            ))),
        }
    }
}

/// Returns the lines of `iptables-save` output without the parts that always change: comments,
/// which hold dates, and the packet counters of chains.
fn significant_lines(saved: &str) -> impl Iterator<Item = &str> {
    let lines = saved.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| {
        line.rsplit_once(" [").filter(|_| line.starts_with(':')).map_or(line, |(chain, _)| chain)
    })
}

/// Returns `command` as the only command to run, or no commands if `is_in_sync` is true.
fn command_unless(is_in_sync: bool, command: Vec<String>) -> CommandsResult {
    Ok(if is_in_sync { Vec::new() } else { vec![command] })
}

fn append(filter: &FilterTable<'_>) -> CommandsResult {
    command_unless(filter.has_rule()?, filter.rule_command("--append")?)
}

/// Returns the command that inserts the rule at `position`, unless the chain has it anywhere.
fn insert(filter: &FilterTable<'_>) -> CommandsResult {
    let position: isize = filter
        .args
        .integer("position")?
        .ok_or_else(|| ArgumentError("missing required argument position".into()))?;

    // A negative position counts from the end of the chain.
    let position = match usize::try_from(position) {
        Ok(position) => position,
        Err(_) => (filter.count_listed(&["-A", &filter.chain("chain")?])? + 1)
            .saturating_add_signed(position)
            .max(1),
    };

    let mut command = filter.rule_command("--insert")?;
    command.insert(2, position.to_string());
    command_unless(filter.has_rule()?, command)
}

/// Returns the command that deletes the rule at `position`, or else the state's rule if the chain
/// has it.
fn delete(filter: &FilterTable<'_>) -> CommandsResult {
    match filter.args.integer::<usize>("position")? {
        Some(position) => {
            Ok(vec![vec!["--delete".into(), filter.chain("chain")?, position.to_string()]])
        }
        None => command_unless(!filter.has_rule()?, filter.rule_command("--delete")?),
    }
}

/// Returns the command that flushes `chain`, or the whole table if no chain is given, unless there
/// are no rules.
fn flush(filter: &FilterTable<'_>) -> CommandsResult {
    let Some(chain) = filter.args.non_empty("chain").map(|_| filter.chain("chain")).transpose()?
    else {
        return command_unless(filter.count_listed(&["-A"])? == 0, vec!["--flush".into()]);
    };
    command_unless(filter.count_listed(&["-A", &chain])? == 0, vec!["--flush".into(), chain])
}

fn set_policy(filter: &FilterTable<'_>) -> CommandsResult {
    let chain = filter.chain("chain")?;
    let policy = filter.args.word("policy", "")?;
    command_unless(
        filter.count_listed(&["-P", &chain, &policy])? > 0,
        vec!["--policy".into(), chain, policy],
    )
}

fn chain_present(filter: &FilterTable<'_>) -> CommandsResult {
    let chain = filter.chain("name")?;
    command_unless(
        filter.count_listed(&["-N", &chain])? > 0 || filter.count_listed(&["-P", &chain])? > 0,
        vec!["--new-chain".into(), chain],
    )
}

fn chain_absent(filter: &FilterTable<'_>) -> CommandsResult {
    let chain = filter.chain("name")?;
    if filter.count_listed(&["-N", &chain])? == 0 {
        return Ok(Vec::new());
    }
    Ok(vec![vec!["--flush".into(), chain.clone()], vec!["--delete-chain".into(), chain]])
}
