//! The commands, web UI and metrics with which an operator runs the reactor, on a real cluster.

use crate::support::shell::Shell;
use saltern_api_types::endpoints::{Endpoint, ExplainEvent};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;

/// Two rules. The slashes and the star in the first name must survive every URL.
const RULES: &str = "\
reactor:
  - 'shop/*': [/srv/reactor/shop.sls]
  - other/*: {name: other, files: [/srv/reactor/shop.sls]}
";

/// A reaction file that appends the event's tag to `$LAB/ran`, on the minion that the tag names. It
/// fails if no such minion exists.
const REACTION: &str = "\
note:
  local.cmd.run:
    - tgt: {{ tag.split('/')[1] }}
    - arg: ['echo {{ tag }} >> LAB/ran']
";

/// A reaction file for all minions. Until `$LAB/fixed` exists, its job succeeds only on the minion
/// that comes first. Each success adds a line to `$LAB/restarted`.
const FAILING_REACTION: &str = "\
restart:
  local.cmd.run:
    - tgt: '*'
    - arg: ['(mkdir LAB/first || test -e LAB/fixed) && echo done >> LAB/restarted']
";

/// A cluster of one master and two minions. Its methods are the steps of one test, and build on
/// each other.
struct ReactorScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_define_try_explain_pause_and_retry_rules() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let scenario = ReactorScenario { shell: Shell::of(&test_cluster)?, test_cluster };

    scenario.a_bad_push_changes_nothing()?;
    scenario.a_rule_can_be_tried_before_it_is_pushed()?;
    scenario.a_push_shows_the_difference()?;
    let (event, jid) = scenario.jobs_and_events_explain_each_other()?;
    scenario.events_wait_for_a_paused_rule()?;
    scenario.a_failure_is_reported_and_can_be_retried()?;
    scenario.a_template_that_kills_its_worker_fails_only_its_event()?;
    scenario.a_failed_job_fails_its_rule_until_it_is_retried()?;
    scenario.tokens_need_permission(&event, &jid)?;
    scenario.the_web_ui_leads_from_a_job_to_its_rule(&jid)
}

impl ReactorScenario {
    fn a_bad_push_changes_nothing(&self) -> anyhow::Result<()> {
        std::fs::write(self.test_cluster.dir.path().join("rules.yaml"), RULES)?;

        let missing = ["the rules would fail", "shop.sls", "push the reaction files first"];
        self.check("saltern automation push rules.yaml --yes", 64, &missing)?;
        self.check("saltern automation push rules.yaml --force --dry-run", 0, &["shop.sls"])?;
        let empty = "the file has no definitions; to delete all rules";
        self.check("touch empty.yaml; saltern automation push empty.yaml --yes", 66, &[empty])?;
        let unknown = "echo 'reaktor: []' > bad.yaml; saltern automation push bad.yaml --yes";
        self.check(unknown, 64, &["reaktor"])?;

        self.push_reaction(REACTION)?;
        self.check("saltern automation push rules.yaml < /dev/null", 64, &["pass --yes"])?;
        self.check("saltern automation list --kind rule", 0, &["There are no rules."]).map(drop)
    }

    fn a_rule_can_be_tried_before_it_is_pushed(&self) -> anyhow::Result<()> {
        let try_shop = "saltern automation try --file rules.yaml 'shop/*'";
        self.check(try_shop, 2, &["No stored event matches the rule"])?;

        self.send("shop/minion-1/early")?;
        let expected = ["would run cmd.run \"echo shop/minion-1/early", "on minion-1", "Tried 1"];
        self.check(try_shop, 0, &expected)?;

        self.send("shop/absent/early")?;
        self.check(try_shop, 1, &["would fail"])?;
        self.check("saltern job list", 0, &["No jobs found."]).map(drop)
    }

    fn a_push_shows_the_difference(&self) -> anyhow::Result<()> {
        let added = ["add other", "add shop/*", "Changed 2 definitions."];
        self.check("saltern automation push rules.yaml --yes", 0, &added)?;

        let again = "saltern automation export > now.yaml && saltern automation push now.yaml";
        self.check(again, 0, &["The cluster already has these definitions."])?;

        self.run("echo 'reactor: [shop/*: {files: [shop.sls], max_age: 1h}]' > next.yaml")?;
        let changed = ["delete other", "change shop/*", "max_age: 1h", "This was a dry run"];
        self.check("saltern automation push next.yaml --dry-run", 0, &changed)?;
        self.check("saltern automation list --kind rule", 0, &["other", "shop/*", "active"])?;

        let unknown = "no automation is named \"typo\"; list them with";
        self.check("saltern automation show typo", 2, &[unknown])?;
        self.check("saltern automation history typo", 2, &[unknown]).map(drop)
    }

    /// Returns the id of an event, and the jid of its reaction.
    fn jobs_and_events_explain_each_other(&self) -> anyhow::Result<(String, String)> {
        self.send("shop/minion-2/first")?;
        self.shell.retry("grep -x shop/minion-2/first $LAB/ran")?;
        let event = self.newest_event()?;
        let jid = self.run("saltern automation history 'shop/*' | grep -o '[0-9]\\{20\\}'")?;

        let cause = format!("rule shop/*, after event {event} (shop/minion-2/first)");
        for verb in ["show", "why"] {
            self.check(&format!("saltern job {verb} {jid}"), 0, &[&cause])?;
        }
        self.run(&format!("saltern job list | grep '^{jid} ' | grep -F '(shop/*)'"))?;

        let opened = format!("opened job {jid}");
        self.check(&format!("saltern event why {event}"), 0, &[&opened, "rule other: "])?;
        self.check("saltern event why 1.99", 2, &["not found; check the id with"])?;
        let invalid = "is not the id of an event; an id looks like";
        self.check(&self.curl(&ExplainEvent::PATH.replace("{id}", "latest")), 0, &[invalid])?;

        // The events from before the push had no reaction.
        self.check("grep early ran", 1, &[])?;
        Ok((event, jid))
    }

    fn events_wait_for_a_paused_rule(&self) -> anyhow::Result<()> {
        self.check("saltern automation pause --all", 0, &["other", "paused by"])?;
        self.send("shop/minion-1/late")?;
        self.check("saltern automation show 'shop/*'", 0, &["paused by", "1 event, "])?;
        self.check("saltern cluster status", 0, &["before the waiting events expire"])?;
        self.has_metric("saltern_reactor_rule_paused{rule=\"other\",reason=\"operator\"} 1")?;

        self.check("saltern automation resume other", 0, &["active"])?;
        self.check("grep late ran", 1, &[])?;
        self.run("saltern automation resume --all")?;
        self.shell.retry("grep -x shop/minion-1/late $LAB/ran")?;
        self.check("saltern automation history 'shop/*' --limit 1", 0, &["late", "add --before"])?;

        let audited = ["automation.push", "automation.pause", "automation.resume"];
        self.check("saltern audit -o json", 0, &audited).map(drop)
    }

    fn a_failure_is_reported_and_can_be_retried(&self) -> anyhow::Result<()> {
        self.send("shop/absent/retried")?;
        self.shell.retry("saltern automation history 'shop/*' | grep failed")?;
        self.check("saltern automation show 'shop/*'", 0, &["last failure"])?;
        self.run("saltern automation list --kind rule | grep '^shop/.* active, failing'")?;
        self.check("saltern doctor --no-local || true", 0, &["the rule had a failure at"])?;
        self.has_metric("saltern_reactor_rule_failing{rule=\"shop/*\"} 1")?;
        self.has_metric("saltern_reactor_failures_total{rule=\"shop/*\"} 1")?;
        self.has_metric("saltern_reactor_rule_failing{rule=\"other\"} 0")?;
        self.has_metric("saltern_reactor_lag_seconds{rule=\"other\"} 0.0")?;

        let retry = format!("saltern automation retry 'shop/*' {}", self.newest_event()?);
        self.push_reaction(&REACTION.replace("{{ tag.split('/')[1] }}", "minion-1"))?;
        self.check(&retry, 0, &["opened job"])?;
        self.shell.retry("grep -x shop/absent/retried $LAB/ran")?;

        // Nothing is left to retry.
        self.run(&format!("! {retry}")).map(drop)
    }

    fn a_failed_job_fails_its_rule_until_it_is_retried(&self) -> anyhow::Result<()> {
        self.push_reaction(FAILING_REACTION)?;
        self.send("other/failing")?;
        self.shell.retry("saltern automation history other | grep ', which failed on minion-'")?;
        self.shell.retry("test -s $LAB/restarted")?;

        self.run(
            "saltern automation list --kind rule | grep -E '^other +active, failing +none +1 +1 '",
        )?;
        self.has_metric("saltern_reactor_rule_failing{rule=\"other\"} 1")?;
        let warning = ["the rule's job", "did not succeed on a minion", "saltern job why"];
        self.check("saltern doctor --no-local || true", 0, &warning)?;
        let event = self.run("saltern automation history other | awk 'NR == 2 { print $1 }'")?;
        self.check(&format!("saltern event why {event}"), 0, &["1 of 1 actions failed"])?;

        let mut browser = self.browser()?;
        browser.wait_for("did not succeed on a minion")?;
        anyhow::ensure!(!browser.text()?.contains('`'), "the home page shows a backtick");
        browser.tab_to(".troubles a[href='/ui/automations/other']")?;
        browser.press("Enter")?;
        for text in ["failing", "failed on minion-"] {
            let badges = "[...document.querySelectorAll('.state.bad')]";
            browser
                .wait(text, &format!("{badges}.some(one => one.innerText.includes('{text}'))"))?;
        }

        let retry = format!("saltern automation retry other {event}");
        self.check(&format!("touch fixed; {retry}"), 0, &["and was retried"])?;
        self.shell.retry("saltern automation history other | grep ', which succeeded'")?;
        self.run("test $(wc -l < restarted) = 2")?;
        self.has_metric("saltern_reactor_rule_failing{rule=\"other\"} 0")?;
        self.run(&format!("! {retry}")).map(drop)
    }

    fn a_template_that_kills_its_worker_fails_only_its_event(&self) -> anyhow::Result<()> {
        let bomb = "{% if tag.endswith('bomb') %}{{ 'x'.ljust(2 ** 40) }}{% endif %}\n";
        self.push_reaction(&format!("{bomb}{REACTION}"))?;

        // The pause puts all three events into one batch.
        self.run("saltern automation pause 'shop/*'")?;
        for name in ["before", "bomb", "after"] {
            self.send(&format!("shop/minion-1/{name}"))?;
        }
        self.run("saltern automation resume 'shop/*'")?;

        self.shell.retry("grep -x shop/minion-1/before $LAB/ran && grep /after $LAB/ran")?;
        let expected = ["shop.sls: the template exceeds the limit of 10 s or 512 MiB"];
        self.check("saltern automation history 'shop/*'", 0, &expected)?;
        self.check("grep bomb ran", 1, &[]).map(drop)
    }

    fn tokens_need_permission(&self, event: &str, jid: &str) -> anyhow::Result<()> {
        let as_token = |name: &str, options: &str| {
            self.run(&format!("umask 077; saltern token create {name} {options} > {name}"))?;
            anyhow::Ok(format!("saltern --token-file {name}"))
        };

        let viewer = as_token("viewer", "--role viewer")?;
        for command in ["automation history 'shop/*'", "automation show 'shop/*'"] {
            self.check(&format!("{viewer} {command}"), 0, &["only admins can see the reason"])?;
        }
        self.check(&format!("{viewer} event why {event}"), 0, &["opened job"])?;
        for command in [
            "automation export",
            "automation pause other",
            "automation try other",
            "automation retry other 1.0",
        ] {
            self.check(&format!("{viewer} {command}"), 77, &["needs the role admin"])?;
        }

        // A tag may name any minion, so a restricted token does not see it in a job's cause.
        let narrow = as_token("narrow", "--role viewer --target minion-2")?;
        for command in
            ["automation list --kind rule", "automation history other", "automation show other"]
        {
            self.check(&format!("{narrow} {command}"), 77, &["the cluster's automations"])?;
        }
        self.run(&format!("{narrow} job show {jid} | grep 'after event {event}$'"))?;
        self.run(&format!(r#"{narrow} job list -o ndjson | grep {jid} | grep -F '"tag":""'"#))?;
        Ok(())
    }

    fn the_web_ui_leads_from_a_job_to_its_rule(&self, jid: &str) -> anyhow::Result<()> {
        let mut browser = self.browser()?;
        browser.open(&format!("{}/ui/jobs/{jid}", self.address()))?;
        for (control, next_page) in [
            ("main a[href^='/ui/events/']", "What each rule did"),
            ("main a[href^='/ui/automations/shop']", "Reactions, newest first"),
            ("main form button", "paused by"),
            ("main form button", "Events wait while the rule is paused."),
        ] {
            browser.tab_to(control)?;
            browser.press("Enter")?;
            browser.wait_for(next_page)?;
        }

        // The page of an event can retry its failed reaction.
        self.push_reaction(REACTION)?;
        self.send("shop/absent/web")?;
        self.shell.retry("saltern automation history 'shop/*' | grep shop/absent/web")?;
        self.push_reaction(&REACTION.replace("{{ tag.split('/')[1] }}", "minion-1"))?;
        browser.open(&format!("{}/ui/events/{}", self.address(), self.newest_event()?))?;
        browser.tab_to("main form button")?;
        browser.press("Enter")?;
        self.shell.retry("grep -x shop/absent/web $LAB/ran").map(drop)
    }

    /// Starts a browser that is signed in as the admin.
    fn browser(&self) -> anyhow::Result<Browser> {
        let mut browser = Browser::start()?;
        browser.open(&format!("{}/ui/", self.address()))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;
        Ok(browser)
    }

    fn push_reaction(&self, text: &str) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        std::fs::create_dir_all(lab.join("reactor"))?;
        let text = text.replace("LAB", &lab.display().to_string());
        std::fs::write(lab.join("reactor/shop.sls"), text)?;
        self.run("saltern files push --reactor reactor").map(drop)
    }

    fn send(&self, tag: &str) -> anyhow::Result<()> {
        self.run(&format!("saltern event send {tag}")).map(drop)
    }

    /// Returns the id of the newest event to which the rule `shop/*` has reacted.
    fn newest_event(&self) -> anyhow::Result<String> {
        self.run("saltern automation history 'shop/*' | awk 'NR == 2 { print $1 }'")
    }

    fn has_metric(&self, line: &str) -> anyhow::Result<()> {
        self.run(&format!("{} | grep -Fx '{line}'", self.curl("/metrics"))).map(drop)
    }

    /// Returns the command that requests `path` from the master as an admin.
    fn curl(&self, path: &str) -> String {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        format!("curl -sS --noproxy '*' --unix-socket {} http://master{path}", socket.display())
    }

    fn address(&self) -> String {
        let fleet = &self.test_cluster.cluster.fleet;
        format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }

    /// Runs `line` in the test's directory. Fails unless it exits with `code` and prints `parts`.
    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }
}
