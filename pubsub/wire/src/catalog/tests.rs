//! Tests of the catalog.
//!
//! Most of them list every function that has a flag on which security or safety depends. A change
//! to one of these lists changes what a token may do, what shadow mode allows, or what may run
//! twice, and needs a review with that in mind.

use super::*;
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use std::collections::BTreeSet;

/// Splits a list of names at whitespace.
fn names(list: &str) -> BTreeSet<&str> {
    list.split_whitespace().collect()
}

/// Returns the names of the functions that have `flag`.
fn with_flag(flag: Flag) -> BTreeSet<&'static str> {
    all().filter(|entry| entry.has(flag)).map(|entry| entry.name).collect()
}

/// Returns the functions that have the flag `weaker` but not `stronger`, after checking that all
/// functions with `stronger` have `weaker` too.
fn added_by(weaker: Flag, stronger: Flag) -> BTreeSet<&'static str> {
    let with_weaker = with_flag(weaker);
    let with_stronger = with_flag(stronger);
    assert!(with_weaker.is_superset(&with_stronger), "{stronger:?} implies {weaker:?}");

    &with_weaker - &with_stronger
}

#[test]
fn every_row_has_a_unique_name() {
    let mut seen = BTreeSet::new();
    for entry in all() {
        assert!(seen.insert(entry.name), "{} has two rows", entry.name);
        assert!(entry.name.len() <= FUNCTION_NAME_BYTES_MAX, "{}", entry.name);
    }
}

#[test]
fn a_function_outside_the_catalog_gets_the_safe_defaults() {
    for function in ["custom.run", "test.custom", "pillar.custom", "state.show_custom", ""] {
        assert!(!has(function, Flag::Idempotent), "{function}");
        assert!(!has(function, Flag::AllowedInShadow), "{function}");
        assert!(needs_revisions(function), "{function}");
    }

    assert!(syncs_grains("state.custom"));
    assert!(!syncs_grains("custom.run"));
}

#[test]
fn only_these_functions_run_without_a_journal_entry() {
    let expected = "
        grains.get grains.item grains.items mine.get mine.valid network.default_route
        network.get_hostname network.hw_addr network.hwaddr network.in_subnet network.interface
        network.interface_ip network.interfaces network.ip_addrs network.ip_addrs6 network.ipaddrs
        network.ipaddrs6 network.subnets network.subnets6 saltutil.find_job saltutil.is_running
        saltutil.running status.diskusage status.loadavg status.meminfo status.procs status.refusals
        status.uptime sys.reload_modules test.arg test.arg_clean test.collatz
        test.deprecation_warning test.echo test.exception test.fail test.false test.fib test.kwarg
        test.outputter test.ping test.raise_exception test.retcode test.true test.version
        test.versions_report
        beacons.list beacons.status schedule.build_schedule_item schedule.is_enabled
        schedule.job_status schedule.list schedule.show_next_fire_time statistics.sample
    ";
    assert_eq!(with_flag(Flag::Pure), names(expected));
}

#[test]
fn only_these_functions_are_strictly_read_only_without_being_pure() {
    let expected = "
        mount.active mount.fstab mount.get_device_from_path mount.get_mount_from_path
        mount.is_mounted mount.swaps
        aliases.get_target aliases.has_target aliases.list_aliases alternatives.check_exists
        alternatives.check_installed alternatives.display alternatives.show_current
        alternatives.show_link cmd.has_exec cmd.which cmd.which_bin cp.hash_file cp.is_cached
        cp.list_minion cron.list_tab cron.ls cron.raw_cron data.get data.has_key data.items
        data.keys data.load data.values disk.blkid disk.inodeusage disk.percent disk.usage
        environ.get environ.has_value environ.item environ.items file.basename file.check_hash
        file.contains file.contains_regex file.directory_exists file.dirname file.diskusage
        file.file_exists file.find file.get_gid file.get_group file.get_hash file.get_mode
        file.get_selinux_context file.get_sum file.get_uid file.get_user file.gid_to_group file.grep
        file.group_to_gid file.is_bin_file file.is_empty file.is_link file.is_text_file file.join
        file.list_files file.normpath file.path_exists_glob file.read file.readdir file.readlink
        file.search file.stats file.uid_to_user file.user_to_uid group.getent group.info
        hosts.get_alias hosts.get_ip hosts.has_pair hosts.list_hosts ini.get_ini ini.get_option
        ini.get_section pkg.file_list pkg.info_installed pkg.list_downloaded pkg.list_pkgs
        pkg.list_repos pkg.owner pkg.version pkg.version_cmp pkg.which ps.boot_time ps.cpu_percent
        ps.disk_usage ps.get_pid_list ps.network_io_counters ps.num_cpus ps.pgrep ps.proc_info
        ps.swap_memory ps.top ps.total_physical_memory ps.virtual_memory service.available
        service.disabled service.enabled service.get_all service.get_disabled service.get_enabled
        service.get_running service.masked service.missing service.show service.status
        shadow.default_hash shadow.gen_password shadow.info shadow.list_users ssh.auth_keys
        ssh.check_key ssh.check_known_host ssh.get_known_host_entries ssh.host_keys ssh.user_keys
        status.pid status.time sys.argspec sys.doc sys.list_functions sys.list_modules
        sys.list_state_functions sys.list_state_modules sys.state_argspec sys.state_doc sysctl.get
        sysctl.show system.get_computer_desc system.get_computer_name system.get_system_date
        system.get_system_date_time system.get_system_time test.conf_test test.provider
        test.rand_str test.random_hash timezone.get_hwclock timezone.get_offset timezone.get_zone
        timezone.get_zonecode timezone.zone_compare user.getent user.info user.list_groups
        user.list_users user.primary_group
    ";
    assert_eq!(added_by(Flag::StrictlyReadOnly, Flag::Pure), names(expected));
}

#[test]
fn only_these_functions_are_read_only_but_not_strictly() {
    let expected = "
        archive.list dnsutil.A dnsutil.AAAA file.check_file_meta file.get_source_sum
        file.source_list git.config_get git.config_get_regexp git.current_branch git.describe
        git.diff git.is_worktree git.list_branches git.list_tags git.ls_remote git.merge_base
        git.merge_tree git.remote_get git.remotes git.rev_parse git.revision git.status git.version
        pip.freeze pip.is_installed pip.list pip.list_upgrades pip.version pkg.available_version
        pkg.latest_version pkg.list_repo_pkgs pkg.list_upgrades pkg.upgrade_available
        ssh.check_key_file ssh.recv_known_host_entries beacons.list_available
        lxc.exists lxc.info lxc.list lxc.state
        virt.get_xml virt.list_active_vms virt.list_domains virt.node_info virt.vm_info
        virt.vm_state
    ";
    assert_eq!(added_by(Flag::ReadOnly, Flag::StrictlyReadOnly), names(expected));
}

#[test]
fn only_these_functions_change_something_and_may_be_repeated() {
    let expected = "
        grains.delkey grains.delval grains.set grains.setval grains.setvals mine.delete mine.flush
        saltutil.refresh_grains saltutil.refresh_beacons
        beacons.add beacons.delete beacons.disable beacons.disable_beacon beacons.enable
        beacons.enable_beacon beacons.modify beacons.reset beacons.save schedule.disable
        schedule.disable_job schedule.enable schedule.enable_job schedule.modify schedule.purge
        schedule.save
    ";
    assert_eq!(added_by(Flag::Idempotent, Flag::ReadOnly), names(expected));
}

#[test]
fn shadow_mode_allows_only_these_functions_besides_the_strictly_read_only_ones() {
    let expected = "
        config.backup_mode config.dot_vals config.get config.items config.manage_mode config.merge
        config.option config.valid_fileproto cp.envs cp.list_master cp.list_master_dirs
        cp.list_states defaults.deepcopy defaults.get defaults.merge defaults.update grains.equals
        grains.fetch grains.filter_by grains.has_value grains.ls hashutil.base64_b64decode
        hashutil.base64_b64encode hashutil.base64_decodestring hashutil.base64_encodestring
        hashutil.digest hashutil.hmac_compute hashutil.hmac_signature hashutil.md5_digest
        hashutil.sha256_digest hashutil.sha512_digest log.critical log.debug log.error log.exception
        log.info log.warning match.glob match.grain match.grain_pcre match.ipcidr match.list
        match.pcre network.calc_net network.convert_cidr network.ip_in_subnet network.is_loopback
        network.is_private network.reverse_ip pillar.data pillar.fetch pillar.get pillar.item
        pillar.items pillar.keys pillar.ls pillar.obfuscate pillar.raw random.get_str
        saltutil.kill_job saltutil.refresh_grains saltutil.refresh_pillar saltutil.sync_all
        saltutil.sync_grains saltutil.sync_modules saltutil.sync_renderers saltutil.sync_sdb
        saltutil.sync_serializers saltutil.sync_states saltutil.sync_utils slsutil.boolstr
        slsutil.deserialize slsutil.dir_exists slsutil.file_exists slsutil.findup slsutil.merge
        slsutil.merge_all slsutil.path_exists slsutil.serialize slsutil.update state.list_disabled
        state.list_owed saltutil.sync_beacons
        state.plan state.running state.shadow state.show_highstate state.show_low_sls
        state.show_lowstate state.show_sls state.show_states state.show_top state.test
    ";
    assert_eq!(added_by(Flag::AllowedInShadow, Flag::StrictlyReadOnly), names(expected));
}

#[test]
fn shadow_mode_allows_a_dry_run_of_only_these_functions() {
    let expected = "
        state.apply state.highstate state.sls state.sls_id state.top
    ";
    assert_eq!(with_flag(Flag::AllowedInShadowWithTest), names(expected));
}

#[test]
fn these_functions_always_need_the_grant_for_any_command() {
    let expected = "
        agent.upgrade
        machine.change machine.inspect
        publish.full_data publish.publish publish.runner
        schedule.copy schedule.move
        cp.get_template git.config_set slsutil.renderer state.high state.single state.template
        state.template_str test.cross_test
        lxc.clone lxc.create lxc.run
        virt.define_xml_str
    ";
    assert_eq!(with_flag(Flag::RunsCode), names(expected));
}

#[test]
fn the_options_of_a_minion_need_the_grant_for_any_command() {
    let call = crate::function::Invocation::from_words("test.get_opts", &[]).expect("a call");
    assert_eq!(call.nested()[0].function, "cmd.run");
}

#[test]
fn these_functions_reveal_secrets() {
    let expected = "
        http.query match.compound match.filter_by match.ifelse match.pillar match.pillar_pcre
        match.search_by pillar.filter_by ssh.host_keys test.get_opts
    ";
    assert_eq!(with_flag(Flag::RevealsSecrets), names(expected));
}

#[test]
fn salts_further_functions_of_sensitive_modules_need_the_grant_for_any_command() {
    let needs_grant = |function: &str| {
        !crate::function::Invocation::from_words(function, &[]).expect("a call").nested().is_empty()
    };
    assert!(
        names("config.custom cp.custom pillar.custom test.custom").into_iter().all(needs_grant)
    );

    // Their built-in counterparts need the grant, always or for arguments such as `connection`.
    let twins = "git.remote_refs http.wait_for_successful_query lxc.run_all virt.list_inactive_vms";
    assert!(names(twins).into_iter().all(needs_grant));
    assert!(!names("test.ping pillar.ls lvm.version").into_iter().any(needs_grant));
}

#[test]
fn an_argument_that_only_salt_could_take_needs_the_grant_for_any_command() {
    let needs_grant = |function: &str, keyword: &str| {
        let keywords = crate::Map::from_iter([(keyword.into(), "/tmp".into())]);
        let call =
            crate::function::Invocation { function: function.into(), keywords, arguments: vec![] };
        !call.nested().is_empty()
    };

    assert!(needs_grant("pkg.install", "prepend_path"));
    assert!(!needs_grant("pkg.install", "fromrepo"));
    assert!(!needs_grant("state.apply", "Test"));
}

#[test]
fn these_parameters_need_the_grant_for_any_command() {
    let mut marked = Vec::new();
    for entry in all() {
        for parameter in entry.parameters {
            if entry.has(Flag::RunsCodeIn(parameter.name)) {
                marked.push(format!("{}:{}", entry.name, parameter.name));
            }
        }
    }

    let expected = "
        event.send:with_env event.send:with_pillar
        mount.fstab:config mount.rm_fstab:config
        mount.mount:device mount.remount:device mount.set_fstab:device
        archive.cmd_unzip:template archive.cmd_zip:template archive.gunzip:template
        archive.gzip:template archive.tar:template archive.unzip:template archive.zip:template
        cmd.retcode:template cmd.run:template cmd.run_all:template cmd.run_bg:template
        cmd.run_stderr:template cmd.run_stdout:template cmd.shell:template cp.get_dir:template
        cp.get_file:template file.check_managed_changes:template file.get_managed:template
        file.get_managed:gnupghome file.get_managed:keyring file.get_source_sum:gnupghome
        file.get_source_sum:keyring
        git.add:git_opts git.archive:git_opts git.branch:git_opts git.checkout:git_opts
        git.clone:git_opts git.commit:git_opts git.diff:git_opts git.fetch:git_opts
        git.init:git_opts git.init:template git.ls_remote:git_opts git.merge:git_opts
        git.merge_base:git_opts git.pull:git_opts git.push:git_opts git.rebase:git_opts
        git.reset:git_opts git.rev_parse:git_opts git.rm:git_opts git.stash:git_opts
        git.submodule:git_opts git.symbolic_ref:git_opts git.tag:git_opts git.worktree_add:git_opts
        git.worktree_prune:git_opts grains.append:delimiter grains.set:delimiter pillar.data:pillar
        pillar.items:pillar pkg.install:sources state.apply:pillar state.apply_plan:pillar
        state.deploy:pillar state.high:pillar state.highstate:pillar state.plan:pillar
        state.request:pillar state.run_request:pillar state.show_highstate:pillar
        state.show_low_sls:pillar state.show_lowstate:pillar state.show_sls:pillar
        state.show_states:pillar state.show_top:pillar state.single:pillar state.sls:pillar
        state.sls_id:pillar state.template:pillar state.template_str:pillar state.test:pillar
        state.top:pillar state.check:pillar
        lxc.destroy:path lxc.exists:path lxc.freeze:path lxc.info:path lxc.list:path
        lxc.start:lxc_config lxc.start:path lxc.state:path lxc.stop:path lxc.unfreeze:path
        virt.get_xml:connection virt.list_active_vms:connection virt.list_domains:connection
        virt.node_info:connection virt.pause:connection virt.purge:connection virt.reboot:connection
        virt.resume:connection virt.revert_snapshot:connection virt.shutdown:connection
        virt.snapshot:connection virt.start:connection virt.stop:connection virt.vm_info:connection
        virt.vm_state:connection
    ";
    let marked: BTreeSet<&str> = marked.iter().map(String::as_str).collect();
    assert_eq!(marked, names(expected));
}

#[test]
fn every_parameter_for_pillar_data_is_marked_as_code() {
    // The parameter of `pillar.filter_by` is a key, and not data.
    for entry in
        all().filter(|entry| entry.has_parameter("pillar") && entry.name != "pillar.filter_by")
    {
        assert!(entry.has(Flag::RunsCodeIn("pillar")), "{}", entry.name);
    }
}

#[test]
fn a_flag_names_only_parameters_that_its_function_has() {
    for entry in all() {
        for flag in entry.flags {
            if let Flag::RunsCodeIn(name) = flag {
                assert!(entry.has_parameter(name), "{} has no parameter {name}", entry.name);
            }
        }
    }
}

#[test]
fn these_functions_set_grains() {
    let expected = "
        grains.append grains.delkey grains.delval grains.set grains.setval grains.setvals
    ";
    assert_eq!(with_flag(Flag::SetsGrain), names(expected));
}

#[test]
fn indirect_calls_of_these_functions_use_no_shell() {
    let expected = "
        cmd.retcode cmd.run cmd.run_all cmd.run_bg cmd.run_stderr cmd.run_stdout
    ";
    assert_eq!(with_flag(Flag::NoShellWhenIndirect), names(expected));
}

#[test]
fn jobs_that_may_read_files_or_pillar_name_their_revisions() {
    let prefixes = ["state.", "cp.", "pillar.", "config.", "saltutil.sync_"];
    for entry in all() {
        let loads_pillar = entry.runner == Runner::Engine
            && !matches!(entry.name, "saltutil.clear_cache" | "saltutil.refresh_pillar");
        let describes = entry.name.starts_with("sys.") && !entry.has(Flag::Pure);
        let takes_source = entry.name.starts_with("file.") && entry.has_parameter("saltenv");
        let expected = loads_pillar
            || takes_source
            || describes
            || prefixes.iter().any(|prefix| entry.name.starts_with(prefix));
        assert_eq!(needs_revisions(entry.name), expected, "{}", entry.name);
    }
}
