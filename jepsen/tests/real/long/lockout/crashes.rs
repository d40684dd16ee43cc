//! Crashes at each fault point of the guard. The host ends confirmed or undone, never in between.
//!
//! The run sleeps at the fault point. The test then kills the agent and the supervisor, or cuts the
//! power. A machine's disk keeps unsynced data, so these tests do not find a missing `fsync`.

use super::site::{Host, Return, Site};
use anyhow::ensure;
use saltern_jepsen::real::faults::FAULTS;

/// A run that cuts its host off, and then writes ten files.
const HARMFUL: &str = "firewall,files";

/// A hit of `undo.record.*` that belongs to one of those ten files.
const AMONG_THE_FILES: u32 = 8;

#[derive(Debug, Clone, Copy)]
enum Crash {
    Kill,
    PowerCut,
}

/// The state in which a host has to end.
#[derive(Clone, Copy)]
enum End {
    Unchanged,
    Undone,
    /// The files of `files.sls` stay.
    Kept,
}

tests_in_network! {
    a_crash_after_the_record_of_the_run_leaves_nothing:
        check("guard.record.after", 1, HARMFUL, End::Unchanged);
    a_crash_after_arming_leaves_nothing:
        check("guard.armed.after", 1, HARMFUL, End::Unchanged);
    a_crash_before_a_journal_entry_ends_undone:
        check("undo.record.before", AMONG_THE_FILES, HARMFUL, End::Undone);
    a_crash_after_a_journal_entry_ends_undone:
        check("undo.record.after", AMONG_THE_FILES, HARMFUL, End::Undone);
    a_crash_before_the_undo_ends_undone:
        check("guard.undo.before", 1, HARMFUL, End::Undone);
    a_crash_between_two_steps_ends_undone:
        check("undo.step.after", 3, HARMFUL, End::Undone);
    a_crash_before_the_network_is_restored_ends_undone:
        check("guard.network.before", 1, "files,route", End::Undone);
    a_crash_after_the_report_ends_undone:
        check("guard.report.after", 1, HARMFUL, End::Undone);
    a_crash_before_disarming_after_an_undo_ends_undone:
        check("guard.disarm.before", 1, HARMFUL, End::Undone);
    a_crash_before_the_confirmation_keeps_a_harmless_run:
        check("guard.confirm.before", 1, "files", End::Kept);
    a_crash_before_disarming_keeps_a_harmless_run:
        check("guard.disarm.before", 1, "files", End::Kept);

    a_disabled_minion_comes_back_after_a_power_cut: cut_power_after("disabled");
    an_invalid_configuration_is_undone_after_a_power_cut: cut_power_after("configuration");
    a_broken_program_is_restored_after_a_power_cut: cut_power_after("program-by-command");
}

/// Runs `sls` once for each kind of crash, which happens at that `hit` of the fault `point`.
async fn check(point: &str, hit: u32, sls: &str, end: End) -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    let before = host.describe().await?;

    for crash in [Crash::Kill, Crash::PowerCut] {
        println!("{crash:?} at {point}");
        let returned = crash_run(&site, &host, point, hit, sls, crash).await?;
        host.wait_for_verdict().await?;

        match end {
            End::Unchanged => ensure!(returned.0["retcode"] != 0, "{:#}", returned.0),
            End::Undone => {
                let report = returned.report()?;
                ensure!(report.contact_returned == Some(true), "{report}");
            }
            End::Kept => {
                ensure!(!returned.is_undone(), "{:#}", returned.0);
                host.machine.run("rm /srv/file-{0..9}").await?;
            }
        }
        host.wait_for_description(&before).await?;
    }

    site.apply_guarded(&host, "harmless").await?.expect_confirmed()
}

/// Starts a guarded run, crashes the host at the fault point, and returns the run's result.
async fn crash_run(
    site: &Site,
    host: &Host,
    point: &str,
    hit: u32,
    sls: &str,
    crash: Crash,
) -> anyhow::Result<Return> {
    let count = format!("journalctl | grep -cF 'fault point {point}:' || true");
    let earlier = host.machine.run(&count).await?;
    host.restart_agent(&format!("{FAULTS}={point}=sleep:600000@{hit}")).await?;

    let jid = site.start_guarded(host, sls).await?;
    host.wait_for_script(&format!("test $({count}) -gt {earlier}")).await?;
    match crash {
        Crash::Kill => {
            host.machine.run("systemctl kill --signal KILL saltern-minion").await?;
        }
        Crash::PowerCut => host.machine.cut_power().await?,
    }

    site.wait_for_return(host, &jid).await
}

/// Cuts the power after `sls`, which keeps the agent from starting at the next boot.
async fn cut_power_after(sls: &str) -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    host.machine.run("cp --remove-destination /opt/saltern-minion /usr/bin").await?;
    host.restart_agent("").await?;
    let before = host.describe().await?;

    let jid = site.start_guarded(&host, &format!("{sls},pause")).await?;
    host.wait_for_pause().await?;
    host.machine.cut_power().await?;

    let report = site.wait_for_return(&host, &jid).await?.report()?;
    ensure!(report.contact_returned == Some(true), "{report}");
    host.wait_for_description(&before).await
}
