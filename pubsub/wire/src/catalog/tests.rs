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
        status.uptime sys.reload_modules test.arg test.arg_clean test.arg_type test.collatz
        test.deprecation_warning test.echo test.exception test.fail test.false test.fib test.kwarg
        test.outputter test.ping test.raise_exception test.retcode test.true test.version
        test.versions_report network.ifacestartswith
        saltutil.clear_job_cache saltutil.refresh_matchers saltutil.refresh_modules
        beacons.list beacons.status schedule.build_schedule_item schedule.is_enabled
        schedule.job_status schedule.list schedule.show_next_fire_time statistics.sample
    ";
    assert_eq!(with_flag(Flag::Pure), names(expected));
}

#[test]
fn only_these_functions_are_strictly_read_only_without_being_pure() {
    let expected = "
        firewalld.default_zone firewalld.get_icmp_types firewalld.get_interfaces
        firewalld.get_masquerade firewalld.get_rich_rules firewalld.get_service_ports
        firewalld.get_service_protocols firewalld.get_services firewalld.get_sources
        firewalld.get_zones firewalld.list_all firewalld.list_icmp_block firewalld.list_port_fwd
        firewalld.list_ports firewalld.list_services firewalld.list_zones firewalld.version
        nftables.build_rule nftables.check_chain nftables.check_table nftables.get_policy
        nftables.get_rules nftables.get_rules_json nftables.get_saved_rules nftables.list_tables
        nftables.version
        mount.active mount.fstab mount.get_device_from_path mount.get_mount_from_path
        mount.is_mounted mount.swaps
        apache.check_conf_enabled apache.check_mod_enabled apache.check_site_enabled apache.version
        chroot.in_chroot lvm.lvdisplay lvm.pvdisplay lvm.vgdisplay postgres.cluster_exists
        postgres.cluster_list
        aliases.get_target aliases.has_target aliases.list_aliases alternatives.check_exists
        alternatives.check_installed alternatives.display alternatives.show_current
        alternatives.show_link cmd.has_exec cmd.which cmd.which_bin cp.hash_file cp.is_cached
        cp.cache_dest
        cp.list_master_symlinks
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
        user.list_users user.primary_group pkg.reboot_reasons
    ";
    assert_eq!(added_by(Flag::StrictlyReadOnly, Flag::Pure), names(expected));
}

#[test]
fn only_these_functions_are_read_only_but_not_strictly() {
    let expected = "
        nftables.check nftables.get_rule_handle
        archive.list dnsutil.A dnsutil.AAAA file.check_file_meta file.get_source_sum
        file.source_list git.config_get git.config_get_regexp git.current_branch git.describe
        git.diff git.is_worktree git.list_branches git.list_tags git.ls_remote git.merge_base
        git.merge_tree git.remote_get git.remotes git.rev_parse git.revision git.status git.version
        pip.freeze pip.is_installed pip.list pip.list_upgrades pip.version pkg.available_version
        pkg.latest_version pkg.list_repo_pkgs pkg.list_upgrades pkg.upgrade_available pkg.inventory
        ssh.check_key_file ssh.recv_known_host_entries beacons.list_available
        apache.modules lxc.exists lxc.info lxc.list lxc.state npm.list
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
        state.list_owed state.list_undoable saltutil.sync_beacons
        key.finger key.finger_master saltutil.pillar_refresh saltutil.sync_clouds
        saltutil.sync_engines saltutil.sync_executors saltutil.sync_log_handlers
        saltutil.sync_matchers saltutil.sync_output saltutil.sync_outputters saltutil.sync_pillar
        saltutil.sync_proxymodules saltutil.sync_resources saltutil.sync_returners
        saltutil.sync_thorium saltutil.sync_tops saltutil.sync_wrapper state.id_exists
        state.sls_exists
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
fn these_functions_declare_nothing_for_limited_callers() {
    let expected = "
        nftables.append nftables.build_rule nftables.check nftables.delete nftables.get_rule_handle
        nftables.insert
        dockercompose.pull dockercompose.up
        agent.upgrade cp.get_template event.fire file.check_file_meta file.check_managed_changes
        file.get_managed file.manage_file git.config_set grains.setvals http.query
        jinja.import_json jinja.import_yaml jinja.load_map lxc.clone lxc.create lxc.run
        machine.change machine.inspect match.compound match.filter_by match.ifelse match.pillar
        match.pillar_pcre match.search_by pillar.filter_by publish.full_data publish.publish
        publish.runner saltutil.revoke_auth saltutil.runner saltutil.ssh saltutil.wheel
        schedule.copy schedule.move slsutil.renderer ssh.host_keys ssh.user_keys state.high
        state.low state.single state.template state.template_str state.undo temp.dir temp.file
        gpg.import_key npm.install npm.uninstall
        test.cross_test test.get_opts virt.define_xml_str
        sdb.get vault.list_secrets vault.read_secret
    ";
    let closed = all().filter(|entry| !entry.is_open(MinionKind::Native));
    assert_eq!(closed.map(|entry| entry.name).collect::<BTreeSet<_>>(), names(expected));
}

#[test]
fn no_row_declares_a_parameter_that_is_known_to_carry_code() {
    let carry_code = names("connection git_opts gnupghome keyring pillar preload template");
    for entry in all() {
        for parameter in entry.parameters.iter().filter(|each| carry_code.contains(each.name)) {
            assert_eq!(parameter.on_native, Accepts::Nothing, "{}", entry.name);
        }
    }
}

/// The state machine checks only the declarations for native minions, and the gateway adds the
/// difference. A declaration for stock minions therefore cannot allow more.
#[test]
fn a_stock_minion_accepts_at_most_what_a_native_minion_does() {
    for entry in all() {
        for Parameter { name, on_native, on_stock, .. } in entry.parameters {
            let is_narrower = on_native == on_stock
                || *on_stock == Accepts::Nothing
                || (*on_native == Accepts::Phrase && *on_stock == Accepts::Word)
                || (*on_native == Accepts::Text
                    && [Accepts::Word, Accepts::Path].contains(on_stock));
            assert!(is_narrower, "{name} of {}", entry.name);
        }
    }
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
            && !entry.name.starts_with("key.")
            && entry.name != "saltutil.pillar_refresh"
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
