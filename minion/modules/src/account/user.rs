//! The `user.present` and `user.absent` states.
//!
//! A new user is first added with basic settings, and then updated like an existing user. If a run
//! is killed between the two steps, the next run finishes the work.

use super::password::PasswordSettings;
use super::{
    AccountEntry, AccountUpdate, GECOS, Group, User, id_argument, name, names,
    pending_changes_comment,
};
use crate::host::Permissions;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateFunction, StateResult, parameters,
};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "user.absent",
        parameters: parameters!("name, purge=False, force=False, local=False"),
        check: absent,
        watch: None,
    },
    StateFunction {
        name: "user.present",
        parameters: parameters!(
            "name, uid=None, gid=None, usergroup=None, groups=None, optional_groups=None, \
             remove_groups=True, home=None, createhome=True, persist_home=False, password=None, \
             hash_password=False, enforce_password=True, empty_password=False, shell=None, \
             unique=True, system=False, fullname=None, roomnumber=None, workphone=None, \
             homephone=None, other=None, loginclass=None, date=None, mindays=None, maxdays=None, \
             inactdays=None, warndays=None, expire=None, win_homedrive=None, win_profile=None, \
             win_logonscript=None, win_description=None, nologinit=False, allow_uid_change=False, \
             allow_gid_change=False, password_lock=None, local=False"
        ),
        check: present,
        watch: None,
    },
];

/// The key under which Salt reports a missing home directory in a state's changes.
const NO_HOME: &str = "homeDoesNotExist";

/// Checks `user.present`: the user exists and has the requested attributes.
fn present(host: &Host, args: &Args) -> CheckResult {
    let name = name(args)?;
    let args = args.clone();
    let Some(user) = User::find(host, &name, args.flag("local", false)?)? else {
        // The user is missing. Parse the arguments now and discard the results, so that `test=True`
        // reports mistakes too.
        PasswordSettings::read(&args)?;
        useradd(host, &args)?;

        return CheckOutcome::needs_change(
            StateResult::new(format!("User {name} set to be added"), json!({"name": name})),
            move |host| {
                Ok(StateResult::new(format!("New user {name} created"), create(host, &args)?))
            },
        );
    };

    let update = plan_update(host, &user, &args)?;
    if update.changes.is_empty() {
        return CheckOutcome::in_sync(format!("User {name} is present and up to date"));
    }

    CheckOutcome::needs_change(
        StateResult::new(pending_changes_comment("user", &update.changes), update.changes.clone()),
        move |host| {
            require_groups(host, &args)?;
            apply(host, &name, &update, &args)?;
            Ok(StateResult::new(format!("Updated user {name}"), update.changes))
        },
    )
}

fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = name(args)?;
    let Some(user) = User::find(host, &name, args.flag("local", false)?)? else {
        return CheckOutcome::in_sync(format!("User {name} is not present"));
    };

    let userdel = host
        .tool("userdel")
        .args(args.switches(&[("purge", "--remove"), ("force", "--force")])?)
        .arg(&name);

    let mut changes = json!({&name: "removed"});
    let group = host.group_name(user.gid);
    CheckOutcome::needs_change(
        StateResult::new(format!("User {name} set for removal"), changes.clone()),
        move |host| {
            host.run(&userdel)?.checked()?;
            if host.gid(&group).is_none() {
                changes[format!("{group} group")] = json!("removed");
            }
            Ok(StateResult::new(format!("Removed user {name}"), changes))
        },
    )
}

/// Creates the user with all requested attributes, and returns the result of `user.info`.
pub(super) fn create(host: &HostMut, args: &Args) -> Result<Value, FunctionError> {
    let name = name(args)?;
    require_groups(host, args)?;
    host.run(&useradd(host, args)?)?.checked()?;

    // Set the attributes that `useradd` does not cover, such as groups and the password.
    let update = plan_update(host, &User::existing(host, &name)?, args)?;
    apply(host, &name, &update, args)?;
    User::existing(host, &name)?.info(host)
}

/// Builds the `useradd` command for a new user.
fn useradd(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    let name = name(args)?;

    // Without a `gid`, a requested group that has the user's name becomes the primary group. An
    // optional group counts only if it exists.
    let is_requested = names(args, "groups")?.contains(&name)
        || (names(args, "optional_groups")?.contains(&name) && host.gid(&name).is_some());
    let same_named_group = is_requested.then(|| name.clone());
    let group =
        match (primary_group(host, args)?.or(same_named_group), args.optional_flag("usergroup")?) {
            (Some(group), _) => Some(format!("--gid={group}")),
            (None, usergroup) => usergroup
                .map(|usergroup| if usergroup { "--user-group" } else { "--no-user-group" }.into()),
        };

    Ok(host
        .tool("useradd")
        .args(uid_options(args)?)
        .args(group)
        .args(args.options(&[("home", "--home-dir"), ("shell", "--shell")])?)
        .uses(args.non_empty_line("home")?, Access::ByName)
        .args(args.switches(&[("system", "--system"), ("nologinit", "--no-log-init")])?)
        .arg(if args.flag("createhome", true)? { "--create-home" } else { "--no-create-home" })
        .args([comment_option(&gecos(Default::default(), args)?), name]))
}

fn uid_options(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let Some(uid) = id_argument(args, "uid")? else { return Ok(Vec::new()) };
    Ok([format!("--uid={uid}")]
        .into_iter()
        .chain((!args.flag("unique", true)?).then(|| "--non-unique".into()))
        .collect())
}

/// Returns the requested primary group: `gid`, or with `usergroup` an existing group that has the
/// user's name.
fn primary_group(host: &Host, args: &Args) -> Result<Option<String>, ArgumentError> {
    let name = name(args)?;
    Ok(args
        .non_empty_line("gid")?
        .or((args.flag("usergroup", false)? && host.gid(&name).is_some()).then_some(name)))
}

/// Returns the comment (GECOS) `fields`, replacing those for which the arguments have a value.
/// Fails if a value contains a separator.
pub(super) fn gecos(mut fields: [String; 5], args: &Args) -> Result<[String; 5], ArgumentError> {
    for (field, name) in fields.iter_mut().zip(GECOS) {
        let Some(text) = args.line(name)? else { continue };
        if text.contains(':') || (text.contains(',') && name != "other") {
            return Err(ArgumentError(format!(
                "invalid {name} {text:?}: colons and commas separate the fields of /etc/passwd; \
                 remove them"
            )));
        }
        *field = text;
    }
    Ok(fields)
}

pub(super) fn comment_option(gecos: &[String; 5]) -> String {
    format!("--comment={}", gecos.join(",").trim_end_matches(','))
}

fn require_groups(host: &Host, args: &Args) -> Result<(), FunctionError> {
    let mut missing = names(args, "groups")?;
    missing.retain(|group| host.gid(group).is_none());
    if missing.is_empty() {
        return Ok(());
    }

    Err(FunctionError::Failed(format!(
        "The following group(s) are not present: {}",
        missing.join(",")
    )))
}

/// Compares `user` with the requested attributes, and plans the changes. Fails if the UID or GID
/// would change without the matching `allow_*_change` argument.
fn plan_update(host: &Host, user: &User, args: &Args) -> Result<AccountUpdate, FunctionError> {
    let mut update = AccountUpdate::default();
    let usermod = |options: Vec<String>| host.tool("usermod").args(options).arg(&user.name);

    if let Some(uid) = id_argument(args, "uid")?.filter(|uid| *uid != user.uid) {
        require_id_change_allowed("uid", user.uid, &uid.to_string(), args)?;
        update.add("uid", uid, usermod(uid_options(args)?));
    }

    // `gid` is `None` if the requested group does not exist yet. An earlier state may still create
    // it.
    let primary = primary_group(host, args)?;
    let gid = primary.as_ref().map_or(Some(user.gid), |group| host.gid(group));
    if let Some(group) = primary.filter(|_| gid != Some(user.gid)) {
        require_id_change_allowed("gid", user.gid, &group, args)?;
        update.add(
            "gid",
            gid.map_or(json!(group), Value::from),
            usermod(vec![format!("--gid={group}")]),
        );
    }

    if let Some(groups) = changed_supplementary_groups(host, user, gid, args)? {
        update.add(
            "groups",
            groups.clone(),
            usermod(vec![format!("--groups={}", groups.join(","))]),
        );
    }

    let home = args.non_empty_line("home")?.unwrap_or_else(|| user.home.clone());
    if home != user.home {
        let move_home = args.flag("persist_home", false)?.then(|| "--move-home".into());
        let program = usermod([format!("--home={home}")].into_iter().chain(move_home).collect());
        update.add("home", home.as_str(), program.uses([&home], Access::ByName));
    }

    // No program creates a missing home directory. `apply` does that when it finds this change.
    if args.flag("createhome", true)? && host.file_type(&home)?.is_none() {
        update.changes.insert(NO_HOME.into(), home.into());
    }
    if let Some(shell) = args.non_empty_line("shell")?.filter(|shell| *shell != user.shell) {
        update.add("shell", shell.as_str(), usermod(vec![format!("--shell={shell}")]));
    }

    // GECOS is the comment field of passwd(5), with the full name, room and phone numbers. One
    // command sets all its parts.
    let gecos = gecos(user.gecos.clone(), args)?;
    for (index, field) in GECOS.into_iter().enumerate() {
        if gecos[index] != user.gecos[index] {
            update.changes.insert(field.into(), json!(gecos[index]));
        }
    }
    if gecos != user.gecos {
        update.programs.push(usermod(vec![comment_option(&gecos)]));
    }

    PasswordSettings::read(args)?.compare(host, &user.name, &mut update)?;
    Ok(update)
}

/// Returns the supplementary groups that `user` should have, or `None` if no change is needed.
///
/// Membership in the primary group `primary_gid` does not count as a difference. The user is never
/// removed from the group that has the user's name.
fn changed_supplementary_groups(
    host: &Host,
    user: &User,
    primary_gid: Option<u32>,
    args: &Args,
) -> Result<Option<Vec<String>>, FunctionError> {
    let current = user.memberships(host)?;
    let mut desired = BTreeSet::from_iter(names(args, "groups")?);

    // Add only the optional groups that exist. `false` means that the search is not limited to
    // local groups.
    for group in names(args, "optional_groups")? {
        desired.extend(Group::find(host, &group, false)?.map(|_| group));
    }

    // Retain the current groups, unless the state specifies the exact list.
    let is_exact = args.flag("remove_groups", true)?
        && (args.get("groups").is_some_and(Value::is_array) || !desired.is_empty());
    desired.extend(current.iter().filter(|group| !is_exact || **group == user.name).cloned());

    // If the primary group changes, keep the user in the old one, to retain access to its files.
    let old_primary = Group::local(host)?.into_iter().find(|group| group.gid == user.gid);
    if let Some(group) = old_primary
        && !is_exact
        && primary_gid != Some(user.gid)
    {
        desired.insert(group.name);
    }

    let differs =
        desired.symmetric_difference(&current).any(|group| host.gid(group) != primary_gid);
    Ok(differs.then(|| desired.into_iter().collect()))
}

/// Fails unless the argument `allow_uid_change` or `allow_gid_change` is set. `id` is "uid" or
/// "gid".
fn require_id_change_allowed(
    id: &str,
    old: u32,
    new: &str,
    args: &Args,
) -> Result<(), FunctionError> {
    if args.flag(&format!("allow_{id}_change"), false)? {
        return Ok(());
    }
    Err(FunctionError::Failed(format!(
        "Changing {id} ({old} -> {new}) not permitted, set allow_{id}_change to True to force \
         this change. Files outside the home directory will keep the old {id}"
    )))
}

/// Applies `update` to the user `name`, and creates a missing home directory. Fails if the user
/// still differs from the requested attributes afterwards.
fn apply(
    host: &HostMut,
    name: &str,
    update: &AccountUpdate,
    args: &Args,
) -> Result<(), FunctionError> {
    update.apply(host)?;
    let user = User::existing(host, name)?;
    if update.changes.contains_key(NO_HOME) {
        let home = Path::new(&user.home);
        if let Some(parent) = home.parent() {
            host.create_dirs(parent)?;
        }
        host.create_dirs_with(
            home,
            Permissions { uid: Some(user.uid), gid: Some(user.gid), mode: Some(0o755) },
        )?;
    }

    match plan_update(host, &user, args)?.changes {
        remaining if remaining.is_empty() => Ok(()),
        remaining => Err(FunctionError::Failed(format!(
            "These values could not be changed: {}",
            Value::Object(remaining)
        ))),
    }
}
