//! The rows of `pip.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "pip.freeze",
        parameters: parameters!("bin_env=None, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.install",
        parameters: parameters!(
            "pkgs: any=None, requirements=None, bin_env=None, use_wheel=False, \
             no_use_wheel=False, log=None, proxy=None, timeout=None, editable: any=None, \
             find_links=None, index_url=None, extra_index_url=None, no_index=False, target=None, \
             source=None, upgrade=False, force_reinstall=False, ignore_installed=False, \
             exists_action=None, no_deps=False, global_options: any=None, \
             install_options: any=None, user=None, cwd=None, pre_releases=False, cert=None, \
             saltenv='base', env_vars: any=None, trusted_host=None, no_cache_dir=False, \
             extra_args: any=None, cache_dir=None, no_binary=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pip.is_installed",
        parameters: parameters!("pkgname, bin_env=None, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.list",
        parameters: parameters!("prefix=None, bin_env=None, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.list_upgrades",
        parameters: parameters!("bin_env=None, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.uninstall",
        parameters: parameters!(
            "pkgs: any=None, requirements=None, bin_env=None, log=None, proxy=None, timeout=None, \
             user=None, cwd=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pip.version",
        parameters: parameters!("bin_env=None, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
