//! Tests of how the pillar tree and external sources are merged.

use super::*;
use crate::error::RenderError;
use crate::pillar_permit::RenderPermit;
use crate::pillar_rendering::{RenderRequest, Rendering};

/// Returns a configuration with one `cmd_json` source that runs `command`.
fn with_command(command: &str) -> PillarConfig {
    let source = serde_json::from_value(json!({"cmd_json": command})).unwrap();
    PillarConfig { external: vec![source], ..PillarConfig::default() }
}

/// Returns a configuration with one external source. The source sets some of the same keys as the
/// pillar tree of [`render`].
fn overlapping() -> PillarConfig {
    with_command(r#"echo '{"app": {"port": 443, "hosts": ["%s"]}}'"#)
}

/// Renders a small pillar tree together with the external sources of `config`. Uses a blocking
/// thread, because a source may run a command.
async fn render(config: PillarConfig) -> Result<Value, RenderError> {
    render_with_settings(config, json!({})).await
}

/// Renders as [`render`] does, after changing the cluster's `settings`.
async fn render_with_settings(config: PillarConfig, settings: Value) -> Result<Value, RenderError> {
    let fixture = Fixture::with_config(config).await;
    fixture.set(settings).await;
    fixture.push_app("app: {port: 80, user: www, hosts: [db-1]}").await;

    let request =
        RenderRequest::plain(&fixture.minion, &fixture.pillars.current_revisions().await?);
    let rendering = Rendering::prepare(&fixture.pillars.master, request, RenderPermit::new(None))?;
    let render = move || rendering.render(None).map(|merged| unpack_to_json(merged.data));
    tokio::task::spawn_blocking(render).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_external_source_is_merged_over_the_tree() {
    let pillar = render(overlapping()).await.unwrap();

    assert_eq!(pillar["app"], json!({"port": 443, "user": "www", "hosts": ["web-1"]}));
}

#[tokio::test(start_paused = true)]
async fn ext_pillar_first_lets_the_tree_win() {
    let config = PillarConfig { external_first: true, ..overlapping() };

    let pillar = render(config).await.unwrap();

    assert_eq!(pillar["app"], json!({"port": 80, "user": "www", "hosts": ["db-1"]}));
}

#[tokio::test(start_paused = true)]
async fn pillar_merge_lists_joins_the_lists_of_tree_and_source() {
    let settings = json!({"pillar_merge_lists": true});

    let pillar = render_with_settings(overlapping(), settings).await.unwrap();

    assert_eq!(pillar["app"]["hosts"], json!(["db-1", "web-1"]));
}

#[tokio::test(start_paused = true)]
async fn the_strategy_overwrite_replaces_whole_keys() {
    let settings = json!({"pillar_source_merging_strategy": "overwrite"});

    let pillar = render_with_settings(overlapping(), settings).await.unwrap();

    assert_eq!(pillar["app"], json!({"port": 443, "hosts": ["web-1"]}));
}

#[tokio::test(start_paused = true)]
async fn a_source_that_fails_fails_the_pillar_and_its_output_is_only_for_admins() {
    let error = render(with_command("echo wrong-token >&2; exit 1")).await.unwrap_err();

    let for_minion = error.public_message(&MinionId::new("web-1").unwrap());
    assert!(error.cause().contains("wrong-token"), "{error:?}");
    assert_eq!(
        for_minion,
        "ext_pillar 1 (cmd_json): run `saltern pillar show web-1` to see the error"
    );
}

/// Returns the output of `cmd.run` with `arguments` in a pillar template, or the error.
async fn output_of_command(arguments: &str) -> Result<String, String> {
    let config = PillarConfig { host_access: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    fixture.push_app(&format!("app: {{{{ salt.cmd.run({arguments}) | json }}}}")).await;

    let revisions = fixture.pillars.current_revisions().await.unwrap();
    let request = RenderRequest::plain(&fixture.minion, &revisions);
    let rendering =
        Rendering::prepare(&fixture.pillars.master, request, RenderPermit::new(None)).unwrap();
    let render = move || rendering.render(None).map(|merged| unpack_to_json(merged.data));
    let pillar = tokio::task::spawn_blocking(render).await.unwrap();
    Ok(pillar.map_err(|error| format!("{error:?}"))?["app"].as_str().unwrap().to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_command_obeys_and_ignores_the_arguments_that_salt_does() {
    for (arguments, expected) in [
        ("'echo a; echo b', python_shell=0, user='ignored'", "a; echo b"),
        ("'pwd', cwd='/usr', quiet=True", "/usr"),
        ("'pwd; cat', '/usr', 'input', python_shell=True", "/usr\ninput"),
        ("'echo $0', shell='/bin/bash', python_shell=True", "/bin/bash"),
        ("'echo $A-$B-$C', env={'A': 1, 'B': None, 'C': True}, python_shell=True", "1--True"),
        ("'echo $A$B', env=[{'A': 'a'}, {'B': 'b'}], python_shell=True", "ab"),
        ("'pwd', runas=salt.cmd.run('id -un')", "/"),
    ] {
        assert_eq!(output_of_command(arguments).await.expect(arguments), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_fails_for_an_argument_that_is_neither_obeyed_nor_safe_to_ignore() {
    for (name, value) in [
        ("runas", "'other'"),
        ("run_as", "'other'"),
        ("test", "True"),
        ("umask", "77"),
        ("cwd", "'usr'"),
    ] {
        let error = output_of_command(&format!("'pwd', {name}={value}")).await.unwrap_err();
        assert!(error.contains(&format!("the argument {name} ")), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pillar_that_may_have_values_from_outside_the_tree_is_marked_as_confidential() {
    for host_access in [false, true] {
        let config = PillarConfig { host_access, ..PillarConfig::default() };
        let fixture = Fixture::with_config(config).await;
        fixture.push_app("a: 1").await;

        let part = fixture.pillars.serve(&fixture.minion, fixture.ordinal, Default::default());

        let pillar: Pillar = decode(&part.await.unwrap().bytes).unwrap();
        assert_eq!(pillar.is_confidential, host_access);
    }
}
