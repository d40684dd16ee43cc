//! The parameters of the functions that administer a host: packages, services, accounts, cron, the kernel, processes.
//!
//! None takes `**kwargs`: the code behind them also serves states, and would find there what a grant was not meant to give, such as
//! the environment of the package manager.

use super::Table;
use crate::parameters;

pub(super) const TABLE: Table = &[
    ("alternatives.auto", parameters!("name")),
    ("alternatives.check_exists", parameters!("name, path")),
    ("alternatives.check_installed", parameters!("name, path")),
    ("alternatives.display", parameters!("name")),
    ("alternatives.install", parameters!("name, link, path, priority")),
    ("alternatives.remove", parameters!("name, path")),
    ("alternatives.set", parameters!("name, path")),
    ("alternatives.show_current", parameters!("name")),
    ("alternatives.show_link", parameters!("name")),
    ("cron.list_tab", parameters!("user")),
    ("cron.ls", parameters!("user")),
    ("cron.raw_cron", parameters!("user")),
    ("cron.rm_env", parameters!("user, name")),
    (
        "cron.rm_job",
        parameters!("user, cmd, minute=None, hour=None, daymonth=None, month=None, dayweek=None, identifier=None"),
    ),
    ("cron.rm_special", parameters!("user, cmd, special=None, identifier=None")),
    ("cron.set_env", parameters!("user, name, value=None")),
    (
        "cron.set_job",
        parameters!(
            "user, minute, hour, daymonth, month, dayweek, cmd, commented=False, comment=None, identifier=None"
        ),
    ),
    ("cron.set_special", parameters!("user, special, cmd, commented=False, comment=None, identifier=None")),
    ("disk.blkid", parameters!("device=None, token=None")),
    ("disk.inodeusage", parameters!("args=None")),
    ("disk.percent", parameters!("args=None")),
    ("disk.usage", parameters!("args=None")),
    ("group.add", parameters!("name, gid=None, system=False, non_unique=False")),
    ("group.adduser", parameters!("name, username")),
    ("group.chgid", parameters!("name, gid, non_unique=False")),
    ("group.delete", parameters!("name")),
    ("group.deluser", parameters!("name, username")),
    ("group.getent", parameters!("refresh=False")),
    ("group.info", parameters!("name")),
    ("group.members", parameters!("name, members_list: any")),
    ("pip.freeze", parameters!("bin_env=None, user=None")),
    (
        "pip.install",
        parameters!(
            "pkgs: any=None, requirements=None, bin_env=None, use_wheel=False, no_use_wheel=False, log=None, \
             proxy=None, timeout=None, editable=None, find_links=None, index_url=None, extra_index_url=None, \
             no_index=False, target=None, source=None, upgrade=False, force_reinstall=False, \
             ignore_installed=False, exists_action=None, no_deps=False, global_options: any=None, \
             install_options: any=None, user=None, cwd=None, pre_releases=False, cert=None, saltenv='base', \
             env_vars: any=None, trusted_host=None, no_cache_dir=False, extra_args: any=None, cache_dir=None, \
             no_binary=None"
        ),
    ),
    ("pip.is_installed", parameters!("pkgname, bin_env=None, user=None")),
    ("pip.list", parameters!("prefix=None, bin_env=None, user=None")),
    ("pip.list_upgrades", parameters!("bin_env=None, user=None")),
    (
        "pip.uninstall",
        parameters!(
            "pkgs: any=None, requirements=None, bin_env=None, log=None, proxy=None, timeout=None, user=None, \
             cwd=None, saltenv='base'"
        ),
    ),
    ("pip.version", parameters!("bin_env=None, user=None")),
    ("pkg.autoremove", parameters!("list_only=False, purge=False, lock_timeout=120")),
    ("pkg.available_version", parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0")),
    ("pkg.file_list", parameters!("*packages")),
    ("pkg.hold", parameters!("name=None, pkgs: any=None")),
    (
        "pkg.install",
        parameters!(
            "name=None, refresh=False, fromrepo=None, skip_verify=False, debconf=None, pkgs: any=None, \
             sources: any=None, reinstall=False, downloadonly=False, ignore_epoch: any=None, normalize=True, \
             version=None, install_recommends=True, only_upgrade=False, force_conf_new=False, update_holds=False, \
             cache_valid_time=0, enablerepo=None, disablerepo=None, disableexcludes=None, sysupgrade=False, \
             saltenv='base', lock_timeout=120"
        ),
    ),
    ("pkg.latest_version", parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0")),
    ("pkg.list_pkgs", parameters!("versions_as_list=False, removed=False")),
    ("pkg.list_repo_pkgs", parameters!("*names, fromrepo=None")),
    ("pkg.list_repos", &[]),
    ("pkg.list_upgrades", parameters!("refresh=True, dist_upgrade=True, fromrepo=None, cache_valid_time=0")),
    ("pkg.owner", parameters!("*paths")),
    ("pkg.purge", parameters!("name=None, pkgs: any=None, lock_timeout=120")),
    ("pkg.refresh_db", parameters!("cache_valid_time=0, failhard=False, lock_timeout=120")),
    ("pkg.remove", parameters!("name=None, pkgs: any=None, lock_timeout=120")),
    ("pkg.unhold", parameters!("name=None, pkgs: any=None")),
    (
        "pkg.upgrade",
        parameters!(
            "refresh=True, dist_upgrade=False, fromrepo=None, cache_valid_time=0, download_only=False, \
             force_conf_new=False, allow_downgrades=False, security=False, exclude=None, lock_timeout=120"
        ),
    ),
    ("pkg.upgrade_available", parameters!("name, refresh=True")),
    ("pkg.version", parameters!("*names")),
    ("pkg.version_cmp", parameters!("pkg1, pkg2, ignore_epoch=False")),
    ("ps.boot_time", parameters!("time_format=None")),
    ("ps.cpu_percent", parameters!("interval=0.2, per_cpu=False")),
    ("ps.disk_usage", parameters!("path")),
    ("ps.get_pid_list", &[]),
    ("ps.kill_pid", parameters!("pid, signal=15")),
    ("ps.network_io_counters", parameters!("interface=None")),
    ("ps.num_cpus", &[]),
    ("ps.pgrep", parameters!("pattern, user=None, full=False, pattern_is_regex=False")),
    ("ps.pkill", parameters!("pattern, user=None, signal=15, full=False")),
    ("ps.proc_info", parameters!("pid, attrs: any=None")),
    ("ps.swap_memory", &[]),
    ("ps.top", parameters!("num_processes=5, interval=3")),
    ("ps.total_physical_memory", &[]),
    ("ps.virtual_memory", &[]),
    ("service.available", parameters!("name")),
    ("service.disable", parameters!("name, no_block=False, runlevels: any=None")),
    ("service.disabled", parameters!("name")),
    ("service.enable", parameters!("name, no_block=False, unmask=False, unmask_runtime=False, runlevels: any=None")),
    ("service.enabled", parameters!("name")),
    ("service.force_reload", parameters!("name, no_block=False, unmask=False, unmask_runtime=False")),
    ("service.get_all", &[]),
    ("service.get_disabled", &[]),
    ("service.get_enabled", &[]),
    ("service.get_running", &[]),
    ("service.mask", parameters!("name, runtime=False")),
    ("service.masked", parameters!("name, runtime=False")),
    ("service.missing", parameters!("name")),
    ("service.reload", parameters!("name, no_block=False, unmask=False, unmask_runtime=False")),
    ("service.restart", parameters!("name, no_block=False, unmask=False, unmask_runtime=False")),
    ("service.show", parameters!("name")),
    ("service.start", parameters!("name, no_block=False, unmask=False, unmask_runtime=False")),
    ("service.status", parameters!("name, sig=None")),
    ("service.stop", parameters!("name, no_block=False")),
    ("service.systemctl_reload", &[]),
    ("service.unmask", parameters!("name, runtime=False")),
    ("status.time", parameters!("format='%A, %d. %B %Y %I:%M%p'")),
    ("sysctl.assign", parameters!("name, value")),
    ("sysctl.get", parameters!("name")),
    ("sysctl.persist", parameters!("name, value, config=None")),
    ("sysctl.show", &[]),
    ("system.get_computer_desc", &[]),
    ("system.get_computer_name", &[]),
    ("system.get_system_date", parameters!("utc_offset=None")),
    ("system.get_system_date_time", parameters!("utc_offset=None")),
    ("system.get_system_time", parameters!("utc_offset=None")),
    ("system.halt", &[]),
    ("system.poweroff", &[]),
    ("system.reboot", parameters!("at_time=None")),
    ("system.set_computer_desc", parameters!("desc")),
    ("system.set_computer_name", parameters!("hostname")),
    ("system.shutdown", parameters!("at_time=None")),
    ("timezone.get_hwclock", &[]),
    ("timezone.get_offset", &[]),
    ("timezone.get_zone", &[]),
    ("timezone.get_zonecode", &[]),
    ("timezone.set_hwclock", parameters!("clock")),
    ("timezone.set_zone", parameters!("timezone")),
    ("timezone.zone_compare", parameters!("timezone")),
    (
        "user.add",
        parameters!(
            "name, uid=None, gid=None, groups: any=None, home=None, shell=None, unique=True, system=False, \
             fullname='', roomnumber='', workphone='', homephone='', other='', createhome=True, loginclass=None, \
             nologinit=False, usergroup: any=None"
        ),
    ),
    ("user.chfullname", parameters!("name, fullname")),
    ("user.chgid", parameters!("name, gid")),
    ("user.chgroups", parameters!("name, groups: any, append=False")),
    ("user.chhome", parameters!("name, home, persist=False")),
    ("user.chhomephone", parameters!("name, homephone")),
    ("user.chother", parameters!("name, other")),
    ("user.chroomnumber", parameters!("name, roomnumber")),
    ("user.chshell", parameters!("name, shell")),
    ("user.chuid", parameters!("name, uid")),
    ("user.chworkphone", parameters!("name, workphone")),
    ("user.delete", parameters!("name, remove=False, force=False")),
    ("user.getent", parameters!("refresh=False")),
    ("user.info", parameters!("name")),
    ("user.list_groups", parameters!("name")),
    ("user.list_users", &[]),
    ("user.primary_group", parameters!("name")),
    ("user.rename", parameters!("name, new_name")),
];
