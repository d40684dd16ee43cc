//! The paths that the masters have left out, as Salt's code in the bridge sees them.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

/// Custom states that call Salt's own `file.recurse` and `file.managed`.
const CUSTOM_STATE: &str = "\
def synced(name, source):
    return __states__['file.recurse'](name, source, clean=True)

def copied(name, source):
    return __states__['file.managed'](name, source)
";

#[tokio::test(flavor = "multi_thread")]
async fn the_bridge_does_not_skip_a_source_that_was_left_out() -> anyhow::Result<()> {
    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/setup");
    let installed = std::process::Command::new(setup).output()?;
    ensure!(installed.status.success(), "{installed:?}");
    let python = String::from_utf8(installed.stdout)?;

    let root = tempfile::tempdir()?;
    let tree = root.path().display();
    std::fs::create_dir(root.path().join("_states"))?;
    std::fs::write(root.path().join("_states/site.py"), CUSTOM_STATE)?;
    let options = RealClusterOptions {
        masters: 1,
        minions: 1,
        master_extra: format!("file_roots: {{base: [{tree}]}}\n"),
        minion_extra: format!("salt_bridge: true\nsalt_python: {}\n", python.trim()),
        ..RealClusterOptions::default()
    };
    let test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(&format!(
        r#"set -e; cd {tree}; mkdir default $LAB/outside $LAB/copy
        touch default/a $LAB/outside/b $LAB/copy/b; ln -s $LAB/outside own
        ln -s $LAB/outside/b _states/README.md
        echo "$LAB/copy: {{site.synced: [source: ['salt://own', 'salt://default']]}}" >app.sls
        echo "$LAB/copy: {{site.synced: [source: ['salt://own/x', 'salt://default']]}}" >deep.sls
        echo "$LAB/copy/a: {{site.copied: [source: ['salt://own/b', 'salt://default/a']]}}" >one.sls
        echo "$LAB/first: {{site.synced: [source: ['salt://default', 'salt://own/x']]}}" >first.sls
        saltern files update"#
    ))?;

    // The file `README.md` is left out too, but it does not stop the run.
    for sls in ["app", "deep", "one"] {
        let apply = format!("salt minion-1 state.apply {sls}");
        shell.check_output(&apply, 1, &["own is not published"])?;
    }

    // An earlier source that exists wins.
    shell.run("salt minion-1 state.apply first && test -e $LAB/first/a")?;

    shell.run("test -e $LAB/copy/b && test ! -e $LAB/copy/a").map(drop)
}
