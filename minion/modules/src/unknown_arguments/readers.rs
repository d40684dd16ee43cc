//! Knows what each state does with the arguments in its `**kwargs`.
//!
//! An argument counts as read if Salt reads it on any operating system, because one tree may serve
//! several. If Salt would obey it on this host and the built-in function does not, the function's
//! limits (see `crate::limit`) report that, and not this module.

use crate::argument_names::has_word;
use crate::limit::COMMAND_ARGUMENTS;
use crate::{Args, beacon_states, lvm, module_arguments, pkg, schedule};

/// The way in which a state function uses an argument in its `**kwargs`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// The function knows the argument by its name.
    Read,
    /// A template, an event or another program gets the argument, whatever its name is.
    PassedOn,
    /// Nothing gets the argument.
    Ignored,
}

/// The arguments that states read from `**kwargs`, as (prefixes of state names, arguments). Both
/// are separated by spaces, and the empty prefix matches every state.
const READ: &[(&str, &str)] = &[
    ("", crate::argument_names::ENGINE_ARGUMENTS),
    ("archive.extracted", "keep keep_source verify_ssl"),
    ("blockdev.formatted", "fat inode_size lazy_itable_init"),
    ("blockdev.tuned", "filesystem-read-ahead read-ahead read-only read-write"),
    (
        "cmd.",
        "encoded_cmd ignore_retcode ignore_timeout log_callback output_encoding pillar \
         pillar_override pillarenv redirect_stderr reset_system_locale rstrip stdin_raw_newlines \
         template undo undo_repeat windows_codepage",
    ),
    ("cmd.script cmd.wait_script", "args retcode source_hash"),
    ("docker_container.run", "networking_config platform use_config_proxy"),
    ("docker_container.stopped", "client_timeout"),
    ("file. pkg. service.", "beacon beacon_data"),
    ("file.copy file.directory file.hardlink file.managed file.serialize file.symlink", "owner"),
    ("file.directory", "mode"),
    ("file.managed", "obfuscate_templates"),
    ("file.recurse", "mode owner"),
    ("file.rename", "disallow_copy_and_unlink"),
    ("file.serialize", "dir_mode formatter"),
    ("iptables.flush iptables.set_policy", "chain save"),
    ("iptables.set_policy", "policy"),
    ("lvm.lv_present", lvm::LVCREATE_OPTIONS),
    ("lvm.pv_present", lvm::PVCREATE_OPTIONS),
    ("lvm.pv_present lvm.vg_present", "force"),
    ("lvm.vg_present", lvm::VGCREATE_OPTIONS),
    ("module.", "returner"),
    (
        "mysql_",
        "client_flags connection_charset connection_conv connection_db connection_default_file \
         connection_default_group connection_host connection_pass connection_port \
         connection_unix_socket connection_use_unicode connection_user",
    ),
    ("nftables.append nftables.delete nftables.insert", crate::nftables::RULE_ARGUMENTS),
    ("nftables.delete nftables.insert", "position"),
    ("nftables.flush", "chain table"),
    ("nftables.set_policy", "chain policy save save_filename"),
    ("pip.installed virtualenv.", "disable_version_check pip_download"),
    (
        "pkg.",
        "advisory_ids allow_downgrades allowerasing branch diff_attr disableexcludes disablerepo \
         dist_upgrade download_only downloadonly enablerepo exclude extra_install_flags \
         force_conf_new force_yes fromrepo gpgautoimport ignore_repo_failure lock_timeout minimal \
         no_recommends novendorchange obsoletes repo report_reboot_exit_codes root security \
         setopt split_arch sysupgrade verify_ssl",
    ),
    (
        "pkg.latest pkg.uptodate",
        "cache_valid_time debconf ignore_epoch install_recommends normalize only_upgrade \
         reinstall resolve_capabilities skip_verify sources update_holds",
    ),
    (
        "pkgrepo.",
        "Trusted architectures basedir cache_valid_time comps dist keydir keyid_ppa ppa_auth repo \
         root type uri",
    ),
    ("service.", "no_block root runlevels unmask unmask_runtime with_deps with_parents"),
    ("service.dead service.running", "enabled"),
    ("test.fail_ test.succeed_", "comment"),
    ("virtualenv.", "pip symlinks"),
];

/// Pairs of states in which the first also accepts the arguments of the second.
const DELEGATES: &[(&str, &str)] = &[
    ("docker_container.run", "docker_container.running"),
    ("file.recurse", "file.managed"),
    ("pkg.downloaded", "pkg.installed"),
    ("pkg.group_installed", "pkg.installed"),
    ("virtualenv.managed", "pip.installed"),
];

/// The states that pass their further arguments to `cmd.run_all`.
const RUNNING: &str = "cmd. pip.installed pkg.downloaded pkg.installed pkg.latest virtualenv.";

/// The states whose template gets all further arguments as variables.
const RENDERING: &str =
    "cmd.script cmd.wait_script cron.file debconf.set_file file.managed file.patch file.recurse";

/// The states that accept any argument and pass it on, as event data or as an option of iptables.
const FORWARDING: &str = "event. iptables.append iptables.delete iptables.insert";

/// Returns what `state` does with the undeclared argument `name` among its `args`.
pub(super) fn use_of(state: &str, args: &Args, name: &str) -> Use {
    if is_read(state, name) {
        return Use::Read;
    }

    let is_passed_on = match state {
        "beacon.present" => !beacon_states::unread_options(args).contains_key(name),
        "module.run" | "module.wait" | "module.watch" => !module_arguments::drops(args, name),
        "pkgrepo.managed" => !pkg::repo::ignores(args, name),
        _ if is_one_of(state, RENDERING) => args.non_empty("template").is_some(),
        _ => is_one_of(state, FORWARDING),
    };
    if is_passed_on { Use::PassedOn } else { Use::Ignored }
}

/// Returns whether `function` begins with one of `starts`, which are separated by spaces.
pub(super) fn is_one_of(function: &str, starts: &str) -> bool {
    starts.split(' ').any(|start| function.starts_with(start))
}

/// Returns whether `state` or the engine knows the undeclared argument `name`.
fn is_read(state: &str, name: &str) -> bool {
    let delegate = DELEGATES.iter().find(|(delegating, _)| *delegating == state);
    let delegate = delegate.and_then(|(_, delegate)| crate::find_state(delegate));

    // `file.recurse` sets `makedirs` itself.
    delegate.is_some_and(|delegate| delegate.has_parameter(name) && name != "makedirs")
        || READ.iter().any(|(states, names)| is_one_of(state, states) && has_word(names, name))
        || (is_one_of(state, RUNNING) && COMMAND_ARGUMENTS.contains(&name))
        || (state == "schedule.present" && schedule::is_keyword(name))
        || name.starts_with("win_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_name_states_that_exist() {
        let lists = READ.iter().map(|(states, _)| *states).chain([RUNNING, RENDERING, FORWARDING]);
        for start in lists.flat_map(|list| list.split(' ')) {
            assert!(crate::all_states().any(|state| state.name.starts_with(start)), "{start}");
        }
    }
}
