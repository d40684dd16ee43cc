//! Converts the arguments of an `iptables` state to the command-line arguments of a rule.
//!
//! Match modules are loaded in the same order as in Salt, because `iptables --check` treats a
//! different order as a different rule.

use crate::{Args, ArgumentError, python};
use saltern_wire::{Map, Value};

/// The state arguments that are not part of the rule itself, such as its chain and position.
const NON_RULE_ARGUMENTS: [&str; 5] = ["chain", "position", "save", "rules", "state"];

/// The command line of a rule while it is being built.
struct RuleBuilder {
    /// The state arguments that have not been converted yet.
    remaining: Map,
    /// The command-line arguments so far.
    words: Vec<String>,
}

/// Returns the `iptables` command-line arguments for the rule that `args` describe. An argument
/// without special handling becomes an option of the same name.
///
/// `convert_argument` takes the name of a state argument, the match module that it needs (if any),
/// and the option that it becomes.
///
/// Fails if a value is malformed or the rule is empty.
pub(super) fn rule_arguments(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let mut rule = RuleBuilder { remaining: args.keywords().clone(), words: Vec::new() };
    rule.remaining.retain(|name, _| {
        !NON_RULE_ARGUMENTS.contains(&name.as_str()) && name != "match" && name != "match-set"
    });
    let matches = args.items("match")?;

    // The interfaces and the protocol come first. With the `policy` match, `proto` is an option of
    // that module instead.
    rule.convert_argument("if", None, "-i")?;
    rule.convert_argument("of", None, "-o")?;
    rule.convert_argument("protocol", None, "-p")?;
    if matches != ["policy"] {
        rule.convert_argument("proto", None, "-p")?;
    }

    // Load the requested match modules, and add the options that Salt puts before the target.
    for module in &matches {
        rule.load_module(module);
    }
    rule.convert_argument("name_", None, "--name")?;
    for set in args.list("match-set") {
        rule.words.extend(["-m".into(), "set".into()]);
        rule.add_option("--match-set", set)?;
    }

    rule.convert_argument("connstate", Some("state"), "--state")?;
    rule.convert_argument("dport", None, "--dport")?;
    rule.convert_argument("sport", None, "--sport")?;
    rule.convert_argument("dports", Some("multiport"), "--dports")?;
    rule.convert_argument("sports", Some("multiport"), "--sports")?;
    rule.convert_argument("comment", Some("comment"), "--comment")?;
    if args.non_empty("set").is_some() {
        rule.convert_argument("set", None, "--match-set")?;
    }

    // All other options go after the target. Options of match modules may be there, and options of
    // the target must be.
    ["target", "jump", "j"]
        .iter()
        .try_for_each(|name| rule.convert_argument(name, None, "--jump"))?;
    for (name, value) in std::mem::take(&mut rule.remaining) {
        rule.add_option(&format!("{}{name}", if name.len() == 1 { "-" } else { "--" }), &value)?;
    }

    if rule.words.is_empty() {
        return Err(ArgumentError(
            "the rule is empty; specify at least a target, such as `jump: \
             ACCEPT`"
                .into(),
        ));
    }

    Ok(rule.words)
}

impl RuleBuilder {
    /// Converts the state argument `name`, if it is given, to `option`. Loads the match module
    /// `module` first, if there is one.
    fn convert_argument(
        &mut self,
        name: &str,
        module: Option<&str>,
        option: &str,
    ) -> Result<(), ArgumentError> {
        let Some(value) = self.remaining.shift_remove(name) else { return Ok(()) };
        if let Some(module) = module {
            self.load_module(module);
        }
        self.add_option(option, &value)
    }

    /// Adds `-m module`, unless the rule already loads that match module.
    fn load_module(&mut self, module: &str) {
        if !self.words.windows(2).any(|pair| pair == ["-m", module]) {
            self.words.extend(["-m".into(), module.into()]);
        }
    }

    /// Appends `option` with `value` to the command line.
    ///
    /// A list is joined with commas. A leading `!` or `not` negates the option. A value with spaces
    /// becomes several arguments, and `True` or `None` becomes none. Comments and log prefixes
    /// always stay one argument.
    fn add_option(&mut self, option: &str, value: &Value) -> Result<(), ArgumentError> {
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
        self.words
            .extend(Args::default().with(option, without_negation.join(",")).shell_words(option)?);
        Ok(())
    }
}
