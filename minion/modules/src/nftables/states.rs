//! The `nftables.*` states. Each applies its commands in one transaction.
//!
//! With `save`, a state saves the rules after it has changed them. If that fails or the run is
//! killed, the next run saves them.

use super::{Chain, Table, is_given, policy, position, rule, rules_file, run, save};
use crate::pending_step::PendingStep;
use crate::{
    Args, ArgumentError, Change, CheckOutcome, CheckResult, FunctionError, Host, StateFunction,
    StateResult, parameters, server_state,
};
use saltern_wire::Value;
use saltern_wire::catalog::Parameter;
use serde_json::json;

const COMMON: &[Parameter] = parameters!("name, family='ipv4', **kwargs");

pub(crate) const STATES: &[StateFunction] = &[
    server_state!("nftables.append", COMMON, append),
    server_state!(
        "nftables.chain_absent",
        parameters!("name, table='filter', family='ipv4'"),
        chain_absent,
    ),
    server_state!(
        "nftables.chain_present",
        parameters!(
            "name, table='filter', table_type=None, hook=None, priority=None, family='ipv4'"
        ),
        chain_present,
    ),
    server_state!("nftables.delete", COMMON, delete),
    server_state!(
        "nftables.flush",
        parameters!("name, family='ipv4', ignore_absence=False, **kwargs"),
        flush,
    ),
    server_state!("nftables.insert", COMMON, insert),
    server_state!(
        "nftables.set_policy",
        parameters!("name, table='filter', family='ipv4', **kwargs"),
        set_policy,
    ),
    server_state!("nftables.table_absent", COMMON, table_absent),
    server_state!("nftables.table_present", COMMON, table_present),
];

fn table_present(host: &Host, args: &Args) -> CheckResult {
    let table = Table::named_by(args, "name")?;
    change(args, (!table.exists(host)?).then(|| format!("add table {table}")))
}

fn table_absent(host: &Host, args: &Args) -> CheckResult {
    let table = Table::named_by(args, "name")?;
    change(args, table.exists(host)?.then(|| format!("delete table {table}")))
}

fn chain_present(host: &Host, args: &Args) -> CheckResult {
    let chain = Chain::named_by(args, "name")?;
    let command = chain.create_command(args)?;
    let Some(current) = chain.attributes(host)? else { return change(args, [command]) };

    // The kernel cannot move a chain. On another hook, its rules would not see the packets that
    // they are meant for.
    for (argument, attribute) in [("hook", "hook"), ("table_type", "type")] {
        if let Some(wanted) = args.non_empty_text(argument)?
            && current[attribute].as_str() != wanted.split(' ').next()
        {
            return Err(FunctionError::Failed(format!(
                "the chain {chain} exists without the {attribute} {wanted}; delete it first"
            )));
        }
    }

    if let Ok(Some(wanted)) = args.integer::<i64>("priority")
        && let Some(priority) = current["prio"].as_i64().filter(|priority| *priority != wanted)
    {
        let mut result = StateResult::unchanged(format!("The chain {chain} already exists"));
        result.warnings.push(format!(
            "the chain {chain} keeps its priority {priority}; delete it first to set {wanted}"
        ));
        return Ok(CheckOutcome::MayChange(Change::new(result.clone(), |_| Ok(result))));
    }
    change(args, [])
}

fn chain_absent(host: &Host, args: &Args) -> CheckResult {
    let chain = Chain::named_by(args, "name")?;
    if chain.attributes(host)?.is_none() {
        return change(args, []);
    }
    change(args, [format!("flush chain {chain}"), format!("delete chain {chain}")])
}

fn append(host: &Host, args: &Args) -> CheckResult {
    let (chain, rule) = declared_rule(args)?;
    existing(host, &chain)?;

    let is_missing = chain.handles_of(host, &rule)?.is_empty();
    change_and_save(host, args, is_missing.then(|| format!("add rule {chain} {rule}")))
}

fn insert(host: &Host, args: &Args) -> CheckResult {
    let (chain, rule) = declared_rule(args)?;
    let command = chain.insert_command(args, &rule)?;
    existing(host, &chain)?;

    change_and_save(host, args, chain.handles_of(host, &rule)?.is_empty().then_some(command))
}

/// Checks that the chain has no copy of the rule. Salt may have added one in each run.
fn delete(host: &Host, args: &Args) -> CheckResult {
    let (chain, rule) = declared_rule(args)?;
    let position = position(args)?;
    let handles = match chain.attributes(host)? {
        Some(_) => chain.handles_of(host, &rule)?,
        None => Vec::new(),
    };

    if let (Some(position), Some(handle)) = (position, handles.first())
        && !handles.contains(&position)
    {
        return Err(FunctionError::Failed(format!(
            "the rule has the handle {handle}, not {position}; remove the argument position"
        )));
    }
    change_and_save(host, args, handles.into_iter().map(|handle| chain.delete_command(handle)))
}

fn flush(host: &Host, args: &Args) -> CheckResult {
    let table = Table::named_by(args, "table")?;
    let chain = is_given(args, "chain").then(|| Chain::named_by(args, "chain")).transpose()?;
    let ignores_absence = args.flag("ignore_absence", false)?;

    let (subject, exists) = match &chain {
        Some(chain) => (format!("chain {chain}"), chain.attributes(host)?.is_some()),
        None => (format!("table {table}"), table.exists(host)?),
    };
    if !exists && !ignores_absence {
        return Err(FunctionError::Failed(format!("the {subject} does not exist")));
    }

    let is_selected = |name: &str| chain.as_ref().is_none_or(|chain| chain.name == name);
    let has_rules = exists && table.list(host)?.rules().iter().any(|rule| is_selected(rule.chain));
    change(args, has_rules.then(|| format!("flush {subject}")))
}

fn set_policy(host: &Host, args: &Args) -> CheckResult {
    let chain = Chain::named_by(args, "chain")?;
    let policy = policy(args)?;
    let current = existing(host, &chain)?;
    if current["hook"].is_null() {
        return Err(FunctionError::Failed(format!(
            "the chain {chain} has no hook, so it cannot have a policy"
        )));
    }
    change_and_save(host, args, (current["policy"] != policy).then(|| chain.policy_command(policy)))
}

fn declared_rule(args: &Args) -> Result<(Chain, String), ArgumentError> {
    let rule = rule::build(args)?;
    if rule.is_empty() {
        return Err(ArgumentError("the rule is empty; add an argument such as jump".into()));
    }
    Ok((Chain::named_by(args, "chain")?, rule))
}

/// Returns the attributes of `chain`. Fails if it does not exist.
fn existing(host: &Host, chain: &Chain) -> Result<Value, FunctionError> {
    chain
        .attributes(host)?
        .ok_or_else(|| FunctionError::Failed(format!("the chain {chain} does not exist")))
}

/// Returns the outcome of a state that needs `commands`, and is in sync if there are none.
fn change(args: &Args, commands: impl IntoIterator<Item = String>) -> CheckResult {
    let name = args.required_text("name")?;
    let commands = Vec::from_iter(commands);
    if commands.is_empty() {
        return CheckOutcome::in_sync(format!(
            "nftables is already configured as specified by {name}"
        ));
    }

    let changes = json!({name: commands});
    CheckOutcome::known_change("nftables", "changed", changes, move |host| run(host, &commands))
}

/// Returns the same as [`change`], for a state that obeys the argument `save`.
fn change_and_save(
    host: &Host,
    args: &Args,
    commands: impl IntoIterator<Item = String>,
) -> CheckResult {
    if args.non_empty("save").is_none() || !args.flag("save", true).unwrap_or(true) {
        return change(args, commands);
    }

    let commands = Vec::from_iter(commands);
    let name = args.required_text("name")?;
    let file = rules_file(host, args, "save_filename")?;

    // Each state has its own record, so that one which keeps failing makes no other state save.
    let key = blake3::hash(format!("{name} {file}").as_bytes());
    let saving = PendingStep::new(&format!("nftables-unsaved-{key}"));
    if commands.is_empty() && !saving.is_recorded(host) {
        return change(args, commands);
    }

    let steps = [commands.clone(), vec![format!("save to {file}")]].concat();
    CheckOutcome::known_change("nftables", "changed", json!({name: steps}), move |host| {
        saving.record(host)?;
        run(host, &commands)?;
        save(host, &file)?;
        saving.clear(host)
    })
}
