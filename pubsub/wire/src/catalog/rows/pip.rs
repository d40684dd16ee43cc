//! The rows of `pip.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "pip.freeze",
        parameters: parameters!(
            "bin_env=None @path stock:none, user=None @word, cwd=None, ~use_vt=False, \
             env_vars: any=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.install",
        parameters: parameters!(
            "pkgs: any=None @phrase stock:word, requirements=None, bin_env=None @path stock:none, \
             use_wheel=False @flag, no_use_wheel=False @flag, log=None, proxy=None, \
             timeout=None @number, editable: any=None, find_links=None, index_url=None, \
             extra_index_url=None, no_index=False @flag, mirrors=None, build=None, target=None, \
             download=None, download_cache=None, source=None, upgrade=False @flag, \
             force_reinstall=False @flag, ignore_installed=False @flag, exists_action=None @word, \
             no_deps=False @flag, no_install=False, no_download=False, global_options: any=None, \
             install_options: any=None, user=None @word, cwd=None, pre_releases=False @flag, \
             cert=None, allow_all_external=False, allow_external=None, allow_unverified=None, \
             process_dependency_links=False, saltenv='base' @word, env_vars: any=None, \
             ~use_vt=False, trusted_host=None, no_cache_dir=False @flag, extra_args: any=None, \
             cache_dir=None, no_binary=None @word, ~disable_version_check=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pip.is_installed",
        parameters: parameters!(
            "pkgname @word, bin_env=None @path stock:none, user=None @word, cwd=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.list",
        parameters: parameters!(
            "prefix=None @word, bin_env=None @path stock:none, user=None @word, cwd=None, \
             env_vars: any=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.list_upgrades",
        parameters: parameters!("bin_env=None @path stock:none, user=None @word, cwd=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pip.uninstall",
        parameters: parameters!(
            "pkgs: any=None @word, requirements=None, bin_env=None @path stock:none, log=None, \
             proxy=None, timeout=None @number, user=None @word, cwd=None, saltenv='base' @word, \
             ~use_vt=False, !extra_args: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pip.version",
        parameters: parameters!("bin_env=None @path stock:none, cwd=None, user=None @word"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
