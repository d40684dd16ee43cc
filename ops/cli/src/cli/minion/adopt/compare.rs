//! Compares the two minions of a host: their configuration, their grains and their dry runs.

use saltern_wire::adoption::AdoptOutput;
use saltern_wire::shadow::Comparison;
use saltern_wire::{Map, Value};

/// The grains that describe the minion's program or process, and not its host. In Salt, `master`
/// is whichever master has sent the job.
const PROCESS_GRAINS: [&str; 7] =
    ["cwd", "master", "path", "saltversion", "saltversioninfo", "shell", "systempath"];

/// The value of `--accept-difference` that accepts a dry run which fails as a whole.
const DRY_RUN: &str = "dry-run";

/// One minion's view of its host.
pub(super) struct Observation {
    /// The return of `state.test`.
    pub(super) dry_run: Value,
    /// The return of `grains.items`.
    pub(super) grains: Value,
}

/// Parses a value of `--accept-difference`, such as `state:ID` or `grain:NAME`.
pub(super) fn parse_difference(text: &str) -> Result<String, String> {
    if text == DRY_RUN || matches!(text.split_once(':'), Some(("state" | "grain" | "key", _))) {
        return Ok(text.to_owned());
    }
    Err(format!("expected state:ID, grain:NAME, key:NAME or {DRY_RUN}"))
}

/// Returns everything that would change if the `native` minion replaced the `stock` one. A dry run
/// or a state that fails proves nothing, so it counts as a difference. The differences whose names
/// are `accepted` are left out.
pub(super) fn compare(
    installed: &AdoptOutput,
    stock: &Observation,
    native: &Observation,
    accepted: &[String],
) -> Comparison {
    let is_accepted = |kind: &str, name: Option<&str>| {
        name.is_some_and(|name| accepted.contains(&format!("{kind}:{name}")))
    };

    // Each line about a key begins with its name in backticks.
    let keys =
        installed.unsupported.iter().filter(|line| !is_accepted("key", line.split('`').nth(1)));
    let mut differences: Vec<String> = keys.map(|key| format!("unsupported key {key}")).collect();

    for (name, value) in stock.grains.as_object().into_iter().flatten() {
        // Before 3008, Salt has grains for ZFS even on a host without it.
        let is_expected = PROCESS_GRAINS.contains(&name.as_str())
            || is_accepted("grain", Some(name))
            || installed.differing_grains.contains(name)
            || (name.starts_with("zfs_") && *value == false);
        let ours = native.grains.get(name);
        if !is_expected && ours != Some(value) {
            let ours = ours.map_or_else(|| "none".into(), Value::to_string);
            differences.push(format!("grain `{name}`: Salt has {value}, Saltern has {ours}"));
        }
    }

    if let (Value::Object(salt), Value::Object(ours)) = (&stock.dry_run, &native.dry_run) {
        let unaccepted = |states: &Map| {
            let mut states = states.clone();
            states.retain(|tag, _| !is_accepted("state", tag.split("_|-").nth(1)));
            states
        };
        let states = Comparison::strict(&unaccepted(salt), &unaccepted(ours));
        differences.extend(states.differences);
        return Comparison { same: states.same, differences };
    }

    for (name, side) in [("Salt", stock), ("Saltern", native)] {
        if !side.dry_run.is_object() && !accepted.iter().any(|name| name == DRY_RUN) {
            differences.push(format!("the dry run fails in {name}: {}", side.dry_run));
        }
    }
    Comparison { same: 0, differences }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::crypto::PublicKey;
    use serde_json::json;

    #[test]
    fn lost_keys_lost_grains_and_failed_dry_runs_are_differences() {
        let installed = AdoptOutput {
            public_key: PublicKey([0; 32]),
            unsupported: vec!["`engines`".into()],
            differing_grains: vec!["pid".into()],
        };
        let grains = json!({"cwd": "/", "os": "Debian", "pid": 1, "rack": 7, "zfs_support": false});
        let stock = Observation { dry_run: json!({}), grains };
        let native =
            Observation { dry_run: json!(["no"]), grains: json!({"os": "Debian", "x": 1}) };

        let expected = [
            "unsupported key `engines`",
            "grain `rack`: Salt has 7, Saltern has none",
            r#"the dry run fails in Saltern: ["no"]"#,
        ];
        assert_eq!(compare(&installed, &stock, &native, &[]).differences, expected);

        for (position, name) in ["key:engines", "grain:rack", DRY_RUN].into_iter().enumerate() {
            let mut others = expected.to_vec();
            others.remove(position);
            assert_eq!(compare(&installed, &stock, &native, &[name.into()]).differences, others);
        }
    }

    #[test]
    fn a_state_that_fails_under_both_minions_is_a_difference() {
        let installed = AdoptOutput {
            public_key: PublicKey([0; 32]),
            unsupported: Vec::new(),
            differing_grains: Vec::new(),
        };
        let dry_run = json!({
            "file_|-motd_|-/etc/motd_|-managed": {"result": true, "__sls__": "app"},
            "pkg_|-web_|-nginx_|-installed": {"result": false, "__sls__": "app"},
        });
        let both = Observation { dry_run, grains: json!({}) };

        let comparison = compare(&installed, &both, &both, &[]);

        assert_eq!(comparison.same, 1);
        assert_eq!(comparison.differences, ["app pkg.installed 'web': Salt and Saltern both fail"]);
    }

    #[test]
    fn the_grain_master_and_an_accepted_state_hide_no_other_difference() {
        let installed = AdoptOutput {
            public_key: PublicKey([0; 32]),
            unsupported: Vec::new(),
            differing_grains: Vec::new(),
        };
        let state = json!({"result": null, "__sls__": "app"});
        let dry_run = json!({"cmd_|-a_|-x_|-run": state, "cmd_|-ab_|-a_|-run": state});
        let stock = Observation { dry_run, grains: json!({"master": "m1"}) };
        let native = Observation { dry_run: json!({}), grains: json!({"master": ["m1", "m2"]}) };

        let differences = compare(&installed, &stock, &native, &["state:a".into()]).differences;

        assert!(matches!(&differences[..], [only] if only.contains("'ab'")), "{differences:?}");
    }
}
