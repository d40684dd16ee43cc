//! Runs a master's own checks on the imported trees, to predict what it would not publish.

use saltern_repository::roots::{FindingKind, Roots};
use saltern_salt_config::convert::{Class, Conversion, Finding, to_mapping, to_text};
use saltern_salt_config::{SaltConfig, items};
use saltern_wire::Value;
use saltern_wire::files::{LeftOut, TreeKind};
use std::path::PathBuf;

/// Adds a finding to `conversion` for each file or directory in its roots that a master would
/// refuse, leave out or warn about. `salt` is the configuration that was converted.
pub(crate) fn check(salt: &SaltConfig, conversion: &mut Conversion) {
    let keys = Value::from(conversion.keys.clone());
    let paths = |list: &Value| -> Vec<PathBuf> {
        items(list).iter().map(|path| to_text(path).into()).collect()
    };
    let dirs =
        |key: &str| -> Vec<PathBuf> { to_mapping(&keys[key]).values().flat_map(paths).collect() };
    let roots = Roots {
        files: dirs("file_roots"),
        pillar: dirs("pillar_roots"),
        reactor: dirs("reactor_roots"),
        link_targets: [
            (TreeKind::Files, paths(&keys["file_link_targets"])),
            (TreeKind::Pillar, paths(&keys["pillar_link_targets"])),
        ]
        .into(),
        ignored: items(&keys["file_ignore_glob"]).iter().map(to_text).collect(),
        private: paths(&keys["gpg_keydir"]),
        ..Roots::default()
    };

    let syntax_error = |path: &str, content: &[u8]| saltern_sls::check_syntax(path, content).err();
    for found in roots.check(&|path, content| Some(syntax_error(path, content)?.to_string())) {
        let key = match found.tree {
            TreeKind::Files | TreeKind::Binaries => "file_roots",
            TreeKind::Pillar => "pillar_roots",
            TreeKind::Reactor => "reactor_roots",
        };
        let (class, effect) = match found.kind {
            FindingKind::Refused => (Class::Unsupported, "the directory is not published"),
            FindingKind::LeftOut => (Class::Differs, "it is not served"),
            FindingKind::Broken => (Class::Unchecked, "it is served as it is"),
        };

        let file = found.root.join(&found.path);
        let mut line = None;
        if matches!(found.kind, FindingKind::Broken)
            && let Ok(content) = std::fs::read(&file)
        {
            line = syntax_error(&found.path, &content).map(|error| error.location.line);
        }

        let mut consequence = format!("{effect}: {}", found.message);
        if found.tree == TreeKind::Files
            && found.kind == FindingKind::LeftOut
            && LeftOut::may_be_directory(&found.path)
        {
            consequence = format!("{consequence}; {}", LeftOut::EFFECT_ON_STOCK_MINIONS);
        }
        conversion.findings.push(Finding {
            key: key.into(),
            class,
            consequence,
            file: Some(file),
            line,
        });
    }

    let mut report = |key: &str, text: &str| {
        conversion.findings.push(Finding::about(salt, key, Class::Unchecked, text.into()));
    };
    if keys.get("gitfs_remotes").is_some() {
        report(
            "gitfs_remotes",
            "the import does not read files in git; `saltern migrate assess` does",
        );
    }
    if keys.get("git_pillar").is_some() {
        let text = "the import does not read files in git; set `pillar_host_access: true` if their \
                    templates run commands, or read the master's files or options";
        report("ext_pillar:git", text);
    }
    conversion.findings.sort_by_key(|finding| finding.class);
}
