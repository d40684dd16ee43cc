//! Reports the two reasons for which the masters refuse to store data: a disk at its reserve, and
//! an account that has used up its quota.

use super::Api;
use saltern_api_types::{ClusterWarning, HistoryStep, HistoryStepKind, JobHistory, Resource};
use saltern_consensus::space::{DiskSpace, SpaceLevel};
use saltern_model::access::ReadScope;
use saltern_store::quota::{Account, OverQuota};
use saltern_wire::MinionId;
use saltern_wire::job::Progress;
use saltern_wire::master::MasterList;

/// The maximum number of accounts that get a warning and a series in the metrics.
const NAMED_ACCOUNTS_MAX: usize = 10;

/// The number of accounts that the warning about full disks names.
const LARGEST_ACCOUNTS: usize = 5;

/// Returns the largest accounts that are over their quotas. A client whose `scope` is limited to
/// some minions learns only about those.
pub(super) fn over_quota(api: &Api, scope: &ReadScope) -> Vec<OverQuota> {
    let is_visible = |over: &OverQuota| match over.account {
        Account::Minion(_) => MinionId::new(over.name.as_str()).is_ok_and(|id| scope.contains(&id)),
        Account::Token(_)
        | Account::Webhook(_)
        | Account::Share { .. }
        | Account::AllShares { .. } => scope.is_unrestricted(),
    };

    // The status and the metrics must stay available even if a row cannot be read.
    let all = api.consensus.tables().over_quota(api.consensus.spare_disk_bytes());
    all.unwrap_or_default().into_iter().filter(is_visible).take(NAMED_ACCOUNTS_MAX).collect()
}

/// Returns a warning for each master whose disk is at its reserve, and for each account in `scope`
/// that is over its quota.
pub(super) fn warnings(
    api: &Api,
    master_list: &MasterList,
    scope: &ReadScope,
) -> Vec<ClusterWarning> {
    let others = master_list.masters.iter().filter(|master| master.id != api.consensus.id());
    let disks = others
        .filter_map(|master| api.consensus.disk_space_of(master.id))
        .chain([api.consensus.space().disk_space()]);
    let about_disks =
        disks.filter(|disk| disk.level() > SpaceLevel::Normal).map(|disk| ClusterWarning {
            check: "disk".into(),
            text: describe_shortage(&disk),
            remedy: disk_remedy(&disk),
            about: Some(Resource::Master(disk.name.clone())),
            subject: disk.name,
            is_error: true,
        });

    let over = over_quota(api, scope);
    about_disks.chain(over.iter().map(quota_warning)).chain(usage_warning(api, scope)).collect()
}

/// Returns a warning that names the largest accounts while the disks keep returns from being
/// stored. Several accounts can cause that together, without any of them exceeding its quota.
fn usage_warning(api: &Api, scope: &ReadScope) -> Option<ClusterWarning> {
    if !scope.is_unrestricted() || api.consensus.disk_that_blocks_returns().is_none() {
        return None;
    }

    let largest: Vec<String> = (api.consensus.tables().largest_accounts(LARGEST_ACCOUNTS).iter())
        .filter(|(_, used_bytes)| used_bytes >> 20 > 0)
        .map(|(account, used_bytes)| format!("{account} ({} MiB)", used_bytes >> 20))
        .collect();
    (!largest.is_empty()).then(|| ClusterWarning {
        check: "quota".into(),
        subject: "cluster".into(),
        about: Some(Resource::Masters),
        text: format!("the disks are full, and these store the most: {}", largest.join(", ")),
        remedy: "if one of them is hostile, revoke it; see runbook/disk-full.md in the \
                 documentation"
            .into(),
        is_error: false,
    })
}

/// Adds the disk that keeps the masters from recording the minion's progress to `history`, if there
/// is such a disk and the job still waits for the minion.
pub(super) fn explain_full_disk(api: &Api, history: &mut JobHistory) {
    let is_awaited = matches!(history.state, Progress::Waiting | Progress::Accepted);
    let Some(disk) = api.consensus.disk_that_blocks_returns().filter(|_| is_awaited) else {
        return;
    };

    let text = format!(
        "the masters record no acceptances or returns, so the job may have run already: on {}, {}",
        disk.name,
        describe_shortage(&disk)
    );
    history.steps.push(HistoryStep { at: None, step: HistoryStepKind::Delivery, text });
    history.remedy = Some(disk_remedy(&disk));
}

fn describe_shortage(disk: &DiskSpace) -> String {
    format!(
        "only {} MiB of disk space is free, which is less than the reserve of {} MiB",
        disk.free_bytes >> 20,
        disk.reserve_bytes >> 20
    )
}

fn disk_remedy(disk: &DiskSpace) -> String {
    format!("free up space on {}; see runbook/disk-full.md in the documentation", disk.name)
}

fn quota_warning(over: &OverQuota) -> ClusterWarning {
    let name = &over.name;
    let revoke = |command: &str| format!("if it is hostile, run `saltern {command} {name}`");
    let (consequence, advice) = match over.account {
        Account::Minion(_) => ("the output of its jobs is dropped", revoke("key reject")),
        Account::Token(_) => ("its writes are refused", revoke("token revoke")),
        Account::Webhook(_) => ("its requests are refused", revoke("event webhook delete")),
        Account::Share { .. } => (
            "the output of its jobs on that minion is dropped",
            "if one of the two is hostile, revoke it".to_owned(),
        ),
        Account::AllShares { .. } => {
            ("its new jobs and other writes are refused", "if it is hostile, revoke it".to_owned())
        }
    };

    let minion = MinionId::new(name.clone()).ok();
    ClusterWarning {
        check: "quota".into(),
        subject: name.clone(),
        about: minion.filter(|_| matches!(over.account, Account::Minion(_))).map(Resource::Minion),
        text: format!("{over}, so {consequence}"),
        remedy: format!(
            "{advice}; otherwise {}; see runbook/quota.md in the documentation",
            over.remedy()
        ),
        is_error: true,
    }
}
