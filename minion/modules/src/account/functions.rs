//! The execution functions `user.*` and `group.*`.

use super::{Group, NAME_SIGNS, Row, User, group, name, names, user};
use crate::{Access, Args, Function, Host, HostMut, Outcomes, Program};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeSet;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("group.add", "Adds a group.", |host, args| run(host, &group::groupadd(host, args)?)),
    Function::writes("group.adduser", "Adds a user to a group.", |host, args| membership(host, args, true)),
    Function::writes("group.chgid", "Changes the number of a group.", |host, args| {
        run(host, &host.tool("groupmod").args(group::gid_options(args)?).arg(name(args)?))
    }),
    Function::writes("group.delete", "Removes a group.", |host, args| {
        run(host, &host.tool("groupdel").arg(name(args)?))
    }),
    Function::writes("group.deluser", "Takes a user out of a group.", |host, args| membership(host, args, false)),
    Function::reads("group.getent", "Returns group.info of all groups.", |host, _| {
        Ok(Group::all(host)?.iter().map(Group::info).collect::<Value>().into())
    }),
    Function::reads("group.info", "Returns number and members of a group; nothing if there is none.", group_info),
    Function::writes("group.members", "Replaces the members of a group.", |host, args| {
        run(host, &host.tool("gpasswd --members").args([names(args, "members_list")?.join(","), name(args)?]))
    }),
    Function::writes("user.add", "Adds a user.", |host, args| user::create(host, args).map(|_| json!(true).into())),
    Function::writes("user.chfullname", "Changes the full name of a user.", change_gecos),
    Function::writes("user.chgid", "Changes the primary group of a user.", usermod),
    Function::writes("user.chgroups", "Replaces the other groups of a user, or adds to them.", usermod),
    Function::writes("user.chhome", "Changes the home folder of a user; persist moves its content.", usermod),
    Function::writes("user.chhomephone", "Changes the private phone number of a user.", change_gecos),
    Function::writes("user.chother", "Changes the last part of a user's comment field.", change_gecos),
    Function::writes("user.chroomnumber", "Changes the room number of a user.", change_gecos),
    Function::writes("user.chshell", "Changes the login shell of a user.", usermod),
    Function::writes("user.chuid", "Changes the number of a user.", usermod),
    Function::writes("user.chworkphone", "Changes the phone number of a user at work.", change_gecos),
    Function::writes("user.delete", "Removes a user; with remove, the home folder too.", |host, args| {
        let switches = args.switches(&[("remove", "--remove"), ("force", "--force")])?;
        run(host, &host.tool("userdel").args(switches).arg(name(args)?))
    }),
    Function::reads("user.getent", "Returns user.info of all users.", |host, _| {
        Ok(User::all(host)?.iter().map(|user| user.info(host)).collect::<Result<Value, _>>()?.into())
    }),
    Function::reads(
        "user.info",
        "Returns numbers, groups, home and shell of a user; nothing if there is none.",
        user_info,
    ),
    Function::reads("user.list_groups", "Returns the groups of a user.", |host, args| {
        Ok(user_info(host, args)?.value.get("groups").map_or(json!([]), Value::clone).into())
    }),
    Function::reads("user.list_users", "Returns the names of all users.", |host, _| {
        Ok(json!(User::all(host)?.into_iter().map(|user| user.name).collect::<BTreeSet<_>>()).into())
    }),
    Function::reads("user.primary_group", "Returns the primary group of a user.", |host, args| {
        Ok(json!(host.group_name(User::existing(host, &name(args)?)?.gid)).into())
    }),
    Function::writes("user.rename", "Changes the name of a user.", usermod),
];

fn run(host: &HostMut, program: &Program) -> Outcomes {
    host.run(program)?.checked().map(|_| json!(true).into())
}

fn user_info(host: &Host, args: &Args) -> Outcomes {
    Ok(User::find(host, &args.required_text("name")?, false)?.map_or(Ok(json!({})), |user| user.info(host))?.into())
}

fn group_info(host: &Host, args: &Args) -> Outcomes {
    Ok(Group::find(host, &args.required_text("name")?, false)?.map_or(json!({}), |group| group.info()).into())
}

/// Each function's signature admits only its own of these parameters.
fn usermod(host: &HostMut, args: &Args) -> Outcomes {
    let options =
        [("uid", "--uid"), ("gid", "--gid"), ("home", "--home"), ("shell", "--shell"), ("new_name", "--login")];
    let groups = format!("--groups={}", names(args, "groups")?.join(","));
    let usermod = host
        .tool("usermod")
        .args(args.options(&options)?)
        .uses(args.filled_line("home")?, Access::ByName)
        .args(args.get("groups").map(|_| groups))
        .args(args.switches(&[("persist", "--move-home"), ("append", "--append")])?);
    run(host, &usermod.arg(name(args)?))
}

fn change_gecos(host: &HostMut, args: &Args) -> Outcomes {
    let User { name, gecos, .. } = User::existing(host, &name(args)?)?;
    run(host, &host.tool("usermod").args([user::comment_option(&user::gecos(gecos, args)?), name]))
}

fn membership(host: &HostMut, args: &Args, wanted: bool) -> Outcomes {
    let (group, user) = (Group::existing(host, &name(args)?)?, args.word("username", NAME_SIGNS)?);
    if group.members.contains(&user) == wanted {
        return Ok(json!(true).into());
    }
    run(host, &host.tool(if wanted { "gpasswd --add" } else { "gpasswd --delete" }).args([user, group.name]))
}
