//! The `docker_container`, `docker_image`, `docker_network` and `docker_volume` states, which use
//! the Docker daemon's HTTP API.
//!
//! To find differences, Salt creates a temporary container or network and compares it with the
//! existing one, even with `test=True`. This module creates nothing during a check. It computes
//! what the daemon would create from the arguments instead.

mod compare;
pub(crate) mod compose;
mod container;
mod daemon;
mod endpoints;
mod image;
mod network;
mod settings;
mod values;
mod volume;

use crate::server_state;
use saltern_host::{CheckOutcome, Limit, StateFunction, parameters, python};

/// The features of Salt's Docker states that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::options(&["docker.machine"]).of_states(&["docker_*"]),
    Limit::options(&["docker.update_mine"]).of_states(&["docker_container.*"]),
    Limit::options(&["docker.compare_container_networks"]).of_states(&["docker_container.running"]),
    Limit::check(|query| {
        let url = python::text(&query.option("docker.url").filter(python::is_true)?);
        (!url.starts_with("unix://")).then(|| "a docker.url that is not a Unix socket".to_owned())
    })
    .of_states(&["docker_*"]),
    Limit::check(|query| {
        query
            .option("docker.version")
            .filter(|version| python::is_true(version) && *version != "auto")?;
        Some("a fixed API version in docker.version".to_owned())
    })
    .of_states(&["docker_*"]),
    Limit::arguments(&["networking_config", "platform", "use_config_proxy"])
        .of_states(&["docker_container.run", "docker_container.running"]),
    Limit::arguments(&["insecure_registry"]).of_states(&["docker_image.present"]),
    Limit::arguments(&["timeout"]).of_states(&["docker_container.stopped"]),
];

/// The Docker states.
pub const STATES: &[StateFunction] = &[
    server_state!("docker_container.absent", parameters!("name, force=False"), container::absent),
    server_state!(
        "docker_container.run",
        parameters!(
            "name, image=None, bg=False, failhard=True, replace=False, force=False, \
             skip_translate=None, ignore_collisions=False, validate_ip_addrs=True, \
             client_timeout=60, **kwargs"
        ),
        container::run,
    ),
    server_state!("docker_container.running", &settings::PARAMETERS, container::running,).on_watch(
        |host, args| CheckOutcome::or_missing_prerequisite(container::on_watch(host, args)),
    ),
    server_state!(
        "docker_container.stopped",
        parameters!(
            "name=None, containers=None, shutdown_timeout=None, unpause=False, \
             error_on_absent=True, **kwargs"
        ),
        container::stopped,
    )
    .on_watch(|host, args| CheckOutcome::or_missing_prerequisite(container::stopped(host, args))),
    server_state!(
        "docker_image.absent",
        parameters!("name=None, images=None, force=False"),
        image::absent
    ),
    server_state!(
        "docker_image.present",
        parameters!(
            "name, tag=None, build=None, load=None, force=False, insecure_registry=False, \
             client_timeout=60, dockerfile=None, !sls=None, ~base='opensuse/python', \
             ~saltenv='base', ~pillarenv=None, ~pillar=None, kwargs=None, **others"
        ),
        image::present,
    )
    .on_watch(|host, args| {
        CheckOutcome::or_missing_prerequisite(image::present(
            host,
            &args.clone().with("force", true),
        ))
    }),
    server_state!("docker_network.absent", parameters!("name"), network::absent),
    server_state!(
        "docker_network.present",
        parameters!(
            "name, skip_translate=None, ignore_collisions=False, validate_ip_addrs=True, \
             containers=None, reconnect=True, driver=None, options=None, driver_opt=None, \
             driver_opts=None, check_duplicate=True, internal=False, labels=None, \
             enable_ipv6=False, ipv6=False, attachable=False, scope=None, ingress=False, \
             ipam=None, ipam_driver=None, ipam_opts=None, ipam_pools=None, subnet=None, \
             iprange=None, ip_range=None, gateway=None, aux_addresses=None, aux_address=None, **kwargs"
        ),
        network::present,
    ),
    server_state!("docker_volume.absent", parameters!("name, ~driver=None"), volume::absent),
    server_state!(
        "docker_volume.present",
        parameters!("name, driver=None, driver_opts=None, force=False"),
        volume::present
    ),
];
