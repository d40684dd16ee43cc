//! The arguments of a state as the words of a rule.
//!
//! **Invariant.** Matches are loaded in the order in which Salt loads them: to `iptables --check`,
//! another order is another rule.

use crate::{Args, ArgumentError, python};
use saltern_wire::{Map, Value};

/// Arguments that say where a rule goes.
const PLACE: [&str; 5] = ["chain", "position", "save", "rules", "state"];

struct Rule {
    /// The arguments that have not become words yet.
    left: Map,
    words: Vec<String>,
}

pub(super) fn words(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let mut rule = Rule { left: args.keywords().clone(), words: Vec::new() };
    rule.left.retain(|name, _| {
        !PLACE.contains(&name.as_str()) && name != "match" && name != "match-set"
    });
    let matches = args.items("match")?;
    rule.take("if", None, "-i")?;
    rule.take("of", None, "-o")?;
    rule.take("protocol", None, "-p")?;
    if matches != ["policy"] {
        rule.take("proto", None, "-p")?;
    }

    matches.iter().for_each(|module| rule.load(module));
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

    // Options of matches may stand behind the target; those of the target have to.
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
    fn take(
        &mut self,
        name: &str,
        module: Option<&str>,
        option: &str,
    ) -> Result<(), ArgumentError> {
        let Some(value) = self.left.shift_remove(name) else { return Ok(()) };
        module.inspect(|module| self.load(module));
        self.add(option, &value)
    }

    fn load(&mut self, module: &str) {
        if !self.words.windows(2).any(|pair| pair == ["-m", module]) {
            self.words.extend(["-m".into(), module.into()]);
        }
    }

    /// A list is joined by commas, `!` or `not` negates, and a value may be several words or none.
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
        let plain = items.iter().map(|item| {
            item.strip_prefix('!').or(item.strip_prefix("not ")).map_or(&**item, str::trim)
        });
        let plain: Vec<&str> = plain.collect();
        self.words.extend((plain != items).then(|| "!".into()));
        self.words.push(option.into());
        self.words.extend(Args::default().with(option, plain.join(",")).words(option)?);
        Ok(())
    }
}
