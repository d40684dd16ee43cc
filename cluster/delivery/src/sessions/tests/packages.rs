//! Tests of the call with which a minion reports its packages.

use super::*;
use saltern_wire::Ordinal;
use saltern_wire::packages::{
    InstalledPackage, InvalidReport, InventoryProblem, PackageCall, PackageReport, PackageVerdict,
    PreparedReport,
};

/// Returns the call of a host whose only package is `name`.
fn call(name: &str, stored: Option<&PackageVerdict>) -> PackageCall {
    let installed = vec![InstalledPackage { name: name.into(), ..InstalledPackage::default() }];
    let report = PackageReport { installed, updates: Some(Vec::new()), ..PackageReport::default() };
    PreparedReport::new(&report).expect("valid").call(Duration::ZERO, stored)
}

async fn send(minion: &mut Minion, call: PackageCall) -> Result<CallResponse, CallError> {
    minion.call(Call::Packages(Box::new(call))).await.1
}

async fn compare(minion: &mut Minion, name: &str) -> PackageVerdict {
    let response = send(minion, call(name, None)).await;
    let Ok(CallResponse::Packages(verdict)) = response else { panic!("{response:?}") };
    verdict
}

fn stored_problem(cluster: &SessionTestCluster) -> Option<InventoryProblem> {
    let replica = cluster.masters[0].consensus.replica();
    replica.tables().package_summary(Ordinal(1)).expect("readable").problem
}

#[tokio::test(start_paused = true)]
async fn a_new_list_every_second_is_stored_once_a_minute() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web").await;
    let consensus = &cluster.masters[0].consensus;
    let proposed = consensus.proposed_commands().len();

    for second in 0..90 {
        let name = format!("package-{second}");
        let stored = compare(&mut minion, &name).await;
        let response = send(&mut minion, call(&name, Some(&stored))).await;

        assert!(matches!(response, Ok(_) | Err(CallError::Busy { .. })), "{response:?}");
        assert_eq!(compare(&mut minion, &name).await.is_stored, response.is_ok());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let late = send(&mut minion, call("late", Some(&PackageVerdict::default()))).await;

    assert_eq!(late, Ok(CallResponse::Done));
    assert_eq!(consensus.proposed_commands().len(), proposed + 2);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_report_is_refused_and_the_reason_is_stored() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web").await;
    let mut hostile = call("ssh", Some(&PackageVerdict::default()));
    hostile.report.as_mut().expect("a report").details.running_kernel = "\u{1b}[2J".into();

    let refusal = send(&mut minion, hostile).await;

    let problem = InventoryProblem::Invalid(InvalidReport::Messages);
    assert_eq!(refusal, Err(CallError::Invalid(problem.to_string())));
    assert_eq!(stored_problem(&cluster), Some(problem));
}

#[tokio::test(start_paused = true)]
async fn a_minion_over_its_quota_stores_no_list_of_packages() {
    let (cluster, mut minion) = quota::over_quota().await;

    let refusal = send(&mut minion, call("ssh", Some(&PackageVerdict::default()))).await;

    assert!(matches!(refusal, Err(CallError::Invalid(_))), "{refusal:?}");
    assert_eq!(stored_problem(&cluster), Some(InventoryProblem::OverQuota));
    assert_eq!(compare(&mut minion, "ssh").await.installed, None);
}
