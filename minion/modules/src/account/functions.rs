//! The `user.*` and `group.*` execution functions.

use super::{ACCOUNT_NAME_CHARS, AccountEntry, Group, User, group, name, names, user};
use crate::{Access, Args, Function, FunctionOutput, FunctionResult, Host, HostMut, Program};
use saltern_wire::Value;
use serde_json::json;

/// The exit code with which a shell reports a missing program.
const EXIT_NOT_INSTALLED: i32 = 127;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("group.add", |host, args| run(host, &group::groupadd(host, args)?)),
    Function::writes("group.adduser", |host, args| set_membership(host, args, true)),
    Function::writes("group.chgid", |host, args| {
        run(host, &host.tool("groupmod").args(group::gid_options(args)?).arg(name(args)?))
    }),
    Function::writes("group.delete", |host, args| {
        run(host, &host.tool("groupdel").arg(name(args)?))
    }),
    Function::writes("group.deluser", |host, args| set_membership(host, args, false)),
    Function::reads("group.getent", |host, _| {
        Ok(Group::all(host)?.iter().map(Group::info).collect::<Value>().into())
    }),
    Function::reads("group.info", group_info),
    Function::writes("group.members", |host, args| {
        run(
            host,
            &host
                .tool("gpasswd --members")
                .args([names(args, "members_list")?.join(","), name(args)?]),
        )
    }),
    Function::writes("user.add", |host, args| {
        let user = name(args)?;
        if User::find(host, &user, false)?.is_some() {
            return Ok(failure(&format!("user {user} already exists")));
        }
        user::create(host, args).map(|_| json!(true).into())
    }),
    Function::writes("user.chfullname", change_gecos),
    Function::writes("user.chgid", usermod),
    Function::writes("user.chgroups", usermod),
    Function::writes("user.chhome", usermod),
    Function::writes("user.chhomephone", change_gecos),
    Function::writes("user.chother", change_gecos),
    Function::writes("user.chroomnumber", change_gecos),
    Function::writes("user.chshell", usermod),
    Function::writes("user.chuid", usermod),
    Function::writes("user.chworkphone", change_gecos),
    Function::writes("user.delete", |host, args| {
        let switches = args.switches(&[("remove", "--remove"), ("force", "--force")])?;
        run(host, &host.tool("userdel").args(switches).arg(name(args)?))
    }),
    Function::reads("user.getent", |host, _| {
        Ok(User::all(host)?
            .iter()
            .map(|user| user.info(host))
            .collect::<Result<Value, _>>()?
            .into())
    }),
    Function::reads("user.info", user_info),
    Function::reads("user.list_groups", |host, args| {
        Ok(user_info(host, args)?.value.get("groups").map_or(json!([]), Value::clone).into())
    }),
    Function::reads("user.list_users", |host, _| Ok(json!(super::user_names(host)?).into())),
    Function::reads("user.primary_group", |host, args| {
        Ok(json!(host.group_name(User::existing(host, &name(args)?)?.gid)).into())
    }),
    Function::writes("user.rename", usermod),
];

/// Runs a program that changes an account, and returns whether it succeeded.
pub(super) fn run(host: &HostMut, program: &Program) -> FunctionResult {
    let output = host.run(program)?;
    if output.retcode == EXIT_NOT_INSTALLED {
        return output.checked().map(|_| json!(false).into());
    }
    Ok(output.checked().map_or_else(|error| failure(&error), |_| json!(true).into()))
}

/// Logs `error` and returns `False`, as Salt does, so that a template can test the result. The job
/// fails.
fn failure(error: &impl std::fmt::Display) -> FunctionOutput {
    tracing::error!(%error, "cannot change the account");
    FunctionOutput { value: json!(false), retcode: 1 }
}

fn user_info(host: &Host, args: &Args) -> FunctionResult {
    Ok(User::find(host, &args.required_text("name")?, false)?
        .map_or(Ok(json!({})), |user| user.info(host))?
        .into())
}

fn group_info(host: &Host, args: &Args) -> FunctionResult {
    Ok(Group::find(host, &args.required_text("name")?, false)?
        .map_or(json!({}), |group| group.info())
        .into())
}

/// Implements `user.chuid`, `user.chgid`, `user.chgroups`, `user.chhome`, `user.chshell` and
/// `user.rename` with one `usermod` call. Each function's signature only admits its own arguments,
/// so only those become options.
fn usermod(host: &HostMut, args: &Args) -> FunctionResult {
    let options = [
        ("uid", "--uid"),
        ("gid", "--gid"),
        ("home", "--home"),
        ("shell", "--shell"),
        ("new_name", "--login"),
    ];

    let groups = format!("--groups={}", names(args, "groups")?.join(","));
    let usermod = host
        .tool("usermod")
        .args(args.options(&options)?)
        .uses(args.non_empty_line("home")?, Access::ByName)
        .args(args.get("groups").map(|_| groups))
        .args(args.switches(&[("persist", "--move-home"), ("append", "--append")])?);
    run(host, &usermod.arg(name(args)?))
}

fn change_gecos(host: &HostMut, args: &Args) -> FunctionResult {
    let User { name, gecos, .. } = User::existing(host, &name(args)?)?;
    run(host, &host.tool("usermod").args([user::comment_option(&user::gecos(gecos, args)?), name]))
}

/// Adds the user `username` to the group `name`, or removes the user if `should_be_member` is
/// false. Does nothing if the membership is already correct.
fn set_membership(host: &HostMut, args: &Args, should_be_member: bool) -> FunctionResult {
    let name = name(args)?;
    let user = args.word("username", ACCOUNT_NAME_CHARS)?;
    let group = Group::find(host, &name, false)?;
    if group.is_some_and(|group| group.members.contains(&user)) == should_be_member {
        return Ok(json!(true).into());
    }

    run(
        host,
        &host
            .tool(if should_be_member { "gpasswd --add" } else { "gpasswd --delete" })
            .args([user, name]),
    )
}
