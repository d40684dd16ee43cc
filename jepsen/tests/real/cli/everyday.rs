//! The commands of an operator's day: `status`, `plan`, and `apply` with a target or a short id.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

/// A state tree in which `shop` writes one file for each minion, and `broken` also fails.
const TREE: &str = r#"
mkdir salt out
echo "base: {'*': [shop]}" > salt/top.sls
echo "$LAB/out/{{ grains.id }}: {file.managed: [source: salt://shop.conf, template: jinja]}" \
    > salt/shop.sls
echo "one {{ grains.id }}" > salt/shop.conf
echo "{include: [shop], broken: test.fail_without_changes}" > salt/broken.sls
saltern files push salt
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_changes_only_what_the_operator_has_seen() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let check = |line: &str, code, parts: &[&str]| {
        shell.check_output(&format!("set -e; cd $LAB; {line}"), code, parts)
    };
    let push = |word: &str| {
        let edit = format!("echo '{word} {{{{ grains.id }}}}' > salt/shop.conf");
        check(&format!("{edit}; saltern files push salt"), 0, &[])
    };
    check(TREE, 0, &[])?;
    check("saltern apply last", 2, &["no plan was started by"])?;

    // Without an answer, or with a plan that has a failure, nothing is applied.
    check("saltern apply '*'", 64, &["out/<id>", "on minion-1, minion-2", "pass --yes"])?;
    check("saltern apply '*' broken --yes", 1, &["the plan has failures, so nothing was applied"])?;
    assert_eq!(check("ls out", 0, &[])?, "");

    // Standard output has only the result.
    check("saltern apply '*' --yes -o json | grep -c '\"plan\": null' | grep -x 1", 0, &[])?;
    assert_eq!(check("cat out/* | xargs", 0, &[])?, "one minion-1 one minion-2");
    check("saltern apply '*'", 0, &["2 unchanged", "There is nothing to apply."])?;

    // A short id applies the plan as it was made, and asks first.
    push("two")?;
    let plan = check("saltern plan '*' | grep -o '[0-9]\\{20\\}'", 0, &[])?;
    push("three")?;
    check(&format!("saltern apply {}", &plan[12..]), 64, &["+two <id>", "pass --yes"])?;
    let using = format!("Using plan {plan}.");
    check("saltern apply last minion-1", 64, &[&using, "the changes above to 1 minion."])?;
    check("saltern apply last --yes", 64, &["--yes cannot confirm it"])?;
    check(&format!("saltern apply {} minion-1 --yes", &plan[12..]), 0, &[&using])?;
    assert_eq!(check("cat out/* | xargs", 0, &[])?, "two minion-1 one minion-2");

    // `last` is the caller's own.
    check("saltern token create ann --role admin > ann.token", 0, &[])?;
    check("saltern --token-file ann.token job show last", 2, &["no job was started by ann"])?;

    // Only a rollout takes a staged revision.
    check("saltern files protect", 0, &[])?;
    push("four")?;
    check("saltern apply '*' --yes", 0, &[])?;
    assert_eq!(check("cat out/* | xargs", 0, &[])?, "three minion-1 three minion-2");
    check("saltern apply '*' --waves --yes", 0, &["succeeded"])?;
    assert_eq!(check("cat out/* | xargs", 0, &[])?, "four minion-1 four minion-2");
    check("saltern job list | grep -A1 ' rollout .* succeeded ' | grep '^  [0-9]'", 0, &[])
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_what_is_wrong_and_what_stops_changes() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(&format!("cd $LAB; {TREE} saltern apply '*' --yes"))?;
    shell.check_output("saltern status", 0, &["2: 2 healthy", "Everything is all right."])?;

    shell.run("saltern freeze minion-2 --reason INC-42")?;
    shell.check_output("saltern status", 0, &["1 frozen", "INC-42"])?;
    shell.check_output("saltern status minion-1", 0, &["Nothing is frozen."])?;

    shell.check_output("saltern run minion-1 state.apply broken", 1, &[])?;
    let remedy = "error: 1 minion failed; run `saltern minion list --condition failed`";
    shell.check_output("saltern status", 1, &[remedy])?;
    shell.check_output("saltern status minion-2", 0, &["INC-42"])?;
    Ok(())
}

/// The wait for the plan installs signal handlers, which must not outlast it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctrl_c_ends_apply_at_its_question() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(&format!("cd $LAB; {TREE}"))?;

    // Type Ctrl-C as soon as the question is there, and then the answer that must come too late.
    let typist = "for _ in $(seq 1200); do grep -qs Proceed log && break; sleep 0.1; done; \
                  printf '\\003'; for _ in $(seq 300); do grep -q 'Script done' log && break; \
                  sleep 0.1; done; echo y";
    let line = format!("cd $LAB; ({typist}) | script -fec 'exec saltern apply minion-1' log");
    shell.check_output(&line, 130, &["Proceed?"])?;

    assert_eq!(shell.run("ls $LAB/out")?, "");
    Ok(())
}
