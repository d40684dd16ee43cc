//! Tests `saltern undo`, and the options and the output of runs that minions undo by themselves.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

/// A cluster with two minions. The SLS `shop` manages the files `out/ID.conf` and `out/ID.new` of
/// each. At first, only the former exists, and contains `old`.
struct Shop {
    test_cluster: RealCluster,
    shell: Shell,
}

impl Shop {
    async fn start() -> anyhow::Result<Self> {
        let test_cluster = RealCluster::start(1, 2).await?;
        let shell = Shell::of(&test_cluster)?;
        shell.run("cd $LAB; mkdir salt out; echo old | tee out/minion-{1,2}.conf")?;

        let shop = Self { test_cluster, shell };
        shop.push("one", "")?;
        Ok(shop)
    }

    /// Publishes the SLS with `content` for the first file, and with `further_states`.
    fn push(&self, content: &str, further_states: &str) -> anyhow::Result<()> {
        let dir = self.test_cluster.dir.path();
        let stem = format!("{}/out/{{{{ grains.id }}}}", dir.display());
        let states = format!(
            "{stem}.conf:\n  file.managed: [contents: {content}]\n\
             {stem}.new:\n  file.managed: [contents: new]\n{further_states}"
        );
        std::fs::write(dir.join("salt/shop.sls"), states)?;
        self.shell.retry("saltern files push $LAB/salt").map(drop)
    }

    /// Applies the SLS to both minions, and returns the id of the job.
    fn apply(&self) -> anyhow::Result<String> {
        let output = self.shell.run("saltern apply '*' shop --yes -o json")?;
        let report: serde_json::Value = serde_json::from_str(&output)?;
        Ok(report["jid"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns the contents of the files in the order of their names, separated by spaces.
    fn contents(&self) -> anyhow::Result<String> {
        self.shell.run("cat $LAB/out/* | xargs")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_shows_reverse_diffs_asks_and_names_what_stays() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.push("one", "notify:\n  cmd.run: [name: echo notify]\n")?;
    let marked = ["(shop.sls:2)\n", "cmd.run echo notify (shop.sls:6) [cannot be undone]\n"];
    shell.check_output("saltern plan '*' shop", 0, &marked)?;
    shop.apply()?;

    let shown = ["-one\n", "+old\n", "notify", "--confirm-within"];
    shell.check_output("saltern undo last --dry-run", 0, &shown)?;
    shell.check_output("saltern undo last", 64, &["+old\n", "pass --yes"])?;
    assert_eq!(shop.contents()?, "one new one new");

    // The JSON document is the result alone, without the plan.
    let result = shell.run("saltern undo last minion-1 --yes -o json")?;
    assert!(result.contains("notify") && result.contains("saltern files rollback"), "{result}");
    assert_eq!(shop.contents()?, "old one new");

    // `last` still names the run, and not its undo.
    shell.run("saltern undo last minion-2 --yes --batch 1")?;
    shell.check_output("saltern job show last", 0, &["confirm_within"])?;
    assert_eq!(shop.contents()?, "old old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plans_tell_intent_from_drift_after_an_undo() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;
    shop.push("two", "")?;
    shop.apply()?;
    shell.run("saltern undo last --yes")?;

    shell.check_output("saltern plan minion-1 shop", 0, &["intended: file.managed"])?;

    shop.push("one", "")?;
    shell.run("echo edited > $LAB/out/minion-1.conf")?;
    shell.check_output("saltern plan minion-1 shop", 0, &["drift: file.managed"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_refuses_a_changed_file_and_restores_the_others() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let jid = shop.apply()?;
    shop.shell.run("echo edited > $LAB/out/minion-1.conf")?;

    let line = format!("saltern undo {} --yes", &jid[10..]);
    shop.shell.check_output(&line, 1, &["minion-1.conf", "1 with changes, 1 with failures"])?;

    assert_eq!(shop.contents()?, "edited old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_includes_a_minion_whose_failed_state_has_hidden_its_change() -> anyhow::Result<()>
{
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;

    // The first minion creates the directory, and both fail because the name is too long.
    let stem = format!("{}/{{{{ grains.id }}}}.d", shop.test_cluster.dir.path().display());
    let name = "n".repeat(300);
    shop.push("one", &format!("long:\n  file.touch: [name: {stem}/{name}, makedirs: true]\n"))?;
    shell.run("mkdir $LAB/minion-2.d")?;
    shell.check_output("saltern run '*' state.apply shop", 1, &["too long"])?;
    shell.run("test -d $LAB/minion-1.d")?;

    shell.run("saltern undo last --yes")?;

    shell.run("test ! -e $LAB/minion-1.d -a -d $LAB/minion-2.d").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_includes_a_minion_whose_terse_return_has_no_states() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;

    // The result is that of the second attempt, which finds nothing to change.
    let path = shop.test_cluster.dir.path().join("hidden");
    let retry = "retry: {attempts: 2, interval: 0, until: false}";
    shop.push("one", &format!("{}:\n  file.directory: [{retry}]\n", path.display()))?;
    let line = "saltern run minion-1 state.apply shop terse=True && test -e $LAB/hidden";
    shell.check_output(line, 0, &["changes that no state has reported"])?;

    shell.run("saltern undo last --yes")?;

    shell.run("test ! -e $LAB/hidden").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_names_the_newer_run_that_must_be_undone_first() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let older = shop.apply()?;
    shop.push("two", "")?;
    let newer = shop.apply()?;

    let shown = [newer.as_str(), "automatic runs are not refused"];
    shop.shell.check_output(&format!("saltern undo {older} --dry-run"), 1, &shown)?;

    shop.shell.run(&format!("saltern undo {newer} --yes && saltern undo {older} --yes"))?;
    assert_eq!(shop.contents()?, "old old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_is_refused_for_a_limited_token_and_on_a_frozen_host() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    let jid = shop.apply()?;
    shell.run(
        "saltern token create ci --role operator --function state.plan \
         --function state.apply_plan --target '*' > $LAB/ci",
    )?;
    let cluster = &shop.test_cluster.cluster;
    let limited = format!(
        "saltern --server https://{}:{} --ca-fingerprint {} --token-file $LAB/ci",
        cluster.fleet.masters[0].address,
        cluster.fleet.ports().api,
        cluster.ca_fingerprint
    );

    shell.run(&format!("{limited} plan '*' shop"))?;
    shell.check_output(&format!("{limited} undo {jid} --yes"), 77, &[])?;

    // The token cannot apply the undo that an admin has planned, either.
    let planned = shell.run(&format!("saltern undo {jid} --dry-run -o json"))?;
    let planned: serde_json::Value = serde_json::from_str(&planned)?;
    shell.check_output(&format!("{limited} apply {}", planned["plan"]), 77, &[])?;
    assert_eq!(shop.contents()?, "one new one new");

    shell.run("saltern freeze minion-1 --reason stocktaking")?;
    shell.check_output(
        &format!("! saltern undo {jid} --yes"),
        0,
        &["stocktaking", "--automatic"],
    )?;
    assert_eq!(shop.contents()?, "one new old");

    shell.run("saltern freeze minion-1 --automatic --reason stocktaking")?;
    shell.run(&format!("saltern undo {jid} minion-1 --yes"))?;
    assert_eq!(shop.contents()?, "old old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undo_of_a_rollout_covers_all_of_its_waves() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    shop.shell.run("saltern apply '*' shop --waves 1,100% --no-rollback --yes")?;
    assert_eq!(shop.contents()?, "one new one new");

    shop.shell.run("saltern undo last --yes")?;

    assert_eq!(shop.contents()?, "old old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_form_of_apply_undoes_a_failed_run_on_request() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.push("one", "check:\n  cmd.run: [name: 'exit 1', undo: 'exit 0']\n")?;

    for form in ["--queue 1m", "--batch 1", "--confirm-within 30s"] {
        let line = format!("saltern apply '*' shop --undo-on-failure --yes {form}");
        let shown = ["before the undo: file.managed", "A state failed", "Minions: 2 undone."];
        shell.check_output(&line, 1, &shown)?;
        assert_eq!(shop.contents()?, "old old", "{form}");
    }

    let shown = ["This run was undone.", "A state failed, so the host undid the run."];
    shell.check_output("saltern job show last", 0, &shown)?;
    let terse = "saltern run '*' state.apply shop undo_on_failure=True --state-output terse";
    shell.check_output(terse, 1, &shown)?;
    shell.check_output("saltern undo last --yes", 2, &["no minion has changes"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_restores_the_last_good_run() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;
    let good = shell.run("saltern files log | awk 'NR == 2 { print $1 }'")?;
    shop.push("two", "")?;
    shop.apply()?;

    shell.run("saltern undo last --yes")?;

    shell.retry(&format!("saltern minion revisions --lacking {good}"))?;
    shell.check_output("saltern minion revisions --lacking", 1, &["lacking on 2 of 2"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undo_of_an_older_revision_restores_the_last_good_run() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    let old = shell.run("saltern files log | awk 'NR == 2 { print $1 }'")?;
    shop.push("two", "")?;
    shop.apply()?;
    shell.run(&format!("saltern apply '*' shop --at {old} --yes"))?;

    shell.run("saltern undo last --confirm-within none --yes")?;

    shell.retry("saltern minion revisions --lacking").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_current_revision_runs_again_after_the_undo_of_a_staged_one() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;
    shell.run("saltern files protect")?;
    shop.push("two", "")?;
    let jid = shell.run("saltern apply '*' shop --staged files/base --yes -o json")?;
    let jid = serde_json::from_str::<serde_json::Value>(&jid)?["jid"].to_string();
    shell.check_output("saltern run '*' state.apply shop", 1, &["back from revision"])?;

    let result = shell.run(&format!("saltern undo {jid} --yes -o json"))?;

    assert!(result.contains("a staged one") && !result.contains("files rollback"), "{result}");
    shell.run("saltern run '*' state.apply shop")?;
    assert_eq!(shop.contents()?, "one new one new");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_without_changes_is_applied_if_its_record_is_needed() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    shop.apply()?;
    let good = shell.run("saltern files log | awk 'NR == 2 { print $1 }'")?;
    shop.push("two", "")?;
    shop.apply()?;
    shell.run("saltern undo last --yes")?;
    shop.push("one", "")?;

    shell.run("saltern apply minion-1 shop --yes")?;

    let undone = shell.run("saltern minion list --condition undone")?;
    assert!(!undone.contains("minion-1") && undone.contains("minion-2"), "{undone}");
    shell.check_output("saltern apply minion-1 shop", 0, &["nothing to apply", "To record"])?;
    let back = format!("saltern apply minion-1 shop --at {good}");
    shell.check_output(&back, 64, &["records a good run on 1 minion"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_run_is_not_one_from_before_an_orchestration() -> anyhow::Result<()> {
    let shop = Shop::start().await?;
    let shell = &shop.shell;
    let steps = "step:\n  salt.state: [{tgt: '*'}, {sls: shop}]\n";
    std::fs::write(shop.test_cluster.dir.path().join("salt/steps.sls"), steps)?;
    shop.apply()?;
    shop.push("two", "")?;
    shell.run("saltern orchestration start steps")?;

    let refusal = shell.run("! saltern undo last --yes 2>&1")?;

    assert_eq!(shop.contents()?, "two new two new");
    let Some((_, jids)) = refusal.split_once("newest first: ") else { anyhow::bail!("{refusal}") };
    shell.run(&format!("saltern undo {} --yes", &jids[..20]))?;
    assert_eq!(shop.contents()?, "one new one new");
    Ok(())
}
