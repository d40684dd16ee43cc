//! Converts the arguments of an `iptables` state to the command-line arguments of a rule.
//!
//! Match modules are loaded in the same order as in Salt, because `iptables --check` treats a
//! different order as a different rule.

use crate::{Args, ArgumentError, python};
use saltern_wire::{Map, Value};

/// The state arguments that are not part of the rule itself, such as its chain and position.
const PLACE: [&str; 5] = ["chain", "position", "save", "rules", "state"];

/// The command line of a rule while it is being built.
struct Rule {
    /// The state arguments that have not been converted yet.
    left: Map,
    /// The command-line arguments so far.
    words: Vec<String>,
}

/// Returns the `iptables` command-line arguments for the rule that `args` describe. An argument
/// without special handling becomes an option of the same name.
///
/// Fails if a value is malformed or the rule is empty.
pub(super) fn words(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let mut rule = Rule { left: args.keywords().clone(), words: Vec::new() };
    rule.left.retain(|name, _| {
        !PLACE.contains(&name.as_str()) && name != "match" && name != "match-set"
    });
    let matches = args.items("match")?;

    // The interfaces and the protocol come first. With the `policy` match, `proto` is an option of
    // that module instead.
    rule.take("if", None, "-i")?;
    rule.take("of", None, "-o")?;
    rule.take("protocol", None, "-p")?;
    if matches != ["policy"] {
        rule.take("proto", None, "-p")?;
    }

    // Load the requested match modules, and add the options that Salt puts before the target.
    for module in &matches {
        rule.load(module);
    }
    rule.take("name_", None, "--name")?;
    for set in args.list("match-set") {
        rule.words.extend(["-m".into(), "set".into()]);
        rule.add("--match-set", set)?;
    }

    rule.take("connstate", Some("state"), "--state")?;
    rule.take("dport", None, "--dport")?;
    rule.take("sport", None, "--sport")?;
    rule.take("dports", Some("multiport"), "--dports")?;
    rule.take("sports", Some("multiport"), "--sports")?;
    rule.take("comment", Some("comment"), "--comment")?;
    if args.filled("set").is_some() {
        rule.take("set", None, "--match-set")?;
    }

    // All other options go after the target. Options of match modules may be there, and options of
    // the target must be.
    ["target", "jump", "j"].iter().try_for_each(|name| rule.take(name, None, "--jump"))?;
    for (name, value) in std::mem::take(&mut rule.left) {
        rule.add(&format!("{}{name}", if name.len() == 1 { "-" } else { "--" }), &value)?;
    }

    if rule.words.is_empty() {
        return Err(ArgumentError("the rule is empty: name at least its jump".into()));
    }

    Ok(rule.words)
}

impl Rule {
    /// Converts the state argument `name`, if it is given, to `option`. Loads the match module
    /// `module` first, if there is one.
    fn take(
        &mut self,
        name: &str,
        module: Option<&str>,
        option: &str,
    ) -> Result<(), ArgumentError> {
        let Some(value) = self.left.shift_remove(name) else { return Ok(()) };
        if let Some(module) = module {
            self.load(module);
        }
        self.add(option, &value)
    }

    /// Adds `-m module`, unless the rule already loads that match module.
    fn load(&mut self, module: &str) {
        if !self.words.windows(2).any(|pair| pair == ["-m", module]) {
            self.words.extend(["-m".into(), module.into()]);
        }
    }

    /// Appends `option` with `value` to the command line.
    ///
    /// A list is joined with commas. A leading `!` or `not` negates the option. A value with spaces
    /// becomes several arguments, and `True` or `None` becomes none. Comments and log prefixes
    /// always stay one argument.
    fn add(&mut self, option: &str, value: &Value) -> Result<(), ArgumentError> {
        if option == "--comment" || option.ends_with("log-prefix") {
            self.words.extend([option.into(), python::text(value).trim_matches('"').into()]);
            return Ok(());
        }

        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let items: Vec<String> = items
            .iter()
            .filter(|item| !item.is_null() && **item != true)
            .map(python::text)
            .collect();
        let without_negation = items.iter().map(|item| {
            item.strip_prefix('!').or(item.strip_prefix("not ")).map_or(&**item, str::trim)
        });
        let without_negation: Vec<&str> = without_negation.collect();
        if without_negation != items {
            self.words.push("!".into());
        }
        self.words.push(option.into());
        self.words.extend(Args::default().with(option, without_negation.join(",")).words(option)?);
        Ok(())
    }
}
