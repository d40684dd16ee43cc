//! The `group.present` and `group.absent` states.

use super::{
    AccountEntry, AccountUpdate, Group, id_argument, name, names, pending_changes_comment,
};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, Program, StateFunction,
    StateResult, parameters,
};
use serde_json::json;
use std::collections::BTreeSet;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "group.absent",
        parameters: parameters!("name, local=False"),
        check: absent,
        watch: None,
    },
    StateFunction {
        name: "group.present",
        parameters: parameters!(
            "name, gid=None, system=False, addusers=None, delusers=None, members=None, \
             non_unique=False, local=False"
        ),
        check: present,
        watch: None,
    },
];

/// Checks `group.present`: the group exists and has the requested GID and members.
fn present(host: &Host, args: &Args) -> CheckResult {
    let name = name(args)?;
    let Some(group) = Group::find(host, &name, args.flag("local", false)?)? else {
        // The group is missing. Plan to create it, and then to update it like an empty existing
        // group.
        let empty_group = Group {
            name: name.clone(),
            gid: id_argument(args, "gid")?.unwrap_or(0),
            members: Vec::new(),
        };
        let mut creation = plan_update(host, &empty_group, args)?;
        creation.programs.insert(0, groupadd(host, args)?);

        return CheckOutcome::needs_change(
            StateResult::new(format!("Group {name} set to be added"), json!({"name": name})),
            move |host| {
                creation.apply(host)?;
                Ok(StateResult::new(
                    format!("New group {name} created"),
                    Group::existing(host, &name)?.info(),
                ))
            },
        );
    };

    let update = plan_update(host, &group, args)?;
    if update.changes.is_empty() {
        return CheckOutcome::in_sync(format!("Group {name} is present and up to date"));
    }

    CheckOutcome::needs_change(
        StateResult::new(pending_changes_comment("group", &update.changes), update.changes.clone()),
        move |host| {
            update.apply(host)?;
            Ok(StateResult::new(format!("Updated group {name}"), update.changes))
        },
    )
}

fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = name(args)?;
    if Group::find(host, &name, args.flag("local", false)?)?.is_none() {
        return CheckOutcome::in_sync("Group not present");
    }

    let changes = json!({&name: ""});
    CheckOutcome::needs_change(
        StateResult::new(format!("Group {name} is set for removal"), changes.clone()),
        move |host| {
            host.run(&host.tool("groupdel").arg(&name))?.checked()?;
            Ok(StateResult::new(format!("Removed group {name}"), changes))
        },
    )
}

pub(super) fn groupadd(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    Ok(host
        .tool("groupadd")
        .args(gid_options(args)?)
        .args(args.switches(&[("system", "--system")])?)
        .arg(name(args)?))
}

pub(super) fn gid_options(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let Some(gid) = id_argument(args, "gid")? else { return Ok(Vec::new()) };
    Ok([format!("--gid={gid}")]
        .into_iter()
        .chain(args.flag("non_unique", false)?.then(|| "--non-unique".into()))
        .collect())
}

/// Plans the changes that give `group` the GID and members that the arguments request.
fn plan_update(host: &Host, group: &Group, args: &Args) -> Result<AccountUpdate, FunctionError> {
    args.at_most_one(&["members", "addusers"])?;
    args.at_most_one(&["members", "delusers"])?;
    let members = names(args, "members")?;

    let added = names(args, "addusers")?;
    let deleted = names(args, "delusers")?;
    if let Some(user) = added.iter().find(|user| deleted.contains(user)) {
        return Err(ArgumentError(format!(
            "user {user} is listed in both addusers and delusers; remove it from one of them"
        ))
        .into());
    }

    let mut update = AccountUpdate::default();
    if let Some(gid) = id_argument(args, "gid")?.filter(|gid| *gid != group.gid) {
        update.add("gid", gid, host.tool("groupmod").args(gid_options(args)?).arg(&group.name));
    }

    // `members` specifies the exact list of members.
    let is_exact = args.get("members").is_some() && added.is_empty() && deleted.is_empty();
    if is_exact && BTreeSet::from_iter(&members) != BTreeSet::from_iter(&group.members) {
        update.add(
            "members",
            members.clone(),
            host.tool("gpasswd --members").args([&members.join(","), &group.name]),
        );
    }

    // `addusers` and `delusers` only affect users whose membership has to change.
    for (attribute, mut users, is_add) in [("addusers", added, true), ("delusers", deleted, false)]
    {
        users.retain(|user| group.members.contains(user) != is_add);
        for user in &users {
            let gpasswd = host.tool(if is_add { "gpasswd --add" } else { "gpasswd --delete" });
            update.add(attribute, users.clone(), gpasswd.args([user, &group.name]));
        }
    }

    Ok(update)
}
