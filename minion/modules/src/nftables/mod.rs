//! The `nftables.*` states and functions, which manage tables, chains and rules with `nft`.
//!
//! `nft` cannot test whether a chain has a rule, and it lists a rule in other words than it was
//! added with: `dport { ssh }` becomes `dport 22`. To learn these words, a rule is added to a copy
//! of its table in a temporary network namespace, which leaves the host's rules alone.

mod functions;
mod rule;
mod states;
mod undo;

pub(crate) use functions::FUNCTIONS;
pub(crate) use rule::{LIMITS, RULE_ARGUMENTS};
pub(crate) use states::STATES;

use crate::file::absolute_path_arg;
use crate::reversal;
use crate::validate::join_lines;
use crate::{Args, ArgumentError, FunctionError, Host, HostMut};
use saltern_wire::{Decoder, Value};
use std::fmt;

/// The address families, in the order in which they are saved.
const FAMILIES: [&str; 6] = ["ip", "ip6", "inet", "arp", "bridge", "netdev"];

/// The characters of a table's or chain's name, besides letters and digits.
const NAME_PUNCTUATION: &str = "._-/";

/// The name of a table, which need not exist. It is displayed as `nft` takes it: `ip filter`.
struct Table {
    family: &'static str,
    name: String,
}

/// The name of a chain, which need not exist. It is displayed as `nft` takes it: `ip filter input`.
struct Chain {
    table: Table,
    name: String,
}

/// The text of one table with its handles, and without counter values and elements of named sets.
struct Listing(String);

/// One rule of a [`Listing`].
struct ListedRule<'a> {
    chain: &'a str,
    text: &'a str,
    handle: u64,
}

impl Table {
    /// Reads the table's name from `argument`, and its family from `family`.
    fn named_by(args: &Args, argument: &str) -> Result<Self, ArgumentError> {
        let name = if is_given(args, argument) {
            args.word(argument, NAME_PUNCTUATION)?
        } else {
            "filter".into()
        };
        Ok(Self { family: family(args)?, name })
    }

    fn exists(&self, host: &Host) -> Result<bool, FunctionError> {
        Ok(tables(host, self.family)?.iter().any(|table| table["name"] == self.name))
    }

    fn list(&self, host: &Host) -> Result<Listing, FunctionError> {
        let nft = host.tool("nft --handle --stateless --terse list table");
        host.output(&nft.arg(self.to_string())).map(Listing)
    }
}

impl Chain {
    /// Reads the chain's name from `argument`, and its table from `table` and `family`.
    fn named_by(args: &Args, argument: &str) -> Result<Self, ArgumentError> {
        let table = Table::named_by(args, "table")?;
        Ok(Self { table, name: args.word(argument, NAME_PUNCTUATION)? })
    }

    /// Returns the chain's attributes, such as `hook` and `policy`, or `None` if it does not exist.
    fn attributes(&self, host: &Host) -> Result<Option<Value>, FunctionError> {
        let objects = list_json(host, "chains", self.table.family)?;
        let mut chains = objects.iter().map(|object| &object["chain"]);
        Ok(chains.find(|one| one["table"] == self.table.name && one["name"] == self.name).cloned())
    }

    /// Returns the handles of all rules in this chain that mean the same as `rule`.
    ///
    /// Fails if the table does not exist, if the rule is invalid, or if no network namespace can be
    /// created.
    fn handles_of(&self, host: &Host, rule: &str) -> Result<Vec<u64>, FunctionError> {
        let listing = self.table.list(host)?;
        let handles = listing.handles(&self.name, rule);
        if !handles.is_empty() {
            return Ok(handles);
        }

        let script = format!("{}add rule {self} {rule}\n", listing.declarations());
        let isolated = host
            .tool("unshare --net sh -c")
            .arg("nft --file - && nft --handle --stateless list ruleset");
        let copy = host.output(&isolated.stdin(script)).map(Listing).map_err(|error| {
            FunctionError::Failed(format!(
                "cannot try the rule in a temporary network namespace: {error}"
            ))
        })?;

        match copy.rules().as_slice() {
            [only] => Ok(listing.handles(&self.name, only.text)),
            _ => Err(FunctionError::Failed(format!("nft does not list `{rule}` as one rule"))),
        }
    }

    /// Returns the command that creates the chain with `table_type`, `hook` and `priority`.
    fn create_command(&self, args: &Args) -> Result<String, ArgumentError> {
        let priority = args.non_empty_text("priority")?;
        let is_regular = args.non_empty("table_type").or(args.non_empty("hook")).is_none()
            && priority.is_none_or(|priority| priority == "0");
        if is_regular {
            return Ok(format!("add chain {self}"));
        }

        let kind = args.word("table_type", "")?;
        let hook = rule::fragment(args, "hook")?;
        let priority = rule::fragment(args, "priority")?;
        Ok(format!("add chain {self} {{ type {kind} hook {hook} priority {priority}; }}"))
    }

    /// Returns the command that adds `rule` before the handle in `position`, or else at the top.
    fn insert_command(&self, args: &Args, rule: &str) -> Result<String, ArgumentError> {
        Ok(match position(args)? {
            Some(handle) => format!("insert rule {self} position {handle} {rule}"),
            None => format!("insert rule {self} {rule}"),
        })
    }

    fn delete_command(&self, handle: u64) -> String {
        format!("delete rule {self} handle {handle}")
    }

    fn policy_command(&self, policy: &str) -> String {
        format!("add chain {self} {{ policy {policy}; }}")
    }
}

impl Listing {
    fn rules(&self) -> Vec<ListedRule<'_>> {
        let mut rules = Vec::new();
        let mut current_chain = None;
        for line in self.0.lines() {
            let Some(content) = line.strip_prefix("\t\t") else {
                current_chain =
                    line.strip_prefix("\tchain ").and_then(|rest| rest.split(' ').next());
                continue;
            };

            if let Some(chain) = current_chain
                && let Some((text, handle)) = content.rsplit_once(" # handle ")
                && let Ok(handle) = handle.parse()
            {
                rules.push(ListedRule { chain, text, handle });
            }
        }
        rules
    }

    /// Returns the handles of the rules in `chain` that are listed as `text`.
    fn handles(&self, chain: &str, text: &str) -> Vec<u64> {
        let rules = self.rules().into_iter();
        rules
            .filter(|rule| rule.chain == chain && rule.text == text)
            .map(|rule| rule.handle)
            .collect()
    }

    /// Returns a script that declares all that a rule can refer to, such as chains and sets. It has
    /// no rules, hooks and devices, which may need the host's interfaces.
    fn declarations(&self) -> String {
        let mut lines = Vec::new();
        let mut is_in_chain = false;
        for line in self.0.lines() {
            if !line.starts_with("\t\t") {
                is_in_chain = line.starts_with("\tchain ");
            } else if is_in_chain || line.starts_with("\t\tdevices ") {
                continue;
            }
            lines.push(line);
        }
        join_lines(lines)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family, self.name)
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.table, self.name)
    }
}

/// Returns whether the call has the argument `name`, even without a value. A template leaves such
/// an argument if its variable is empty, and a default would then select other packets or rules.
fn is_given(args: &Args, name: &str) -> bool {
    args.was_passed(name) || args.keywords().contains_key(name)
}

/// Returns the argument `family` as `nft` spells it.
fn family(args: &Args) -> Result<&'static str, ArgumentError> {
    if !is_given(args, "family") {
        return Ok("ip");
    }

    match args.required_text("family")?.as_str() {
        "ipv4" | "ip4" => Ok("ip"),
        "ipv6" => Ok("ip6"),
        other => FAMILIES.into_iter().find(|known| *known == other).ok_or_else(|| {
            ArgumentError(format!("unknown family {other:?}; use one of {}", FAMILIES.join(", ")))
        }),
    }
}

/// Returns the handle in the argument `position`, or `None` if it is absent, empty or 0.
fn position(args: &Args) -> Result<Option<u64>, ArgumentError> {
    if args.non_empty("position").is_none() {
        return Ok(None);
    }
    Ok(args.integer::<u64>("position")?.filter(|handle| *handle != 0))
}

fn policy(args: &Args) -> Result<&'static str, ArgumentError> {
    args.choice("policy", &["accept", "drop"])?
        .ok_or_else(|| ArgumentError("missing required argument policy".into()))
}

/// Returns the objects that `nft list SUBJECT FAMILY` prints as JSON.
fn list_json(host: &Host, subject: &str, family: &str) -> Result<Vec<Value>, FunctionError> {
    let output = host.output(&host.tool("nft --json --numeric list").args([subject, family]))?;
    let listed: Value = Decoder::RECORD
        .json(output.as_bytes())
        .map_err(|error| FunctionError::Failed(format!("nft printed invalid JSON: {error}")))?;
    Ok(listed["nftables"].as_array().cloned().unwrap_or_default())
}

/// Returns the attributes of each table of `family`.
fn tables(host: &Host, family: &str) -> Result<Vec<Value>, FunctionError> {
    let objects = list_json(host, "tables", family)?;
    Ok(objects.iter().filter_map(|object| object.get("table")).cloned().collect())
}

/// Returns the complete text of each table of `family`.
fn table_texts(host: &Host, family: &str) -> Result<Vec<String>, FunctionError> {
    let text_of = |table: &Value| {
        let name = table["name"].as_str().unwrap_or_default();
        host.output(&host.tool("nft --numeric list table").args([family, name]))
    };
    tables(host, family)?.iter().map(text_of).collect()
}

/// Runs `commands` in one transaction, so that all or none of them take effect.
fn run(host: &HostMut, commands: &[String]) -> Result<(), FunctionError> {
    let nft = host.tool("nft --file -").stdin(join_lines(commands));
    reversal::announce(host, || undo::reversals(host, commands), || host.execute(&nft))
}

/// Returns the file of saved rules that `argument` names, or Salt's default file.
fn rules_file(host: &Host, args: &Args, argument: &str) -> Result<String, FunctionError> {
    let path = match args.non_empty(argument) {
        Some(_) => absolute_path_arg(host, args, argument)?,
        None => "/etc/nftables".into(),
    };
    let is_dir = host.metadata(&path)?.is_some_and(|metadata| metadata.is_dir());
    Ok(if is_dir { format!("{path}/salt-all-in-one.nft") } else { path })
}

/// Writes the tables of all families to `file`, and returns its text.
fn save(host: &HostMut, file: &str) -> Result<String, FunctionError> {
    let mut parts = vec!["#! nft -f\n".to_owned()];
    for family in FAMILIES {
        parts.extend(table_texts(host, family)?);
    }

    let text = join_lines(parts);
    host.write(file, &text, 0o644)?;
    Ok(text)
}
