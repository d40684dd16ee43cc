//! The states `iptables.*`: chains, rules and policies of the packet filter, and the file that
//! restores them at boot.
//!
//! **Invariant.** With `save`, a state holds only if that file has what the kernel has: a run that
//! was killed in between is finished by the next one.

mod rule;

use crate::python::{self, Regex};
use crate::words::file_of;
use crate::{
    Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, Program, State, parameters,
};
use saltern_wire::catalog::Parameter;
use serde_json::json;
use std::path::PathBuf;

const CHAIN: &[Parameter] = parameters!("name, table='filter', family='ipv4'");
const RULE: &[Parameter] = parameters!("name, table='filter', family='ipv4', **kwargs");

pub(crate) const STATES: &[State] = &[
    State::new(
        "iptables.append",
        "A chain has this rule; a new one goes last.",
        RULE,
        |host, args| look(host, args, append),
    ),
    State::new("iptables.chain_absent", "There is no such chain.", CHAIN, |host, args| {
        look(host, args, chain_absent)
    }),
    State::new("iptables.chain_present", "There is such a chain.", CHAIN, |host, args| {
        look(host, args, chain_present)
    }),
    State::new("iptables.delete", "A chain lacks this rule.", RULE, |host, args| {
        look(host, args, delete)
    }),
    State::new("iptables.flush", "A chain or a table has no rules.", RULE, |host, args| {
        look(host, args, flush)
    }),
    State::new(
        "iptables.insert",
        "A chain has this rule; a new one goes to position.",
        RULE,
        |host, args| look(host, args, insert),
    ),
    State::new("iptables.set_policy", "A built-in chain has this policy.", RULE, |host, args| {
        look(host, args, set_policy)
    }),
];

/// Finds the commands that one declaration needs, each as the words behind
/// `iptables --table TABLE`.
type Compare = fn(&Filter<'_>) -> Commands;

type Commands = Result<Vec<Vec<String>>, FunctionError>;

fn look(host: &Host, args: &Args, compare: Compare) -> Looked {
    let name = args.required_text("name")?;
    let declarations = declarations(args)?;
    let mut needed = Vec::new();
    for args in &declarations {
        match Filter::new(host, args).and_then(|filter| filter.foretell(compare)) {
            Ok(more) => needed.extend(more),
            Err(failure) => return Found::or_lacking(Err(failure)),
        }
    }

    if needed.is_empty() {
        return Found::as_wanted(format!("iptables already has what {name} asks for"));
    }

    Found::to_be("iptables", "changed", json!({name: needed}), move |host| {
        declarations.iter().try_for_each(|args| act(host, args, compare))?;
        declarations.iter().try_for_each(|args| save(host, args))
    })
}

/// The items of `rules`, or the state itself.
fn declarations(args: &Args) -> Result<Vec<Args>, ArgumentError> {
    if args.get("rules").is_none() {
        return Ok(vec![args.clone()]);
    }
    let bind =
        |rule| Args::bind(RULE, &[], &Args::default().with("a rule", rule).mapping("a rule")?);
    args.list("rules").iter().cloned().map(bind).collect()
}

/// Compares anew, since an earlier item of `rules` may have moved the positions.
fn act(host: &HostMut, args: &Args, compare: Compare) -> Result<(), FunctionError> {
    let filter = Filter::new(host, args)?;
    compare(&filter)?
        .iter()
        .try_for_each(|words| host.execute(&filter.iptables.clone().args(words)))
}

fn save(host: &HostMut, args: &Args) -> Result<(), FunctionError> {
    let Some((file, text)) = Filter::new(host, args)?.unsaved()? else { return Ok(()) };
    host.create_dirs(file.with_file_name(""))?;
    host.write(file, text, 0o644)
}

/// One table of one family.
struct Filter<'a> {
    host: &'a Host,
    args: &'a Args,
    is_ipv6: bool,
    iptables: Program,
}

impl<'a> Filter<'a> {
    fn new(host: &'a Host, args: &'a Args) -> Result<Self, FunctionError> {
        let is_ipv6 = args.choice("family", &["ipv4", "ipv6"])? == Some("ipv6");
        let table = args
            .choice("table", &["filter", "nat", "mangle", "raw", "security"])?
            .unwrap_or("filter");
        let iptables = host
            .tool(if is_ipv6 { "ip6tables" } else { "iptables" })
            .args(["--wait", "--table", table]);
        Ok(Self { host, args, is_ipv6, iptables })
    }

    fn foretell(&self, compare: Compare) -> Result<Vec<String>, FunctionError> {
        let commands = compare(self)?;
        if commands.is_empty() {
            return Ok(Vec::from_iter(
                self.unsaved()?.map(|(file, _)| format!("save to {}", file.display())),
            ));
        }
        Ok(commands.iter().map(|words| words.join(" ")).collect())
    }

    /// The argument `chain`; for the states about chains, their name.
    fn chain(&self, argument: &str) -> Result<String, ArgumentError> {
        self.args.word(argument, "._-:+/@")
    }

    /// How many lines of `--list-rules` begin with these words.
    fn count(&self, words: &[&str]) -> Result<usize, FunctionError> {
        let listed = self.host.output(&self.iptables.clone().arg("--list-rules"))?;
        Ok(listed
            .lines()
            .filter(|line| line.split(' ').take(words.len()).eq(words.iter().copied()))
            .count())
    }

    /// `action`, the chain, and the rule.
    fn rule(&self, action: &str) -> Result<Vec<String>, ArgumentError> {
        Ok([vec![action.into(), self.chain("chain")?], rule::words(self.args)?].concat())
    }

    fn has_rule(&self) -> Result<bool, FunctionError> {
        let ran = self.host.query(&self.iptables.clone().args(self.rule("--check")?))?;
        let lacks_target = ["does not exist", "Couldn't load target"]
            .iter()
            .any(|words| ran.stderr.contains(words));
        if ran.retcode == 1 || lacks_target { Ok(false) } else { ran.checked().map(|_| true) }
    }

    /// The file that `save` names and what belongs into it, unless it has that.
    fn unsaved(&self) -> Result<Option<(PathBuf, String)>, FunctionError> {
        let Some(save) = self.args.filled("save") else { return Ok(None) };
        let file = match save.as_str() {
            Some(_) => crate::file::absolute(self.host, self.args, "save")?,
            None => self.usual_file()?,
        };
        let mut text = self.host.output(&self.host.tool(if self.is_ipv6 {
            "ip6tables-save"
        } else {
            "iptables-save"
        }))?;
        let filters = self.host.tree().option("iptables.save_filters")?.unwrap_or_default();
        for pattern in filters.as_array().into_iter().flatten() {
            let pattern = Regex::new(&python::text(pattern))?;
            text = file_of(text.lines().filter(|line| pattern.is_in(line) != Ok(true)));
        }

        let is_saved = essence(&self.host.read_config(&file)?).eq(essence(&text));
        Ok((!is_saved).then(|| (file.into(), file_of(text.lines()))))
    }

    fn usual_file(&self) -> Result<String, ArgumentError> {
        let (program, version) = if self.is_ipv6 { ("ip6tables", 6) } else { ("iptables", 4) };
        match self.host.grain("os_family").unwrap_or_default() {
            "Debian" => Ok(format!("/etc/iptables/rules.v{version}")),
            "RedHat" => Ok(format!("/etc/sysconfig/{program}")),
            "Arch" | "Void" => Ok(format!("/etc/iptables/{program}.rules")),
            "Gentoo" => Ok(format!("/var/lib/{program}/rules-save")),
            other => Err(ArgumentError(format!(
                "where {other} keeps its rules is not known: give save a path"
            ))),
        }
    }
}

/// The lines of `iptables-save` without dates and counters.
fn essence(saved: &str) -> impl Iterator<Item = &str> {
    let lines = saved.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| {
        line.rsplit_once(" [").filter(|_| line.starts_with(':')).map_or(line, |(chain, _)| chain)
    })
}

fn unless(holds: bool, command: Vec<String>) -> Commands {
    Ok(if holds { Vec::new() } else { vec![command] })
}

fn append(filter: &Filter<'_>) -> Commands {
    unless(filter.has_rule()?, filter.rule("--append")?)
}

fn insert(filter: &Filter<'_>) -> Commands {
    let position: isize = filter
        .args
        .integer("position")?
        .ok_or_else(|| ArgumentError("position is missing".into()))?;

    let position = match usize::try_from(position) {
        Ok(position) => position,
        Err(_) => (filter.count(&["-A", &filter.chain("chain")?])? + 1)
            .saturating_add_signed(position)
            .max(1),
    };

    let mut command = filter.rule("--insert")?;
    command.insert(2, position.to_string());
    unless(filter.has_rule()?, command)
}

fn delete(filter: &Filter<'_>) -> Commands {
    match filter.args.integer::<usize>("position")? {
        Some(position) => {
            Ok(vec![vec!["--delete".into(), filter.chain("chain")?, position.to_string()]])
        }
        None => unless(!filter.has_rule()?, filter.rule("--delete")?),
    }
}

fn flush(filter: &Filter<'_>) -> Commands {
    let Some(chain) = filter.args.filled("chain").map(|_| filter.chain("chain")).transpose()?
    else {
        return unless(filter.count(&["-A"])? == 0, vec!["--flush".into()]);
    };
    unless(filter.count(&["-A", &chain])? == 0, vec!["--flush".into(), chain])
}

fn set_policy(filter: &Filter<'_>) -> Commands {
    let chain = filter.chain("chain")?;
    let policy = filter.args.word("policy", "")?;
    unless(filter.count(&["-P", &chain, &policy])? > 0, vec!["--policy".into(), chain, policy])
}

fn chain_present(filter: &Filter<'_>) -> Commands {
    let chain = filter.chain("name")?;
    unless(
        filter.count(&["-N", &chain])? > 0 || filter.count(&["-P", &chain])? > 0,
        vec!["--new-chain".into(), chain],
    )
}

fn chain_absent(filter: &Filter<'_>) -> Commands {
    let chain = filter.chain("name")?;
    if filter.count(&["-N", &chain])? == 0 {
        return Ok(Vec::new());
    }
    Ok(vec![vec!["--flush".into(), chain.clone()], vec!["--delete-chain".into(), chain]])
}
