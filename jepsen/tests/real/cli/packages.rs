//! Tests what operators see of the packages of minions: on the command line, in the API, in the
//! metrics and in a browser. Each minion runs the real apt and dpkg in a root of its own.
//!
//! `jepsen/tests/stock/visibility.rs` covers a stock minion.

use super::web_ui_hosts::Visit;
use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    Endpoint, ListKeys, ListPackageChanges, ListPackages, ListPatchStatus, SearchPackages,
};
use saltern_api_types::packages::{PackageSearchPage, PatchStatusPage};
use saltern_api_types::{Answer, KeyView};
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::browser::Browser;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};

/// The shell functions that build a root with a signed repository.
const PRELUDE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../minion/modules/tests/modules/system/patching/prelude");

/// The packages of each minion. The first lacks a fix, and the second has not rebooted with it.
const HOSTS: [&str; 4] = [
    "have libssl3 3.0.15-1 'Source: openssl'; add stable-security libssl3 3.0.17-1 'Source: openssl'
     have payroll 1.0; add stable payroll 1.1",
    "have libssl3 3.0.17-1 'Source: openssl'
     touch run/reboot-required; echo libssl3 > run/reboot-required.pkgs",
    "have libssl3 3.0.17-1 'Source: openssl'",
    "have libssl3 3.0.17-1 'Source: openssl'",
];

/// One master, and a minion for each of the [`HOSTS`].
struct Site {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packages_are_found_on_offline_hosts_and_hidden_from_limited_tokens() -> anyhow::Result<()>
{
    let mut site = Site::start().await?;

    site.pending_updates_are_no_failure()?;
    site.stop_the_last_minion()?;
    site.each_minion_has_its_status()?;
    site.lists_have_pages()?;
    site.a_token_sees_only_its_own_minions()?;
    site.a_plan_that_a_secret_would_mask_is_refused()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_finds_an_update_in_the_browser_installs_it_and_reads_the_history()
-> anyhow::Result<()> {
    let mut site = Site::start().await?;
    site.stop_the_last_minion()?;
    let fleet = &site.test_cluster.cluster.fleet;
    let url = format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api);

    site.shell = tokio::task::block_in_place(|| {
        let mut visit = Visit { browser: Browser::start()?, shell: site.shell, site: url };
        visit.sign_in()?;
        find_the_update(&mut visit)?;
        install_the_update(&mut visit)?;
        read_the_history(&mut visit)?;

        let complaints = visit.browser.take_page_errors();
        ensure!(complaints.is_empty(), "the browser complains:\n{}", complaints.join("\n"));
        anyhow::Ok(visit.shell)
    })?;

    site.a_restore_keeps_the_packages_and_their_history().await
}

impl Site {
    /// Starts the cluster, and waits until the status of every minion is known.
    async fn start() -> anyhow::Result<Self> {
        let minions = HOSTS.len();
        let options = RealClusterOptions { masters: 1, minions, ..RealClusterOptions::default() };
        let mut test_cluster = RealCluster::start_masters_only(options).await?;
        let shell = Shell::of(&test_cluster)?;

        let cluster = &mut test_cluster.cluster;
        for (number, script) in HOSTS.iter().enumerate() {
            cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
            let minion = &mut cluster.fleet.minions[number];
            let root = minion.dir.join("root").to_string_lossy().into_owned();
            shell.run(&format!(
                "set -e; mkdir -p {root}/usr/bin; cd {root}; . {PRELUDE}; make_root
                 echo copy:$PWD/srv > url; subscribe stable; subscribe stable-security
                 add stable-security unused 1; {script}; publish"
            ))?;

            for (name, value) in [("STATE_ROOT", &*root), ("PACKAGE_INVENTORY", "true")] {
                minion.environment.insert(format!("SALTERN_MINION_{name}"), value.into());
            }
            cluster.fleet.start_minion(number)?;
        }

        cluster.wait(0, "all keys", ListKeys, |keys: &Vec<KeyView>| keys.len() == minions).await?;
        cluster.accept_all(0).await?;
        cluster.wait_for_connected(0, minions).await?;

        // No test may go on to refresh or patch the machine's own packages.
        shell.run("lacks coreutils saltern run '*' -t 120 pkg.inventory --full")?;
        shell.run("saltern run '*' -t 120 pkg.inventory refresh=True")?;
        shell.retry("lacks unknown saltern package status")?;
        Ok(Self { test_cluster, shell })
    }

    fn stop_the_last_minion(&mut self) -> anyhow::Result<()> {
        self.test_cluster.cluster.fleet.minions[3].process.take().context("it runs")?.kill();
        self.shell.retry("saltern minion list --condition offline | grep minion-4").map(drop)
    }

    fn pending_updates_are_no_failure(&self) -> anyhow::Result<()> {
        self.shell.run("saltern run '*' -t 120 state.single test.nop first")?;

        let counts = "4 healthy, 1 with security updates, 1 awaiting a reboot";
        self.shell.check_output("saltern status", 0, &[counts])?;
        let list = "saltern minion list --condition reboot_needed";
        self.shell.check_output(list, 0, &["minion-2  healthy,reboot_needed"])?;
        self.shell
            .check_output("saltern package search nginx", 2, &["Searched 4 minions"])
            .map(drop)
    }

    fn each_minion_has_its_status(&self) -> anyhow::Result<()> {
        let shell = &self.shell;
        let expected = "\
minion,name,version,update,status
minion-1,libssl3,3.0.15-1,3.0.17-1,security_update
minion-2,libssl3,3.0.17-1,,reboot_needed
minion-4,libssl3,3.0.17-1,,unknown
minion-3,libssl3,3.0.17-1,,no_update";
        let search = "saltern package search openssl --minions --csv | cut -d, -f1,2,4,8,10";
        assert_eq!(shell.run(search)?, expected);

        for (arguments, code, part) in [
            ("search 'libssl*'", 0, "security update to 3.0.17-1"),
            ("search nginx", 3, "1 of 4 minions has no current data"),
            ("search payroll -L minion-2,minion-3", 2, "Searched 2 minions"),
            ("status --status unknown", 0, "the minion is offline"),
            ("status", 0, "1 with security updates, 1 awaiting a reboot, 1 unknown, 1 up to date"),
            ("status 'mail-*'", 2, "no minion matches"),
            ("list minion-1 --updates", 0, "2 pending updates, 1 for security"),
            ("list minion-2", 0, "needs a reboot: "),
            ("list minion-4 --updates", 0, "may be incomplete: the minion is offline"),
            ("history mail", 2, "minion mail not found"),
        ] {
            shell.check_output(&format!("saltern package {arguments}"), code, &[part])?;
        }

        let metrics = self.get("", "/metrics")?;
        for series in [
            "saltern_minions{condition=\"security_updates\"} 1\n",
            "saltern_package_minions{patch_status=\"unknown\"} 1\n",
            "saltern_package_stale_minions 0\n",
        ] {
            ensure!(metrics.contains(series), "no {series}");
        }
        Ok(())
    }

    fn lists_have_pages(&self) -> anyhow::Result<()> {
        let statuses = |query: &str| -> anyhow::Result<PatchStatusPage> {
            let text = self.get("", &format!("{}?limit=2&{query}", ListPatchStatus::PATH))?;
            Ok(serde_json::from_str::<Answer<_>>(&text).context(text)?.value)
        };
        let last = statuses(&format!("after={}", statuses("")?.next.context("one page")?))?;
        assert_eq!((last.minions[0].id.as_str(), last.next), ("minion-3", None));

        let search = |options: &str| -> anyhow::Result<PackageSearchPage> {
            let text = self.get(options, &format!("{}?name=*&limit=2", SearchPackages::PATH))?;
            Ok(serde_json::from_str::<Answer<_>>(&text).context(text)?.value)
        };
        let next = search("")?.next.context("one page")?;
        let last = search(&format!("--get --data-urlencode 'after={next}'"))?;
        assert_eq!((&*last.packages[0].package.installed.name, last.next), ("payroll", None));

        let refusal = self.get("", &format!("{}?limit=501", ListPatchStatus::PATH))?;
        ensure!(refusal.contains("request from 1 to 500 per page"), "{refusal}");
        Ok(())
    }

    fn a_token_sees_only_its_own_minions(&self) -> anyhow::Result<()> {
        let token = self.shell.run("saltern token create eve --role viewer --target minion-3")?;
        let get = |path: &str| self.get(&format!("-H 'Authorization: Bearer {token}'"), path);

        let search = format!("{}?name=*&minions=true&target=minion-*", SearchPackages::PATH);
        for text in [get(&search)?, get(ListPatchStatus::PATH)?] {
            ensure!(text.contains("minion-3") && text.matches("minion-").count() == 1, "{text}");
            ensure!(text.contains("\"all\":1,") && !text.contains("payroll"), "{text}");
        }

        let id = || "minion-1".parse();
        for path in [ListPackages { id: id()? }.path(), ListPackageChanges { id: id()? }.path()] {
            ensure!(get(&path)?.contains("is not allowed to read"), "{path}");
        }
        assert_eq!(get("/metrics")?.matches("=\"security_updates\"} 0\n").count(), 2);
        Ok(())
    }

    fn a_plan_that_a_secret_would_mask_is_refused(&self) -> anyhow::Result<()> {
        // The secret is the version of the security update. The minion masks it after one use.
        self.shell.run(
            r#"set -e; mkdir $LAB/salt; cd $LAB/salt
            printf 3.0.17-1 | saltern secret set word --minion minion-1
            echo "word: {test.nop: [name: {{ secret('word') }}]}" > word.sls
            saltern files push ."#,
        )?;
        self.shell.retry("saltern run minion-1 -t 120 state.apply word")?;

        let plan = "saltern plan minion-1 --patch security";
        self.shell.check_output(plan, 1, &["The plan cannot list the updates"]).map(drop)
    }

    async fn a_restore_keeps_the_packages_and_their_history(&mut self) -> anyhow::Result<()> {
        let Self { test_cluster, shell } = self;

        // A running minion would report its packages to the restored master.
        for minion in &mut test_cluster.cluster.fleet.minions[..3] {
            minion.process.take().context("it runs")?.kill();
        }

        // Statuses and ages change with time, so their columns are left out.
        let lists = "saltern package search '*' --minions --csv | cut -d, -f1-9 | sort
                     saltern package status --csv | cut -d, -f1,3,6,7 | sort
                     saltern package history minion-1 --csv";
        let parts = ["payroll,1.0,false,1.1", "because of libssl3", "3.0.15-1,3.0.17-1"];
        let before = shell.check_output(lists, 0, &parts)?;
        let archive = test_cluster.dir.path().join("backup.archive");
        save_backup(test_cluster, &[0], &archive)?;

        test_cluster.kill_master(0)?;
        let data = test_cluster.cluster.fleet.masters[0].data();
        move_path(&data, data.with_file_name("former"))?;
        restore_backup(test_cluster, 0, &archive)?;
        test_cluster.start_master(0)?;
        test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;

        assert_eq!(shell.run(lists)?, before);
        Ok(())
    }

    /// Requests `path` with curl and its `options`, and returns the body.
    fn get(&self, options: &str, path: &str) -> anyhow::Result<String> {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        let socket = socket.display();
        self.shell.run(&format!("curl -sS --unix-socket {socket} {options} 'http://m{path}'"))
    }
}

fn find_the_update(visit: &mut Visit) -> anyhow::Result<()> {
    visit.check_layout("home-with-updates")?;
    visit.open("/ui/packages")?;
    visit.browser.wait_for("the minion is offline")?;
    visit.check_layout("patch-status")?;
    check_download(visit, "\nminion-4,unknown,")?;

    visit.browser.tab_to("#name")?;
    visit.browser.type_in("openssl")?;
    visit.follow("main form button", "Packages")?;
    visit.browser.wait_for("1 of 4 minions has no current data")?;
    visit.check_layout("package-search")?;
    check_download(visit, "\nminion-1,libssl3,all,3.0.15-1,")?;

    visit.follow("a[href='/ui/minions/minion-1/packages']", "minion-1")?;
    visit.browser.wait_for("security update to 3.0.17-1")?;
    visit.check_layout("packages")
}

fn install_the_update(visit: &mut Visit) -> anyhow::Result<()> {
    visit.follow("#patch", "Plan")?;
    visit.check_layout("patch-form")?;
    visit.follow("#do", "Plan of security updates on minion-1")?;
    visit.browser.wait_for("Roll out…")?;
    visit.check_layout("patch-plan")?;

    visit.follow("#roll-out", "Roll out this plan?")?;
    visit.check_layout("patch-waves")?;
    visit.follow("#do", "Rollout of security updates to minion-1")?;
    visit.shell.retry("saltern package status minion-1 | grep other_updates")?;
    visit.check_layout("patch-rollout")
}

fn read_the_history(visit: &mut Visit) -> anyhow::Result<()> {
    let change = "3.0.15-1 -> 3.0.17-1";
    let history = |since: &str| format!("saltern package history minion-1 --since {since}");
    visit.shell.check_output(&history("30d"), 0, &[change])?;
    visit.shell.check_output(&history("2100-01-01"), 0, &["no change in this period"])?;

    visit.open("/ui/minions/minion-1/packages")?;
    visit.browser.wait_for(change)?;
    visit.check_layout("package-history")
}

/// Checks that the open page offers a CSV file that contains `part`.
fn check_download(visit: &mut Visit, part: &str) -> anyhow::Result<()> {
    let script = "{
        const request = new XMLHttpRequest();
        request.open('GET', document.querySelector('a[href$=csv]').href, false);
        request.send();
        request.responseText
    }";
    let file = visit.browser.evaluate(script)?;
    ensure!(file.as_str().is_some_and(|text| text.contains(part)), "{file}");
    Ok(())
}
