//! `saltern plan --branch` on a swarm, compared with what `saltern plan` shows after the merge.
//!
//! The master follows one git repository with states and pillar in subdirectories, and a second
//! one with a formula at a mountpoint. The branches exist only in clones.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_api_types::branch::PreviewReport;
use saltern_api_types::changes::JobChanges;
use saltern_fleet::swarm::{Swarm, SwarmPlan};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_wire::MinionId;
use saltern_wire::plan::ChangeCause;
use std::collections::BTreeSet;
use tempfile::TempDir;

const MINIONS: usize = 6;

/// The shell code before each line. `both` previews the states and the pillar of a branch, and `ci`
/// previews its states as a viewer.
const PRELUDE: &str = r#"
set -e; umask 022; export GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=/dev/null
commit() { git add -A; git -c user.name=test -c user.email=test@example.org commit -qm change; }
merge() { git push -q origin HEAD:master; saltern files update; }
site() { saltern plan --states-source site.git --branch "$@"; }
both() { site "$@" --states-dir salt --pillar-dir pillar; }
ci() { site "$@" --token-file ../ci.token; }
"#;

/// A script that publishes both repositories and creates the tokens.
const REPOSITORIES: &str = r#"
for name in site formula; do git init -q --bare -b master ../$name.git; git clone -q ../$name.git ../$name; done
(cd ../formula; echo '/ntp.conf: {file.managed: [contents: pool]}' > init.sls; commit; git push -q origin HEAD:master)
mkdir -p salt/pages pillar; echo one > salt/pages/index; ln -s index salt/pages/link
echo "base: {'*': [common], 'web-[1-3]': [web], 'web-[45]': [db], web-6: [ntp]}" > salt/top.sls
echo "/motd: {file.managed: [contents_pillar: motd]}" > salt/common.sls
echo "{% set size = {'web-4': 'large'}.get(grains.id, 'small') %}" > salt/map.jinja
printf 'host {{ grains.id }}\nport {{ pillar.port }}\nworkers 2\n' > salt/web.conf
cat > salt/web.sls <<END
/web.conf: {file.managed: [source: salt://web.conf, template: jinja]}
/pages: {file.recurse: [source: salt://pages]}
END
cat > salt/db.sls <<END
{% from 'map.jinja' import size %}
/db.conf: {file.managed: [contents: {{ size }}, mode: '0644']}
END
echo "base: {'*': [all], 'web-[25]': [special]}" > pillar/top.sls
echo '{motd: hello, port: 80, unused: first}' > pillar/all.sls
echo '{motd: special, port: 8080}' > pillar/special.sls
commit; merge
saltern token create ci --role viewer > ../ci.token
saltern token create narrow --role viewer --target web-1 > ../narrow.token
saltern token create author --role operator --function test.ping --target '*' --push 'pillar/(none)' > ../author.token
saltern token create team --role operator --function test.ping --target web-1 --push files/team > ../team.token
"#;

/// Commands that each make one kind of change, with the numbers of the minions that it affects.
const CHANGES: [(&str, &str); 10] = [
    ("sed -i 's/workers 2/workers 4/' salt/web.conf", "123"),
    ("sed -i s/0644/0600/ salt/db.sls", "45"),
    ("sed -i s/large/huge/ salt/map.jinja", "4"),
    ("echo two > salt/pages/new", "123"),
    ("sed -i 's/45/456/' salt/top.sls", "6"),
    ("sed -i s/8080/8443/ pillar/special.sls", "2"),
    ("sed -i s/hello/welcome/ pillar/all.sls", "1346"),
    ("sed -i s/25/125/ pillar/top.sls; sed -i s/huge/vast/ salt/map.jinja", "14"),
    ("echo '# A comment' >> salt/web.sls; sed -i s/first/second/ pillar/all.sls", ""),
    ("sed -i /pages/d salt/web.sls", ""),
];

/// A master with a swarm that has applied the published states.
struct Scenario {
    shell: Shell,
    _swarm: Swarm,
    _test_cluster: RealCluster,
    repositories: TempDir,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_names_exactly_the_minions_on_which_a_plan_then_intends_changes()
-> anyhow::Result<()> {
    let scenario = Scenario::start().await?;

    for (change, expected) in CHANGES {
        scenario.run(&format!("{change}; commit"))?;
        let previewed = scenario.intended_in_preview("both HEAD")?;
        if !change.contains("pillar/") {
            assert_eq!(scenario.intended_in_preview("ci HEAD")?, expected, "{change}");
        }

        scenario.run("merge")?;
        let planned = scenario.intended_in_plan()?;
        assert_eq!((previewed.as_str(), planned.as_str()), (expected, expected), "{change}");
        scenario.run("saltern run -t 120 '*' state.apply")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_branch_can_be_previewed_without_publishing_it() -> anyhow::Result<()> {
    let scenario = Scenario::start().await?;
    scenario.a_viewer_previews_a_commit_and_leaves_nothing_behind()?;
    scenario.environments_and_mounted_remotes_replace_their_own_source()?;
    scenario.permissions_limit_the_trees_and_the_minions()?;
    scenario.a_broken_branch_fails()?;
    scenario.mistakes_get_helpful_errors()?;
    scenario.hosts_without_a_recorded_answer_are_unknown()
}

impl Scenario {
    async fn start() -> anyhow::Result<Self> {
        let repositories = tempfile::tempdir()?;
        std::fs::create_dir(repositories.path().join("site"))?;
        let dir = repositories.path().display();
        let master_extra = format!(
            "gitfs_remotes: [{dir}/site.git: [root: salt], {dir}/formula.git: [mountpoint: ntp]]\n\
             git_pillar: [master {dir}/site.git: [root: pillar]]\n"
        );
        let options = RealClusterOptions { masters: 1, master_extra, ..Default::default() };
        let test_cluster = RealCluster::start_masters_only(options).await?;

        let fleet = &test_cluster.cluster.fleet;
        let mut swarm = Swarm::start(&SwarmPlan {
            program: fleet.binaries().swarm.clone(),
            count: MINIONS,
            workers: None,
            dir: test_cluster.dir.path().join("swarm"),
            masters: vec![format!("{}:{}", fleet.masters[0].address, fleet.ports().session)],
            ca_fingerprint: test_cluster.cluster.ca_fingerprint.clone(),
            extra: String::new(),
            per_second: 100,
        })?;
        swarm.wait("every key", SETTLE_TIMEOUT, |stats| stats.pending == MINIONS).await?;
        test_cluster.cluster.accept_all(0).await?;
        swarm.wait("every minion", SETTLE_TIMEOUT, |stats| stats.ready == MINIONS).await?;

        let shell = Shell::of(&test_cluster)?;
        let scenario = Self { shell, _swarm: swarm, _test_cluster: test_cluster, repositories };
        scenario.run(REPOSITORIES)?;
        scenario.run("saltern run -t 120 '*' state.apply")?;
        Ok(scenario)
    }

    /// Leaves a commit that changes `web.conf` on three minions.
    fn a_viewer_previews_a_commit_and_leaves_nothing_behind(&self) -> anyhow::Result<()> {
        let traces = "saltern files environments -o json; saltern job list -o ndjson | wc -l; \
                      ls -R $LAB/master-1 | grep '[.]pack$'";
        let before = self.run(traces)?;

        // Only the directory has an uncommitted change.
        self.run("sed -i 's/workers 2/workers 4/' salt/web.conf")?;
        self.check("ci HEAD --fail-on-change", 0, &["Minions: 6 unchanged."])?;
        let group = "1 change on 3 minions: web-1, web-2, web-3";
        self.check("both .", 0, &[group, " port 80", "-workers 2", "+workers 4"])?;

        // The template reads a pillar value, for which a viewer gets a placeholder.
        self.check("ci .", 3, &[group, " port (pillar port)", "3 with uncertain changes"])?;

        self.check("commit; ci HEAD --fail-on-change", 1, &[group])?;
        let parts = [
            "**Minions: 1 with changes, 1 unchanged.**",
            "\n+workers 4\n```",
            "before you post it",
        ];
        self.check("both HEAD -L web-1,web-6 --markdown", 0, &parts)?;
        assert_eq!(self.run(traces)?, before);
        Ok(())
    }

    fn environments_and_mounted_remotes_replace_their_own_source(&self) -> anyhow::Result<()> {
        // The formula has no such branch, and web-6 would fail without it.
        self.run("git push -q origin HEAD:refs/heads/topic; saltern files update")?;
        for line in [
            "cd /; saltern plan --branch topic",
            "saltern plan --branch topic --from-cluster states",
        ] {
            self.check(line, 0, &["the environment topic", "3 with changes, 3 unchanged."])?;
        }
        self.run("git push -q origin :topic; saltern files update")?;

        self.run("cd ../formula; sed -i s/pool/server/ init.sls; commit")?;
        let formula = "cd ../formula; saltern plan --states-source formula.git --branch";
        assert_eq!(self.intended_in_preview(&format!("{formula} HEAD"))?, "6");
        self.check(&format!("{formula} ."), 66, &["a remote with the mountpoint ntp"]).map(drop)
    }

    fn permissions_limit_the_trees_and_the_minions(&self) -> anyhow::Result<()> {
        let states = "saltern plan --branch HEAD --states-source site.git --token-file";
        self.check(&format!("{states} ../narrow.token"), 77, &["read the files tree"])?;
        let parts = ["Minions: 1 with uncertain changes.", "only the minions that you may read"];
        let printed = self.check(&format!("{states} ../team.token"), 3, &parts)?;
        ensure!(!printed.contains("web-2"), "{printed}");

        // The master itself refuses a viewer's pillar, even if the command has not asked before.
        let line = "saltern plan --branch base --from-cluster pillar --token-file ../ci.token";
        self.check(line, 77, &["ci is not allowed to read the pillar tree"])?;

        self.run("sed -i s/first/swordfish/ pillar/all.sls")?;
        let line = "saltern plan --branch . --pillar-dir pillar --token-file ../author.token";
        let printed =
            self.check(&format!("{line} || test $? = 3"), 0, &["pillar key changed: unused"])?;
        ensure!(!printed.contains("swordfish"), "{printed}");
        let push = "saltern files push pillar --pillar --env none --token-file ../author.token";
        self.check(&format!("git checkout -q .; {push}"), 77, &[]).map(drop)
    }

    fn a_broken_branch_fails(&self) -> anyhow::Result<()> {
        self.check("rm salt/map.jinja; both .", 1, &["Failed on 2 minions: web-4, web-5"])?;

        let line = "git checkout -q .; sed -i s/file.managed/file.manage/ salt/db.sls; ci .";
        self.check(line, 1, &["Failed on 2 minions", "'file.manage' is not built in"])?;

        // No minion uses this file, so only `strict` keeps the merge from being published.
        let line = "git checkout -q .; echo '{% if %}' > salt/unused.sls; ci .";
        self.check(line, 66, &["git does not track unused.sls, which the branch's templates"])?;
        self.check("ci . --untracked", 3, &["unused.sls:1"])?;
        self.run("saltern config set strict true")?;
        self.check("ci . --untracked", 1, &["The masters would refuse this branch", "unused.sls"])?;
        self.run("saltern config set strict false")?;
        self.run("both . --exclude unused.sls; git clean -qf").map(drop)
    }

    fn mistakes_get_helpful_errors(&self) -> anyhow::Result<()> {
        for (line, code, message) in [
            (
                "saltern plan --branch HEAD",
                64,
                "cannot tell which source of the environment the branch replaces",
            ),
            ("ci HEAD --states-dir .", 64, "has top.sls only in a subdirectory"),
            ("both . --exclude top.sls", 1, "removes top.sls"),
            ("ci absent", 66, "no such branch here"),
            ("ci HEAD --states-dir absent", 66, "the commit has no directory"),
            ("ci HEAD --env absent", 2, "environment files/absent not found"),
            ("ci HEAD 'db-*'", 2, "the target matches no minion that you may read"),
            ("ci HEAD -L web-1,db-1", 2, "cannot preview the listed minion db-1"),
            ("ci HEAD -I port:80", 77, "pillar"),
            ("ci HEAD --exclude x", 64, "does not apply to this branch; see `saltern plan --help`"),
            ("ci HEAD --markdown -o json", 64, "--markdown cannot be combined with --output"),
            ("ln -s . top; ci . --states-dir top --untracked", 66, "outside the tree"),
            ("touch salt/key; echo key > .gitignore; ci .", 66, "git does not track key"),
            (
                "rm .gitignore; truncate -s 17M salt/large; ci . --untracked",
                66,
                "a preview takes at most 16 MiB",
            ),
            ("git clean -qf; merge; both HEAD~", 0, "the branch lacks the published commit"),
        ] {
            self.check(line, code, &[message])?;
        }

        // An incomplete upload is the caller's mistake, and no damage to the master's repository.
        let upload =
            format!(r#"{{"upload": {{"files": "{:040}", "count": 0, "objects": ""}}}}"#, 1);
        for (pillar, message) in [
            ("null".to_owned(), "the request has no branch"),
            (format!(r#"{{"content": {upload}}}"#), "invalid branch: object"),
        ] {
            let body = format!(
                r#"{{"target": {{"kind": "glob", "expression": "*"}}, "pillar": {pillar}}}"#
            );
            let curl = "curl -sS --noproxy '*' --unix-socket ${SALTERN_SERVER#unix://}";
            self.check(&format!("{curl} -d '{body}' http://localhost/v1/preview"), 0, &[message])?;
        }
        Ok(())
    }

    fn hosts_without_a_recorded_answer_are_unknown(&self) -> anyhow::Result<()> {
        self.run(
            r#"echo "{% set size = 'old' if salt['file.file_exists']('/flag') else 'small' %}" > salt/map.jinja"#,
        )?;
        self.check(
            "commit; both HEAD",
            3,
            &["Unknown on 2 minions: web-4, web-5", "file.file_exists"],
        )?;

        // Only web-4 renders the new template, so only its answer is recorded.
        self.run("merge; touch $LAB/swarm/roots/web-4/flag; saltern run -t 120 web-4 state.apply")?;
        self.run("sed -i s/old/new/ salt/map.jinja; commit")?;
        self.shell.retry(&self.script("both HEAD web-4"))?;
        self.check("both HEAD", 3, &["1 change on 1 minion: web-4", "Unknown on 1 minion: web-5"])?;

        // This also applies the earlier merges, which the plan would otherwise show.
        self.run("saltern run -t 120 '*' state.apply")?;
        self.shell.retry(&self.script("both HEAD"))?;
        assert_eq!(self.intended_in_preview("both HEAD")?, "4");
        self.run("merge")?;
        assert_eq!(self.intended_in_plan()?, "4");
        Ok(())
    }

    /// Returns the numbers of the minions on which the preview `line` adds or changes a state.
    fn intended_in_preview(&self, line: &str) -> anyhow::Result<String> {
        let report: PreviewReport =
            serde_json::from_str(&self.run(&format!("{line} -o json || test $? = 3"))?)?;
        let known = report.effect.changed.len() + report.effect.unchanged.len();
        assert_eq!(known, MINIONS, "{line}: {report:?}");

        let mut groups = report.effect.groups;
        groups.retain(|group| group.changes.iter().any(|change| change.kind.is_intended()));
        Ok(numbers(groups.into_iter().flat_map(|group| group.minions).collect()))
    }

    /// Returns the numbers of the minions on which a plan shows an intended change.
    fn intended_in_plan(&self) -> anyhow::Result<String> {
        let mut plan: JobChanges =
            serde_json::from_str(&self.run("saltern plan -t 120 '*' -o json")?)?;
        plan.changes.retain(|change| change.state.cause == Some(ChangeCause::Intended));
        Ok(numbers(plan.changes.into_iter().flat_map(|change| change.minions).collect()))
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&self.script(line), code, parts)
    }

    /// Returns a script that runs `line` in the clone of the main repository.
    fn script(&self, line: &str) -> String {
        format!("{PRELUDE}cd {}/site\n{line}", self.repositories.path().display())
    }
}

/// Joins the numbers of `minions`, so that web-1 and web-3 give `13`.
fn numbers(minions: BTreeSet<MinionId>) -> String {
    minions.iter().map(|id| id.as_str().trim_start_matches("web-")).collect()
}
