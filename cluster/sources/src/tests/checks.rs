//! Tests of the checks that files must pass before they are published.

use super::*;

/// A template with a Jinja syntax error.
const BROKEN: &str = "{% if %}";

#[tokio::test(start_paused = true)]
async fn a_syntax_error_refuses_the_push_and_leaves_the_current_revision() {
    let fixture = Fixture::start().await;
    fixture.publish(SourceKind::Push, &[("web.sls", "a: 1")]).await.unwrap();

    let broken = [("db.sls", BROKEN), ("web.sls", BROKEN)];
    let error = fixture.publish(SourceKind::Push, &broken).await.unwrap_err();

    assert_eq!(error.code, ApiErrorCode::Invalid);
    assert!(error.message.contains("db.sls:1") && error.message.contains("web.sls:1"), "{error}");
    assert!(error.message.ends_with("add it to sls_check_ignore"), "{error}");
    assert_eq!(fixture.read("web.sls").unwrap(), "a: 1");
}

#[tokio::test(start_paused = true)]
async fn only_sls_files_outside_sls_check_ignore_are_parsed() {
    let sls_check_ignore = vec!["vendor/*".into()];
    let config = SourcesConfig { sls_check_ignore, ..SourcesConfig::default() };
    let fixture = Fixture::with_config(TreeKind::Files, config).await;

    let files = [("vendor/web.sls", BROKEN), ("web.conf", BROKEN)];
    let pushed = fixture.publish(SourceKind::Push, &files).await;

    assert!(pushed.unwrap().changed);
}

#[tokio::test(start_paused = true)]
async fn a_broken_file_that_did_not_change_does_not_block_a_push() {
    let fixture = Fixture::start().await;

    // The test cluster's `push` bypasses the checks.
    fixture.cluster.push(TreeKind::Files, "base", &[("old.sls", BROKEN)]).await;

    let files = [("old.sls", BROKEN), ("new.sls", "a: 1")];
    let pushed = fixture.publish(SourceKind::Push, &files).await;

    assert!(pushed.unwrap().changed);
}

#[tokio::test(start_paused = true)]
async fn a_large_sls_file_is_accepted_with_a_warning_that_it_was_not_checked() {
    let fixture = Fixture::start().await;
    let large = BROKEN.repeat(20_000);

    let pushed = fixture.publish(SourceKind::Push, &[("large.sls", &large)]).await.unwrap();

    assert_eq!(
        pushed.warnings,
        ["large.sls was not checked for syntax errors, because it is larger than 128 KiB"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_pointer_of_git_lfs_is_refused() {
    let fixture = Fixture::start().await;
    let digest = "0".repeat(64);
    let pointer =
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{digest}\nsize 9\n");

    let error = fixture.publish(SourceKind::Push, &[("app.deb", &pointer)]).await.unwrap_err();

    assert!(error.message.starts_with("app.deb is a Git LFS pointer"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_syntax_error_in_a_watched_pillar_quotes_nothing_of_the_file() {
    let fixture = Fixture::with_config(TreeKind::Pillar, SourcesConfig::default()).await;

    let pushed = fixture.publish(SourceKind::Roots, &[("db.sls", "{% hunter2 %}")]).await;

    assert_eq!(pushed.unwrap().warnings, ["db.sls:1: syntax error"]);
}

#[tokio::test(start_paused = true)]
async fn a_broken_file_of_a_configured_source_is_a_warning_until_it_is_fixed() {
    for kind in [SourceKind::Roots, SourceKind::Remote] {
        let fixture = Fixture::start().await;
        for (unused, motd, count) in
            [("{% endif %}", "1", 1), ("{% endif %}", "2", 1), ("", "3", 0)]
        {
            fixture.publish(kind, &[("unused.sls", unused), ("motd", motd)]).await.unwrap();

            assert_eq!(fixture.read("motd").unwrap(), motd);
            assert_eq!(
                fixture.sources.consensus().tables().environments()[0].warnings.len(),
                count
            );
        }
    }
}
