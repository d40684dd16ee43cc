//! The driver `ec2` against moto, which checks the signature of every request.

use super::{Cloud, Provider, check_failures};
use anyhow::Context;
use saltern_system::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;

const APPLY: &str = "saltern machine apply map --island test --async";

/// Starts moto, and a cluster with the provider `aws` and the profile `web`. Also returns the ids
/// of the objects in moto's account.
async fn start(masters: usize) -> anyhow::Result<(Provider, Cloud, Value)> {
    let (aws, account) = Provider::start("ec2_cloud.py")?;
    let cloud = Cloud::start(masters).await?;

    let web = json!({
        "provider": "aws",
        "image": account["image"],
        "size": "t3.small",
        "minion_preinstalled": true,
    });
    cloud.write("cloud.providers", &json!({"aws": account["provider"]}).to_string())?;
    cloud.write("cloud.profiles", &json!({"web": web}).to_string())?;
    cloud.run("mkdir cloud.providers.d cloud.profiles.d")?;
    Ok((aws, cloud, account))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_instances_are_created_once_although_answers_are_lost() -> anyhow::Result<()> {
    let (mut aws, cloud, _) = start(3).await?;
    let names: Vec<String> = (1..=50).map(|number| format!("web-{number:02}")).collect();
    cloud.write("map", &json!({"web": names}).to_string())?;

    // No listing shows the new instances, so only the client token can prevent duplicates.
    let faults =
        ["drop", "none", "5xx", "none", "none", "drop", "none", "throttle", "none", "none"];
    aws.call(json!(["inject", "RunInstances", faults.repeat(5)]))?;
    aws.call(json!(["hide_new_instances", true]))?;
    let clock = SystemClock::new();
    cloud.check(APPLY, 0, &["50 created"])?;
    let elapsed = clock.monotonic();
    let load = cloud.run("cut -d' ' -f1 /proc/loadavg")?;
    let requests = aws.requests()?;
    assert_eq!(aws.names()?, names);

    // Applying again changes nothing, whether the listing lags or has its three pages.
    cloud.check(APPLY, 0, &["50 unchanged"])?;
    aws.call(json!(["hide_new_instances", false]))?;
    aws.call(json!(["inject", "DescribeInstances", ["none", "drop", "throttle"]]))?;
    cloud.check(APPLY, 0, &["50 unchanged"])?;
    assert_eq!(aws.requests()?["RunInstances"], requests["RunInstances"]);

    // One namesake has no tag, and one has the same machine id but belongs to another cluster.
    let mut tags = aws.instance("web-02")?["Tags"].take();
    let (_, id) = tags["saltern"].as_str().and_then(|tag| tag.split_once('/')).context("no tag")?;
    tags["saltern"] = format!("{}/{id}", "0".repeat(32)).into();
    aws.call(json!(["add_instance", {"Name": "web-01"}]))?;
    aws.call(json!(["add_instance", tags]))?;
    cloud.check("saltern machine destroy --island test --yes", 0, &["50 destroyed"])?;
    assert_eq!(aws.names()?, ["web-01", "web-02"]);

    let count: u64 =
        requests.as_object().context("no map")?.values().filter_map(Value::as_u64).sum();
    let baseline = aws.call(json!(["replay", count, 10]))?.as_f64().context("no duration")?;
    println!(
        "50 instances: {elapsed:.1?} at load {load}; plain curl: {baseline:.1}s for {requests}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_fails_only_its_machine_and_reveals_no_credential() -> anyhow::Result<()> {
    let (mut aws, cloud, account) = start(1).await?;
    let role = "use-instance-role-credentials";
    let endpoint = &account["provider"]["endpoint"];
    let providers = json!({
        "role": {"extends": "aws", "id": role, "key": role, "metadata_endpoint": endpoint},
        "wrong": {"extends": "aws", "key": "a-wrong-key"},
    });
    cloud.write("cloud.providers.d/more.conf", &providers.to_string())?;
    cloud.write(
        "cloud.profiles.d/more.conf",
        "{role: {extends: web, provider: role}, wrong: {extends: web, provider: wrong}}",
    )?;
    let map = "
web:
  - image: {image: ami-00000000}
  - size: {size: t3.enormous}
  - quota: {size: m5.24xlarge}
  - by-key
role: [by-role]
wrong: [credentials]";
    cloud.write("map", map)?;
    aws.call(json!(["watch_command_lines"]))?;

    check_failures(
        &cloud,
        &[
            ("image", "InvalidAMIID.NotFound: The image id"),
            ("size", "The instance type 't3.enormous' does not exist"),
            ("quota", "VcpuLimitExceeded: You have requested more"),
            ("credentials", "AuthFailure: AWS was not able to validate"),
        ],
    )?;
    assert_eq!(aws.names()?, ["by-key", "by-role"]);
    aws.check_secrecy(&cloud, "VcpuLimitExceeded")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_has_what_its_profile_says_and_can_be_stopped() -> anyhow::Result<()> {
    let (mut aws, cloud, account) = start(1).await?;
    let profiles = json!({
        "named": {
            "extends": "web",
            "image": "debian-*",
            "keyname": "operators",
            "iam_profile": "web",
            "subnetname": "private",
            "securitygroupname": "web",
            "ebs_optimized": true,
            "tag": {"Team": "R&D \"é\" +1"},
            "block_device_mappings": [{"DeviceName": "/dev/sda1", "Ebs.VolumeSize": 30}],
            "del_root_vol_on_destroy": true,
            "volumes": [{"device": "/dev/sdf", "size": 5}],
        },
        "wired": {"extends": "web", "network_interfaces": [
            {"DeviceIndex": 0, "SubnetId": account["subnet"], "PrivateIpAddress": "10.0.0.77"},
        ]},
        "zoned": {
            "extends": "web", "availability_zone": "eu-west-1b", "termination_protection": true,
        },
    });
    cloud.write("cloud.profiles.d/more.conf", &profiles.to_string())?;
    cloud.write("map", "{named: [a], wired: [b], zoned: [c]}")?;
    cloud.run(APPLY)?;

    let instance = aws.instance("a")?;
    assert_eq!(instance["ImageId"], account["image"]);
    assert_eq!(instance["SubnetId"], account["subnet"]);
    assert_eq!(instance["SecurityGroups"][0]["GroupId"], account["group"]);
    assert_eq!(instance["KeyName"], "operators");
    assert_eq!(instance["EbsOptimized"], true);
    assert_eq!(instance["Tags"]["Team"], profiles["named"]["tag"]["Team"]);
    assert!(instance["IamInstanceProfile"].to_string().contains("instance-profile/web"));
    let volumes = aws.call(json!(["volumes", instance["InstanceId"]]))?;
    assert_eq!(volumes, json!({"/dev/sda1": [30, true], "/dev/sdf": [5, false]}));
    assert_eq!(aws.instance("c")?["Placement"]["AvailabilityZone"], "eu-west-1b");
    cloud.check("saltern machine list", 0, &["10.0.0.77"])?;

    for (verb, state) in [("stop", "stopped"), ("start", "running")] {
        cloud.run(&format!("saltern machine {verb} a"))?;
        assert_eq!(aws.instance("a")?["state"], state);
    }

    aws.call(json!(["inject", "TerminateInstances", ["drop", "throttle"]]))?;
    cloud.check("saltern machine destroy --island test --yes", 1, &["OperationNotPermitted"])?;
    assert_eq!(aws.names()?, ["c"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_that_changes_between_attempts_creates_no_second_instance() -> anyhow::Result<()>
{
    let (mut aws, cloud, _) = start(1).await?;
    aws.call(json!(["hide_new_instances", true]))?;
    aws.call(json!(["inject", "RunInstances", vec!["drop"; 100]]))?;
    let mut create = cloud.spawn("saltern machine create web a --async")?;
    cloud.retry("grep 'has not answered' output")?;

    // A job that has read the old profile must not get an answer, so one more is dropped.
    cloud.run("sed -i s/t3.small/t3.large/ cloud.profiles")?;
    aws.call(json!(["inject", "RunInstances", ["drop"]]))?;
    cloud.retry("grep 'does not list the new instance yet' output")?;
    aws.call(json!(["hide_new_instances", false]))?;

    assert!(create.wait().await?.success());
    assert_eq!(aws.names()?, ["a"]);
    Ok(())
}
