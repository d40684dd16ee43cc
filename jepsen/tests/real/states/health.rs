//! The conditions of hosts and the outcomes of jobs on a real cluster: in the API, on the command
//! line, in an inventory and in the metrics.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    DownloadInventoryCsv, DownloadInventoryJson, Endpoint, ListDrift, ListMinions, ListStateRuns,
};
use saltern_api_types::minion::{MinionList, MinionView};
use saltern_jepsen::real::RealCluster;

/// An SLS file whose second state fails on a minion while the file `<minion id>.broken` exists.
const APP: &str = "\
LAB/{{ grains.id }}.conf:
  file.managed: [contents: managed]
check:
  cmd.run:
    - name: 'false'
    - onlyif: test -e LAB/{{ grains.id }}.broken
";

/// A cluster of one master and three minions. Its methods are the steps of one test, and build on
/// each other.
struct HealthScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_are_listed_by_condition_until_they_are_fixed() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 3).await?;
    let mut scenario = HealthScenario { shell: Shell::of(&test_cluster)?, test_cluster };

    scenario.break_three_hosts()?;
    scenario.each_host_has_its_conditions()?;
    scenario.hosts_are_filtered_paged_and_exported()?;
    scenario.a_token_counts_only_its_own_hosts()?;
    scenario.jobs_are_listed_by_outcome()?;
    scenario.a_highstate_fixes_the_failure_and_the_drift()?;
    scenario.a_disabled_highstate_is_no_success()
}

impl HealthScenario {
    /// Makes minion-1 fail and minion-2 drift, and freezes and stops minion-3.
    fn break_three_hosts(&mut self) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        std::fs::create_dir(lab.join("salt"))?;
        std::fs::write(lab.join("salt/top.sls"), "base: {'*': [app]}")?;
        std::fs::write(lab.join("salt/app.sls"), APP.replace("LAB", &lab.to_string_lossy()))?;

        self.shell.retry("saltern files push $LAB/salt")?;

        // A mistyped name is no failure of the hosts, and no run that would make them healthy.
        self.shell.run("saltern run '*' -t 120 state.apply nosuch; test $? = 1")?;
        let counts = parse_page(&self.get(&format!("{}?limit=0", ListMinions::PATH))?)?.counts;
        assert_eq!((counts.failed, counts.healthy, counts.no_recent_run), (0, 0, 3));

        for line in [
            "saltern minion label minion-2 role=db",
            "touch $LAB/minion-1.broken",
            "saltern run '*' -t 120 state.apply; test $? = 1",
            "echo edited > $LAB/minion-2.conf",
            "saltern plan --drift minion-2 -t 120; test $? = 1",
            "saltern run minion-1 -t 120 state.single test.nop unrelated",
            "saltern freeze minion-3 --reason 'disk swap'",
        ] {
            self.shell.run(line)?;
        }

        let minion = &mut self.test_cluster.cluster.fleet.minions[2];
        minion.process.take().context("it runs")?.kill();
        self.shell.retry("saltern minion list --condition offline | grep minion-3").map(drop)
    }

    fn each_host_has_its_conditions(&self) -> anyhow::Result<()> {
        for (condition, minion) in [
            ("failed", "minion-1"),
            ("drifted", "minion-2"),
            ("offline", "minion-3"),
            ("frozen", "minion-3"),
        ] {
            assert_eq!(self.list(&format!("--condition {condition}"))?, [minion]);
            let gauge = format!("saltern_minions{{condition=\"{condition}\"}} 1\n");
            ensure!(self.get("/metrics")?.contains(&gauge), "no {gauge}");
        }

        let list = self.shell.run("saltern minion list --condition failed -o table")?;
        ensure!(list.contains("minion-1  failed") && !list.contains("minion-2"), "{list}");
        let runs = ["state.single", "1 of 2 states failed", "check (cmd.run)"];
        self.shell.check_output("saltern minion runs minion-1", 0, &runs)?;
        ensure!(self.get("/metrics")?.contains("saltern_states_failed_total 1\n"));
        ensure!(self.get(ListDrift::PATH)?.contains("minion-2.conf"));
        Ok(())
    }

    fn hosts_are_filtered_paged_and_exported(&self) -> anyhow::Result<()> {
        assert_eq!(self.list("-G labels:role:db")?, ["minion-2"]);
        assert_eq!(self.list("--search 'ROLE=db minion'")?, ["minion-2"]);
        assert_eq!(self.list("-C 'not minion-1' --sort condition")?, ["minion-3", "minion-2"]);

        let page = parse_page(&self.get(&format!("{}?limit=1&offset=1", ListMinions::PATH))?)?;
        assert_eq!((page.matching, page.next), (3, Some(2)));
        assert_eq!(page.minions[0].id.as_str(), "minion-2");

        let page = parse_page(&self.get(&format!("{}?descending=true", ListMinions::PATH))?)?;
        assert_eq!((page.minions.len(), page.minions[0].id.as_str()), (3, "minion-3"));
        self.shell.check_output("saltern minion list 'mail-*'", 2, &["no minion matches"])?;

        self.shell.run("saltern run minion-2 -t 120 grains.setval rack '=1+1'")?;
        self.shell.retry("saltern minion grain-changes minion-2 | grep 'rack .*=1+1'")?;
        let csv = self.shell.run("saltern minion list minion-2 --grains rack --csv")?;
        ensure!(csv.contains(",grains.rack\nminion-2,") && csv.ends_with(",'=1+1"), "{csv}");

        let exported: Vec<MinionView> =
            serde_json::from_str(&self.get(DownloadInventoryJson::PATH)?)?;
        assert_eq!(exported.len(), 3);

        let refusal = self.get(&format!("{}?limit=1001", ListMinions::PATH))?;
        ensure!(refusal.contains("minions per page, and use `offset`"), "{refusal}");
        let two_formats = "saltern minion list --csv -o json";
        self.shell.check_output(two_formats, 64, &["--csv is an output format of its own"])?;
        Ok(())
    }

    fn a_token_counts_only_its_own_hosts(&self) -> anyhow::Result<()> {
        let token = self.shell.run("saltern token create eve --role viewer --target minion-2")?;
        let get = |path: &str| self.curl(&format!("-H 'Authorization: Bearer {token}'"), path);

        let counts = parse_page(&get(&format!("{}?target=minion-*", ListMinions::PATH))?)?.counts;
        assert_eq!((counts.all, counts.failed, counts.drifted), (1, 0, 1));
        let csv = get(DownloadInventoryCsv::PATH)?;
        ensure!(csv.contains("minion-2") && !csv.contains("minion-1"), "{csv}");
        ensure!(
            get(&ListStateRuns { id: "minion-1".parse()? }.path())?
                .contains("is not allowed to read")
        );
        Ok(())
    }

    fn jobs_are_listed_by_outcome(&self) -> anyhow::Result<()> {
        let jid = self.shell.start_job("minion-3 test.version")?;
        let list = |outcome| format!("saltern job list --outcome {outcome} -o table");
        self.shell.check_output(&list("running"), 0, &[&jid])?;

        self.shell.run(&format!("saltern job kill {jid}"))?;
        self.shell.retry(&format!("{} | grep '{jid}.* incomplete '", list("incomplete")))?;

        let failed = self.shell.check_output(&list("failed"), 0, &["state.apply", " failed "])?;
        let succeeded = self.shell.check_output(&list("succeeded"), 0, &["state.single"])?;
        ensure!(!failed.contains("state.single"), "{failed}");
        ensure!(!succeeded.contains("state.apply") && !succeeded.contains(&jid), "{succeeded}");
        Ok(())
    }

    fn a_disabled_highstate_is_no_success(&self) -> anyhow::Result<()> {
        self.shell.run("salt minion-1 state.disable highstate")?;

        let step = "salt-run state.orchestrate_single salt.state x tgt=minion-1 highstate=True";
        self.shell.check_output(step, 1, &["its highstate is disabled"])?;
        self.shell.run("! salt -b 1 --failhard minion-1 state.apply").map(drop)
    }

    fn a_highstate_fixes_the_failure_and_the_drift(&self) -> anyhow::Result<()> {
        self.shell.run("rm $LAB/minion-1.broken")?;
        self.shell.run("saltern run 'minion-[12]' -t 120 state.apply")?;

        let counts = parse_page(&self.get(&format!("{}?limit=0", ListMinions::PATH))?)?.counts;
        assert_eq!((counts.all, counts.failed, counts.drifted), (3, 0, 0));
        assert_eq!(counts.no_recent_run, 0);
        ensure!(!self.get(ListDrift::PATH)?.contains("minion-2.conf"));
        Ok(())
    }

    /// Returns the ids of the minions that `saltern minion list` lists with `arguments`.
    fn list(&self, arguments: &str) -> anyhow::Result<Vec<String>> {
        let output = self.shell.run(&format!("saltern minion list {arguments} -o json"))?;
        let list: MinionList = serde_json::from_str(&output)?;
        Ok(list.minions.iter().map(|minion| minion.id.to_string()).collect())
    }

    fn get(&self, path: &str) -> anyhow::Result<String> {
        self.curl("", path)
    }

    fn curl(&self, options: &str, path: &str) -> anyhow::Result<String> {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        let socket = socket.display();
        self.shell.run(&format!("curl -sS --unix-socket {socket} {options} 'http://m{path}'"))
    }
}

fn parse_page(response: &str) -> anyhow::Result<MinionList> {
    Ok(serde_json::from_str::<saltern_api_types::Answer<MinionList>>(response)?.value)
}
