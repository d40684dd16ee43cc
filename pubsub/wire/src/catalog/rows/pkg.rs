//! The rows of `pkg.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "pkg.autoremove",
        parameters: parameters!(
            "list_only=False @flag, purge=False @flag, lock_timeout=120 @number"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.available_version",
        parameters: parameters!(
            "*names @word, refresh=True @flag, fromrepo=None @word, cache_valid_time=0 @number"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.file_list",
        parameters: parameters!("*packages @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.hold",
        parameters: parameters!(
            "name=None @word, pkgs: any=None @word, !sources: any=None, ~normalize=True, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.install",
        parameters: parameters!(
            "name=None @word, refresh=False @flag, fromrepo=None @word, skip_verify=False, \
             debconf=None, pkgs: any=None @word, sources: any=None, reinstall=False @flag, \
             downloadonly=False @flag, ignore_epoch: any=None @flag, normalize=True @flag, \
             version=None @word, install_recommends=True @flag, only_upgrade=False @flag, \
             force_conf_new=False @flag, update_holds=False @flag, cache_valid_time=0 @number, \
             enablerepo=None @word, disablerepo=None @word, disableexcludes=None @word, \
             sysupgrade: any=None @flag, saltenv='base' @path, no_recommends=False @flag, \
             ignore_repo_failure=False @flag, lock_timeout=120 @number, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.latest_version",
        parameters: parameters!(
            "*names @word, refresh=True @flag, fromrepo=None @word, cache_valid_time=0 @number"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_pkgs",
        parameters: parameters!(
            "versions_as_list=False @flag, removed=False @flag, !purge_desired=False, !root=None, \
             !includes: any=None, ~use_context=True @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repo_pkgs",
        parameters: parameters!("*names @word, fromrepo=None @word"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_upgrades",
        parameters: parameters!(
            "refresh=True @flag, dist_upgrade=True @flag, fromrepo=None @word, \
             cache_valid_time=0 @number, !root=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.owner",
        parameters: parameters!("*paths @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.purge",
        parameters: parameters!(
            "name=None @word, pkgs: any=None @word, lock_timeout=120 @number, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.refresh_db",
        parameters: parameters!(
            "cache_valid_time=0 @number, failhard=False @flag, lock_timeout=120 @number, \
             !force: any=None, !root=None, !gpgautoimport=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.remove",
        parameters: parameters!(
            "name=None @word, pkgs: any=None @word, lock_timeout=120 @number, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.unhold",
        parameters: parameters!(
            "name=None @word, pkgs: any=None @word, !sources: any=None, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade",
        parameters: parameters!(
            "refresh=True @flag, dist_upgrade=False @flag, fromrepo=None @word, \
             cache_valid_time=0 @number, download_only=False @flag, force_conf_new=False @flag, \
             allow_downgrades=False @flag, security=False @flag, exclude=None @word, \
             novendorchange=False @flag, no_recommends=False @flag, lock_timeout=120 @number, \
             skip_verify=False, downloadonly=False @flag, !name=None, !pkgs: any=None, \
             ~normalize=True, !minimal=False, !obsoletes=True, !diff_attr: any=None, \
             !dryrun=False, !root=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade_available",
        parameters: parameters!("name @word, refresh=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.version",
        parameters: parameters!("*names @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.version_cmp",
        parameters: parameters!("pkg1 @word, pkg2 @word, ignore_epoch=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repos",
        parameters: parameters!("!basedir=None, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "pkg.info_installed",
        parameters: parameters!(
            "*names @word, failhard=True @flag, attr=None @word, all_versions=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_downloaded",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "pkg.inventory",
        parameters: parameters!("refresh=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.reboot_reasons",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "pkg.which",
        parameters: parameters!("path @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
