//! Tests of `state.*`, `cp.*`, `salt-cp` and `salt-call` with one master. Calls that would write to
//! this machine's real cache directory run on a simulated minion, `web-1`, which has its own root
//! directory.

use super::StateLab;
use saltern_jepsen::real::swarm;

const WEB: &str = "\
$LAB/out/motd:
  file.managed: [source: 'salt://web/motd.jinja', template: jinja, makedirs: True, context: {word: hello}]
$LAB/out/site:
  file.recurse: [source: 'salt://web/site', file_mode: keep, include_empty: True]
$LAB/out/dev:
  file.managed: [source: ['salt://absent', 'salt://only?saltenv=dev']]
";

#[tokio::test(flavor = "multi_thread")]
async fn minions_use_the_files_of_their_masters() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 1).await?;
    let swarm = swarm::attach(&lab.test_cluster, 1, "file_cache_bytes_max: 100000\n").await?;
    lab.shell.check_output("salt minion-1 state.apply web", 1, &["saltern files push"])?;

    a_run_names_revision_file_and_line(&lab)?;
    a_broken_template_fails_its_state_and_a_failed_master_the_run(&lab)?;
    a_run_reports_its_progress(&lab)?;
    a_batch_keeps_its_revision(&lab).await?;
    files_are_copied(&lab)?;
    salt_cp_copies_whole_files(&lab)?;
    minions_push_within_their_quota(&lab)?;

    // `salt-call` gets files and mine data through the running minion, and fails without it.
    let call = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";
    lab.shell.check_output(&format!("{call} state.apply web"), 0, &["Succeeded: 3\n"])?;
    lab.shell.check_output(&format!("{call} mine.get '*' test.echo"), 0, &["mined"])?;
    lab.test_cluster.cluster.fleet.minions[0].process = None;
    lab.shell.check_output(
        &format!("{call} state.apply web"),
        1,
        &["cannot reach the minion", "pass --local"],
    )?;
    Ok(swarm.quit().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_does_not_push_a_file_through_a_users_link() -> anyhow::Result<()> {
    saltern_skip::unless_root();

    let lab = StateLab::up(1, 1).await?;
    let swarm = swarm::attach(&lab.test_cluster, 1, "").await?;
    lab.shell.run("saltern config set file_recv_bytes_max 500000")?;
    lab.write("swarm/roots/web-1/srv/secret", "classified")?;
    lab.shell.run("cd $LAB/swarm/roots/web-1/srv && ln -s secret planted && chown -h 1 planted")?;

    let refusal = "who does not own the target";
    lab.shell.check_output("salt web-1 cp.push /srv/planted", 1, &[refusal])?;

    Ok(swarm.quit().await?)
}

/// Checks that a highstate writes templates, directory trees and files from another environment,
/// and that its results name the revision, file and line of each state.
fn a_run_names_revision_file_and_line(lab: &StateLab) -> anyhow::Result<()> {
    lab.write("salt/top.sls", "base: {'*': [web]}")?;
    lab.write("salt/web/init.sls", WEB)?;
    lab.write(
        "salt/web/motd.jinja",
        "{{ word }} {{ salt['mine.get']('*', 'test.echo')['minion-1'] }}\n",
    )?;
    lab.write("dev/only", "of dev\n")?;
    let shell = &lab.shell;

    // Create a tree of awkward cases: an empty directory, names that differ only in case, and an
    // empty file with a space in its name.
    shell.run(
        "mkdir -p $LAB/salt/web/site/hollow && cd $_/.. && echo a >Case && echo b >case && \
         : >'em pty' && chmod 600 Case && chmod 755 case",
    )?;
    shell.retry(
        "saltern files push $LAB/dev --env dev && salt minion-1 mine.send test.echo mined",
    )?;
    lab.push()?;
    shell.check_output(
        "saltern run -t 120 minion-1 state.apply",
        0,
        &["Source: web/init.sls:4 in revision ", "(changed=3)"],
    )?;

    shell.check_output(
        "cd $LAB/out && diff -r site ../salt/web/site && cat motd dev && \
         stat -c %a site/Case site/case",
        0,
        &["hello mined\nof dev\n600\n755"],
    )?;

    // Corrupt the minion's file cache as a power loss could, because the cache is not synced to
    // disk. The next run must still succeed.
    shell.run(
        "for object in $LAB/minion-1/data/objects/*; do echo damaged | tee $object >$object.part; \
         done",
    )?;
    shell.check_output("salt minion-1 state.apply", 0, &["Succeeded: 3\n"]).map(drop)
}

/// Checks that a template which cannot be rendered keeps other states from running only with
/// `strict`, or if the masters have refused its request. The error names the reason.
fn a_broken_template_fails_its_state_and_a_failed_master_the_run(
    lab: &StateLab,
) -> anyhow::Result<()> {
    // Each case has a name, a template, and a text that the error must contain.
    let templates = [
        ("undefined", "\n{{ nothing.at.all }}", "undefined.jinja:2"),
        ("import", "{% import 'gone.jinja' as gone %}", "gone.jinja"),
        ("malformed", "{{ salt['mine.get']('(', 'test.echo', 'pcre') }}", "mine.get: "),
        ("private", "{{ salt['mine.get']('a:b', 'test.echo', 'pillar') }}", "pillar_target_keys"),
        ("arguments", "{{ salt['mine.get']('*') }}", "missing required argument fun"),
        // Only the masters know which node groups exist.
        ("mine", "{{ salt['mine.get']('absent', 'test.echo', 'nodegroup') }}", "mine.get: "),
        ("missing", "", "Source file salt://missing.jinja not found"),
    ];

    let of_host = ("host", "{{ salt['cmd.run']('rm -v $LAB/first') }}", "");
    for (name, template, _) in templates.into_iter().chain([of_host]) {
        let second = format!(
            "$LAB/second: {{file.managed: [source: 'salt://{name}.jinja', template: jinja]}}"
        );
        lab.write(
            &format!("salt/{name}.sls"),
            &format!("$LAB/first: {{file.managed: [contents: a]}}\n{second}"),
        )?;
        lab.write(&format!("salt/{name}.jinja"), template)?;
    }

    std::fs::remove_file(lab.path("salt/missing.jinja"))?;
    lab.push()?;

    for (name, _, reason) in templates {
        lab.shell.check_output(
            &format!("salt minion-1 state.apply {name} strict=True"),
            1,
            &[&format!("{name}.sls:2"), reason],
        )?;
        assert!(!lab.path("first").exists(), "{name}: the first state ran");

        let line = format!("saltern run minion-1 state.apply {name}");
        lab.shell.check_output(&line, 1, &[&format!("{name}.sls:2"), reason])?;
        let has_run = std::fs::remove_file(lab.path("first")).is_ok();
        assert_eq!(has_run, name != "mine", "{name}");
    }

    // A template that runs a command on the host is rendered only when its state is reached, so it
    // sees the file of the first state.
    lab.shell
        .check_output("salt minion-1 state.apply host && cat $LAB/second", 0, &["removed '"])
        .map(drop)
}

/// Checks that `saltern run` prints which state is running. The second state finishes only after
/// that progress line has appeared.
fn a_run_reports_its_progress(lab: &StateLab) -> anyhow::Result<()> {
    let until_told = "until grep -q 'minion-1: running, at state 2 of 2: cmd.run$' $LAB/told; \
                      do sleep 0.1; done";
    lab.write(
        "salt/slow.sls",
        &format!("a: test.nop\nb: {{cmd.run: [name: \"{until_told}\", timeout: 100]}}"),
    )?;
    lab.push()?;
    lab.shell
        .check_output(
            "saltern run -t 120 minion-1 state.apply slow 2>$LAB/told",
            0,
            &["Succeeded: 2"],
        )
        .map(drop)
}

/// Checks that all minions of a batch use the file revision of its start. A file lock holds the
/// first minion back until a newer revision has been pushed.
async fn a_batch_keeps_its_revision(lab: &StateLab) -> anyhow::Result<()> {
    let lock_file = std::fs::File::create(lab.path("gate"))?;
    lock_file.lock()?;
    lab.write("salt/turn.sls", "flock -s $LAB/gate echo older: cmd.run")?;
    lab.push()?;
    let jid = lab.shell.start_job("-b 1 '*' state.apply turn")?;
    lab.write("salt/turn.sls", "newer: test.nop")?;
    lab.push()?;
    lock_file.unlock()?;
    let returns = lab.wait_for_job(0, &jid).await?.returns;
    assert_eq!(
        returns.values().filter(|view| view.value.to_string().contains("echo older")).count(),
        2,
        "{returns:?}"
    );
    Ok(())
}

/// Checks the `cp.*` functions, which files a run fetches in advance, and the size limit of the
/// minion's cache.
fn files_are_copied(lab: &StateLab) -> anyhow::Result<()> {
    lab.shell.run("head -c 1500000 /dev/urandom >$LAB/salt/large")?;
    let unread = "/large: {file.managed: [source: 'salt://large', creates: /]}\n\
                  /small: {file.managed: [source: 'salt://small', creates: /]}";
    lab.write("salt/unread.sls", unread)?;
    lab.write("salt/small", "a small file")?;
    lab.push()?;

    // Builds a shell test for a file in the minion's cache, which names files by their Git hash.
    let is_cached = |name: &str| {
        format!("test -e $LAB/minion-1/data/objects/$(git hash-object $LAB/salt/{name})")
    };

    // A run fetches small source files in advance, but not large ones.
    lab.shell.run(&format!(
        "salt minion-1 state.test unread && {} && ! {}",
        is_cached("small"),
        is_cached("large")
    ))?;

    // Each case has a `cp` call, its exit code, and a text that it must print.
    let sum = lab.shell.run("sha256sum <$LAB/salt/large | cut -c-64")?;
    let calls = [
        ("get_file salt://large /a/b", 1, "pass makedirs=True"),
        ("get_file salt://large a", 1, "is not an absolute path"),
        ("get_file salt://large '/a/{{ grains.id }}' makedirs=True template=jinja", 0, "/a/web-1"),
        ("hash_file /a/web-1", 0, &sum),
        ("hash_file salt://large", 0, &sum),
        ("get_file salt://absent /a", 1, ""),
        ("get_file salt://../pillar/top.sls /a", 1, "could lead outside the file root"),
        ("is_cached 'salt://x?saltenv=../..'", 1, "invalid environment name"),
        ("get_dir salt://web/site /srv", 0, "/srv/site/em pty"),
        ("get_dir salt://web/site /srv/", 0, "/srv//site/em pty"),
        ("get_dir salt://absent '' --out=json --out-indent=-1", 1, "[]"),
        ("cache_dir salt://web ''", 0, "/files/base/web/init.sls"),
        ("get_dir /etc /srv", 1, "the source of a directory must be a salt:// URL"),
        ("recv_chunked /torn %", 1, "chunk is not valid base64"),
        ("push srv", 1, "must be absolute and must not contain"),
        ("get_url salt://only dest=None saltenv=dev", 0, "of dev"),
        ("cache_file salt://top.sls", 0, "/files/base/top.sls"),
        ("is_cached salt://top.sls", 0, "/files/base/top.sls"),
        (
            "cache_dir salt://web include_pat='*.sls' --out=json --out-indent=-1",
            0,
            r#"["/var/cache/saltern-minion/files/base/web/init.sls"]"#,
        ),
        ("list_master prefix=web", 0, "web/site/Case"),
        ("list_master_dirs", 0, "web/site/hollow"),
        ("get_file_str salt://top.sls", 0, "[web]"),
        ("recv_chunked /torn YQ== append=True sha256=00", 1, "does not match its checksum"),
    ];

    for (call, code, expected) in calls {
        lab.shell.check_output(&format!("salt web-1 cp.{call}"), code, &[expected])?;
    }

    // The cache has stayed within `file_cache_bytes_max`.
    let cached: u64 = lab
        .shell
        .run("cat $LAB/swarm/roots/web-1/var/lib/saltern-minion/objects/* | wc -c")?
        .parse()?;
    assert!((1..100_000).contains(&cached), "the cache has {cached} bytes");
    Ok(())
}

/// Checks that `salt-cp` copies a multi-part file and a directory intact, and refuses a file over
/// 16 MiB.
fn salt_cp_copies_whole_files(lab: &StateLab) -> anyhow::Result<()> {
    let check = |line: &str, code, part| {
        lab.shell.check_output(&format!("cd $LAB && {line}"), code, &[part]).map(drop)
    };
    check(
        "head -c 300000 salt/large >parts && salt-cp -t 120 web-1 parts /srv && \
         cmp parts swarm/roots/web-1/srv/parts",
        0,
        "/srv/parts",
    )?;

    check(
        "salt-cp -t 120 -C web-1 salt/web/site /opt && \
         diff -r salt/web/site swarm/roots/web-1/opt/site && test -x $_/case",
        0,
        "True",
    )?;
    check(
        "truncate -s 17M huge && salt-cp web-1 huge /srv || exit 1",
        1,
        "exceed salt-cp's limit of 16 MiB",
    )
}

/// Checks that `cp.push` is refused until a quota is set, and then respects the quota and the
/// minion's upload directory.
fn minions_push_within_their_quota(lab: &StateLab) -> anyhow::Result<()> {
    let push = |arguments: &str, code, part| {
        lab.shell.check_output(&format!("salt web-1 cp.push {arguments}"), code, &[part])
    };
    push("/srv/parts", 1, "file uploads from minions are disabled")?;
    lab.shell.run("saltern config set file_recv_bytes_max 500000")?;
    push("/srv/parts", 0, "master-1")?;
    push("/srv/parts upload_path=../../minion-1/files/x", 1, "contains `..`")?;
    push("/srv/parts upload_path=again", 1, "over its quota file_recv_bytes_max")?;
    push("/srv/parts remove_source=True", 0, "minions/web-1/files/srv/parts")?;

    lab.shell
        .run(
            "cd $LAB && cmp parts master-1/data/minions/web-1/files/srv/parts && \
             ! test -e swarm/roots/web-1/srv/parts",
        )
        .map(drop)
}
