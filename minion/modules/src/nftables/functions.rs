//! The `nftables.*` execution functions.
//!
//! As in Salt, most of them return `result` and `comment`, and report a missing table, chain or
//! rule in that way. An invalid argument or an error of `nft` fails the call.

use super::{
    Chain, Table, family, list_json, policy, position, rule, rules_file, run, save, table_texts,
    tables,
};
use crate::{Args, Function, FunctionError, FunctionResult, Host, HostMut};
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("nftables.append", |host, args| {
        add_rule(host, args, /* inserts */ false)
    }),
    Function::reads("nftables.build_rule", |_, args| build_rule(args)),
    Function::reads("nftables.check", |host, args| {
        with_rule(host, args, |_, subject| report(true, format!("{subject} exists")))
    }),
    Function::reads("nftables.check_chain", check_chain),
    Function::reads("nftables.check_table", |host, args| {
        args.required_text("table")?;
        with_table(host, args, |_, place| report(true, format!("Table {place} exists")))
    }),
    Function::writes("nftables.delete", delete),
    Function::writes("nftables.delete_chain", |host, args| {
        with_chain(host, args, |chain, place| {
            apply(host, format!("delete chain {chain}"), format!("Chain {place} deleted"))
        })
    }),
    Function::writes("nftables.delete_table", |host, args| {
        with_table(host, args, |table, place| {
            apply(host, format!("delete table {table}"), format!("Table {place} deleted"))
        })
    }),
    Function::writes("nftables.flush", flush),
    Function::reads("nftables.get_policy", |host, args| {
        let attributes = Chain::named_by(args, "chain")?.attributes(host)?.unwrap_or_default();
        Ok(attributes["policy"].clone().into())
    }),
    Function::reads("nftables.get_rule_handle", |host, args| {
        with_rule(host, args, |handle, _| {
            Ok(json!({"result": true, "handle": handle.to_string()}).into())
        })
    }),
    Function::reads("nftables.get_rules", |host, args| {
        Ok(json!(table_texts(host, family(args)?)?).into())
    }),
    Function::reads("nftables.get_rules_json", |host, args| {
        Ok(json!(list_json(host, "ruleset", family(args)?)?).into())
    }),
    Function::reads("nftables.get_saved_rules", get_saved_rules),
    Function::writes("nftables.insert", |host, args| add_rule(host, args, /* inserts */ true)),
    Function::reads("nftables.list_tables", |host, args| {
        Ok(json!(tables(host, family(args)?)?).into())
    }),
    Function::writes("nftables.new_chain", new_chain),
    Function::writes("nftables.new_table", new_table),
    Function::writes("nftables.save", |host, args| {
        Ok(json!(save(host, &rules_file(host, args, "filename")?)?).into())
    }),
    Function::writes("nftables.set_policy", set_policy),
    Function::reads("nftables.version", |host, _| {
        let output = host.output(&host.tool("nft --version"))?;
        Ok(json!(output.split(' ').nth(1)).into())
    }),
];

fn build_rule(args: &Args) -> FunctionResult {
    let mut rule = rule::build(args)?;

    // Salt obeys `full` only as text, and not as a boolean.
    if args.get("full").is_some_and(|full| full == "True" || full == "true") {
        let chain = Chain::named_by(args, "chain")?;
        rule = match args.word("command", "")?.to_lowercase().as_str() {
            "insert" => format!("nft {}", chain.insert_command(args, &rule)?),
            command => format!("nft {command} rule {chain} {rule}"),
        };
    }

    let comment = if rule.is_empty() { "" } else { "Successfully built rule" };
    Ok(json!({"comment": comment, "rule": rule, "result": true}).into())
}

fn new_table(host: &HostMut, args: &Args) -> FunctionResult {
    let table = Table::named_by(args, "table")?;
    let place = table_place(&table, args);
    if table.exists(host)? {
        return report(true, format!("Table {place} exists"));
    }
    apply(host, format!("add table {table}"), format!("Table {place} created"))
}

fn check_chain(host: &Host, args: &Args) -> FunctionResult {
    let chain = Chain::named_by(args, "chain")?;
    let exists = chain.attributes(host)?.is_some();
    let verb = if exists { "exists" } else { "does not exist" };
    report(exists, format!("Chain {} {verb}", chain_place(&chain, args)))
}

fn new_chain(host: &HostMut, args: &Args) -> FunctionResult {
    let chain = Chain::named_by(args, "chain")?;
    let command = chain.create_command(args)?;
    let place = chain_place(&chain, args);
    with_table(host, args, |_, _| match chain.attributes(host)? {
        Some(_) => report(false, format!("Chain {place} already exists")),
        None => apply(host, command, format!("Chain {place} created")),
    })
}

fn add_rule(host: &HostMut, args: &Args, inserts: bool) -> FunctionResult {
    let rule = rule::fragment(args, "rule")?;
    with_chain(host, args, |chain, place| {
        if find(host, chain, &rule)?.is_some() {
            return report(false, format!("Rule {rule} chain {place} already exists"));
        }

        let command = if inserts {
            chain.insert_command(args, &rule)?
        } else {
            format!("add rule {chain} {rule}")
        };
        apply(host, command, format!("Added rule \"{rule}\" chain {place}."))
    })
}

fn delete(host: &HostMut, args: &Args) -> FunctionResult {
    args.at_most_one(&["position", "rule"])?;
    with_chain(host, args, |chain, place| {
        let (rule, handle) = match position(args)? {
            Some(handle) => (format!("handle {handle}"), Some(handle)),
            None => {
                let rule = rule::fragment(args, "rule")?;
                (rule.clone(), find(host, chain, &rule)?)
            }
        };

        let Some(handle) = handle else {
            return report(false, format!("Rule {rule} chain {place} does not exist"));
        };
        let comment = format!("Deleted rule \"{rule}\" in chain {place}.");
        apply(host, chain.delete_command(handle), comment)
    })
}

fn flush(host: &HostMut, args: &Args) -> FunctionResult {
    let flush = |kind: &str, name: String, place: &str| {
        apply(host, format!("flush {kind} {name}"), format!("Flushed rules from {kind} {place}."))
    };
    match args.non_empty("chain") {
        Some(_) => with_chain(host, args, |chain, place| flush("chain", chain.to_string(), place)),
        None => with_table(host, args, |table, place| flush("table", table.to_string(), place)),
    }
}

fn set_policy(host: &HostMut, args: &Args) -> FunctionResult {
    let chain = Chain::named_by(args, "chain")?;
    let command = chain.policy_command(policy(args)?);

    let has_hook = chain.attributes(host)?.is_some_and(|chain| chain["hook"].is_string());
    if has_hook {
        run(host, &[command])?;
    }
    Ok(json!(has_hook).into())
}

fn get_saved_rules(host: &Host, args: &Args) -> FunctionResult {
    let file = rules_file(host, args, "conf_file")?;
    let Some(text) = host.read_text(&file)? else {
        return Err(FunctionError::Failed(format!("the file {file} does not exist")));
    };

    let is_significant = |line: &&str| line.trim_start().starts_with(|first| first != '#');
    let lines: Vec<&str> = text.split_inclusive('\n').filter(is_significant).collect();
    Ok(json!(lines).into())
}

/// Returns the handle of the first copy of `rule` in `chain`, or `None` if there is none.
fn find(host: &Host, chain: &Chain, rule: &str) -> Result<Option<u64>, FunctionError> {
    if let Ok(handles) = chain.handles_of(host, rule) {
        return Ok(handles.first().copied());
    }

    // A rule such as `iif eth0 accept` is valid only on the host, so it is compared as text.
    host.output(&host.tool("nft --check --file -").stdin(format!("add rule {chain} {rule}\n")))?;
    let listing = chain.table.list(host)?;
    let unquoted = rule.replace('"', "");
    let mut rules = listing.rules().into_iter().filter(|listed| listed.chain == chain.name);
    Ok(rules.find(|listed| listed.text.replace('"', "") == unquoted).map(|listed| listed.handle))
}

/// Calls `then` with the table in `args` and its description, or reports that it does not exist.
fn with_table(
    host: &Host,
    args: &Args,
    then: impl FnOnce(&Table, &str) -> FunctionResult,
) -> FunctionResult {
    let table = Table::named_by(args, "table")?;
    let place = table_place(&table, args);
    if !table.exists(host)? {
        return report(false, format!("Table {place} does not exist"));
    }
    then(&table, &place)
}

/// Calls `then` with the chain in `args` and its description, or reports what does not exist.
fn with_chain(
    host: &Host,
    args: &Args,
    then: impl FnOnce(&Chain, &str) -> FunctionResult,
) -> FunctionResult {
    let chain = Chain::named_by(args, "chain")?;
    let place = chain_place(&chain, args);
    with_table(host, args, |_, _| match chain.attributes(host)? {
        Some(_) => then(&chain, &place),
        None => report(false, format!("Chain {place} does not exist")),
    })
}

/// Calls `then` with the handle of the rule in `args` and its description, or reports what does not
/// exist.
fn with_rule(
    host: &Host,
    args: &Args,
    then: impl FnOnce(u64, &str) -> FunctionResult,
) -> FunctionResult {
    let rule = rule::fragment(args, "rule")?;
    with_chain(host, args, |chain, place| {
        let subject = format!("Rule {rule} in chain {place}");
        match find(host, chain, &rule)? {
            Some(handle) => then(handle, &subject),
            None => report(false, format!("{subject} does not exist")),
        }
    })
}

/// Describes `table` for a comment, with the family as the caller has spelt it.
fn table_place(table: &Table, args: &Args) -> String {
    let family = args.get("family").and_then(|family| family.as_str()).unwrap_or("ipv4");
    format!("{} in family {family}", table.name)
}

fn chain_place(chain: &Chain, args: &Args) -> String {
    format!("{} in table {}", chain.name, table_place(&chain.table, args))
}

/// Runs `command`, and reports its success with `comment`.
fn apply(host: &HostMut, command: String, comment: String) -> FunctionResult {
    run(host, &[command])?;
    report(true, comment)
}

fn report(result: bool, comment: String) -> FunctionResult {
    Ok(json!({"comment": comment, "result": result}).into())
}
