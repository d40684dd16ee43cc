//! Generates `ops/docs/reference/metrics.md` from `ops/deploy/prometheus/metrics.txt`.
//!
//! Only a running master has a registry of metrics. The test in
//! `jepsen/tests/real/members/monitoring.rs` starts one, and keeps that file equal to its metrics.

use crate::markdown::{begin_page, code_list, sentence, table};
use crate::page;
use std::collections::BTreeSet;

/// The name and the meaning of each label.
const LABELS: [(&str, &str); 25] = [
    ("account", "A minion, token or webhook that is over its quota. It is empty if there is none."),
    ("class", "The class of the HTTP status: `2xx`, `4xx`, `5xx` or `other`."),
    (
        "condition",
        "A minion's condition: `healthy`, `failed`, `undone`, `drifted`, `offline`, `frozen`, \
         `low_disk`, `no_recent_run`, `security_updates` or `reboot_needed`.",
    ),
    ("database", "One of the master's two databases: `log` (the Raft log) or `state`."),
    ("event", "What happened to a connection, or to a minion that waits to connect."),
    ("kind", "The kind of work that is stalled, such as `schedule` or `batch`."),
    ("lane", "The queue through which a write enters the Raft log: `control` or `bulk`."),
    (
        "patch_status",
        "The most urgent need of a minion's packages: `security_updates`, `reboot_needed`, \
         `unknown`, `other_updates` or `up_to_date`.",
    ),
    ("peer", "The name of another master."),
    ("phase", "The stage of a machine's life, such as `creating` or `created`."),
    (
        "provider",
        "The name of a provider of machines, which is empty if there are no machines. For \
         sign-ins, `ldap`, `pam`, `oidc` or `token`.",
    ),
    ("queue", "The queue in which a request was waiting when its deadline passed."),
    (
        "reason",
        "Why a request was rejected, a minion moved or has a problem, an automation paused or \
         skipped work, remote write dropped statistics, or a machine is an orphan.",
    ),
    ("result", "What came of a request to a webhook, or of an attempt to sign in."),
    ("returner", "The name of a returner. A cluster has at most 32."),
    ("rule", "The name of a reactor rule, or `presence`. A cluster has at most 1,000."),
    ("schedule", "The name of a schedule of the cluster. A cluster has at most 1,000."),
    ("scope", "The kind of work that a panic has ended, such as `session` or `request`."),
    ("status", "The status of an orchestration or a rollout, such as `running` or `paused`."),
    ("subject", "The name of the stalled automation, or the id of the stalled job."),
    ("transport", "The transport of a minion's session: `zeromq` or `quic`."),
    ("tree", "`files`, `pillar` or `reactor`."),
    ("version", "The version of Saltern."),
    ("waits_for", "What stalled work waits for, such as a job on an offline minion."),
    ("window", "The name of a maintenance window."),
];

const INTRODUCTION: &str = "\
Every master serves Prometheus metrics at `/metrics`, on its API port and on its Unix socket. Minions
do not export metrics. To see the current values, run this as root on a master:

```sh
curl --silent --unix-socket /run/saltern/master.sock http://localhost/metrics
```

The values are those of the master that you ask, so scrape every master. Counters start at zero when
the master starts. The backup metrics exist only on masters that have `backup_dir` set, and those
of remote write only on masters that have `statistics_remote_write` set.

The metrics with the label `rule`, `schedule`, `window` or `returner` are the exception. They come
from the cluster state, so every master reports the same values: combine them with `max`, and not
with `sum`. A rule has 13 series, a schedule has up to 13, and a returner has 8.

[Monitor a cluster](../how-to/monitoring.md) explains how to set up Prometheus, and
[Alerts](alerts.md) lists the alerting rules.
";

#[test]
fn the_metrics_reference_is_up_to_date() {
    let list = std::fs::read_to_string(page::docs_dir().join("../deploy/prometheus/metrics.txt"));
    let list = list.expect("the list of metrics");

    let mut rows = Vec::new();
    let mut used_labels = BTreeSet::new();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let [kind, name, labels, help] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line:?} needs a type, a name, labels and a help text");
        };
        assert!(help.contains(char::is_alphabetic), "describe {name} where it is registered");

        let labels: Vec<&str> = labels.trim_matches(['{', '}']).split_terminator(',').collect();
        rows.push([format!("`{name}`"), kind.to_owned(), code_list(&labels), sentence(help)]);
        used_labels.extend(labels);
    }
    assert_eq!(used_labels, BTreeSet::from(LABELS.map(|(name, _)| name)), "update LABELS");

    let mut text = begin_page("Metrics", INTRODUCTION) + "\n## Metrics of a master\n";
    text += &table(["Name", "Type", "Labels", "Description"], rows);
    text += "\n## Labels\n";
    text +=
        &table(["Label", "Meaning"], LABELS.map(|(name, text)| [format!("`{name}`"), text.into()]));

    page::assert_up_to_date("reference/metrics.md", &text);
}
