//! Tests of the Docker states against Debian's Docker daemon and a registry, on the throwaway
//! machine.

use super::{on_machine, test_provider, trigger_watch};
use crate::files::sandbox::{Sandbox, with};
use serde_json::json;

#[test]
fn docker_gets_images_containers_and_networks() {
    test_provider("docker", "Debian", |machine| {
        images(machine);
        containers(machine);
        networks(machine);
    });
}

/// Checks that images are built, pulled, loaded from a file and removed.
fn images(machine: &Sandbox) {
    // The Dockerfile `Recipe` stores the build argument `V` in the image, so each value gives
    // another image.
    machine.sh(r"mkdir app; printf 'FROM base\nARG V\nENV V=$V\n' > app/Recipe");
    let app = json!({"name": "localhost:5000/app", "tag": 1});
    let build = |version| {
        with(
            &app,
            json!({
                "build": machine.real_path("/app"),
                "dockerfile": "Recipe",
                "kwargs": {"buildargs": {"V": version}},
            }),
        )
    };

    // A watched change builds the image again, and reports a change only if the result differs.
    machine.assert_converges("docker_image.present", build(1));
    assert_eq!(trigger_watch(machine, "docker_image.present", &build(1)), json!({}));
    assert_ne!(trigger_watch(machine, "docker_image.present", &build(2)), json!({}));

    // A removed image is pulled from the registry. A file can be loaded only if it holds one image.
    machine.sh("docker push localhost:5000/app:1; docker save base > srv/one; \
                docker save base localhost:5000/app > srv/two");
    machine.assert_converges("docker_image.absent", json!({"name": "localhost:5000/app:1"}));
    machine.assert_converges("docker_image.present", app);
    machine.assert_converges("docker_image.present", json!({"name": "copy", "load": "salt://one"}));
    machine.assert_fails(
        "docker_image.present",
        json!({"name": "other", "load": "salt://two"}),
        "or an archive with exactly one image",
    );
    machine.sh("docker rmi localhost:5000/app:1");
}

/// Checks that containers are compared with their state and replaced only when they differ.
fn containers(machine: &Sandbox) {
    let running = "docker_container.running";

    // A container that was started by hand is in sync with a state that has the same options.
    machine.sh("docker run -d --name web -p 80:80 -v /srv:/srv -e A=1 --cap-drop mknod base");
    let web = json!({
        "name": "web",
        "image": "base",
        "publish": "80:80",
        "binds": "/srv:/srv",
        "env": "A=1",
        "cap_drop": "MKNOD",
    });
    machine.assert_in_sync(running, web.clone());

    // Simulate the temporary container that a killed run leaves behind.
    machine.sh("docker create --name web.saltern-new base");

    // An invalid new configuration must leave the existing container running.
    for (mistake, expected_error) in [
        (json!({"memory": 1}), "rejected the request with HTTP status 400"),
        (json!({"image": "localhost:5000/nonesuch"}), "not found"),
        (json!({"networks": ["nonesuch"]}), "create it first with a docker_network.present"),
    ] {
        machine.assert_fails(running, with(&web, mistake), expected_error);
        machine.assert_in_sync(running, web.clone());
    }

    // A changed configuration replaces the container. So does removing an option.
    let new_options = json!({
        "image": "localhost:5000/app:1",
        "env": {"A": "é \"\\\n"},
        "rm": true,
        "entrypoint": "/bin/serve",
        "labels": "plain",
        "healthcheck": {"test": "true"},
        "memory": "64m",
        "mounts": [{"type": "tmpfs", "target": "/a"}],
    });
    machine.assert_converges(running, with(&web, new_options));
    machine.assert_converges(running, web.clone());
    let linked = json!({"name": "linked", "image": "base", "links": "web:www", "read_only": true});
    machine.assert_converges(running, linked.clone());
    let changes = machine.assert_converges(running, with(&linked, json!({"read_only": null})));
    assert_eq!(
        changes["container"],
        json!({"HostConfig": {"ReadonlyRootfs": {"old": true, "new": null}}})
    );
    machine.assert_fails(
        running,
        with(&linked, json!({"command": "nonesuch"})),
        "executable file not found",
    );

    // A watched change sends the signal in `watch_action`, or else replaces the container.
    trigger_watch(machine, running, &with(&web, json!({"watch_action": "SIGHUP"})));
    machine.sh("until docker logs web | grep reloaded; do sleep 0.1; done");
    assert!(trigger_watch(machine, running, &web)["container_id"]["removed"].is_array());

    // A name must not be mistaken for the prefix of a container's ID.
    machine.assert_in_sync(
        "docker_container.absent",
        json!({"name": &machine.sh("docker ps -q")[..2], "force": true}),
    );
}

/// Checks that networks are created, changed and removed, and that containers stay connected.
fn networks(machine: &Sandbox) {
    let back = json!({"name": "back", "subnet": "10.9.0.0/24"});
    let db = json!({
        "name": "db",
        "image": "base",
        "networks": [{"back": {"aliases": "store", "ipv4_address": "10.9.0.7"}}],
    });
    machine.assert_converges("docker_network.present", back.clone());
    machine.assert_converges("docker_container.running", db.clone());
    machine.assert_converges("docker_network.present", with(&back, json!({"containers": ["web"]})));
    machine.assert_converges("docker_network.present", with(&back, json!({"internal": true})));
    machine.assert_fails(
        "docker_network.present",
        with(&back, json!({"subnet": "nonsense"})),
        "The Docker daemon rejected the request",
    );
    machine.assert_in_sync("docker_container.running", db);
    machine.assert_converges("docker_network.absent", json!({"name": "back"}));
    machine.assert_fails(
        "docker_network.absent",
        json!({"name": "bridge"}),
        "it is built into Docker",
    );
}

#[test]
fn docker_gets_volumes_single_runs_and_compose_projects() {
    on_machine("docker", "Debian", |machine| {
        let volume = json!({"name": "data"});
        machine.assert_converges("docker_volume.present", volume.clone());
        machine.assert_fails(
            "docker_volume.present",
            with(&volume, json!({"driver": "a"})),
            "force",
        );

        // Each run adds a line to a file in the volume, and prints the file.
        let job = json!({
            "name": "job",
            "image": "base",
            "binds": "data:/data",
            "command": "sh -c 'sleep 1; echo ran >> /data/log; cat /data/log >&2; exit 3'",
        });
        assert_eq!(machine.run("docker_container.run", &job, true).result, None);
        machine.assert_fails("docker_container.run", job.clone(), "return code of 3");
        machine.assert_fails("docker_container.run", job.clone(), "`replace: True`");
        machine.assert_fails("docker_volume.absent", volume.clone(), "in use");

        let again = with(&job, json!({"replace": true, "failhard": false, "rm": true}));
        let report = machine.run("docker_container.run", &again, false);
        assert_eq!((report.result, &report.changes["Logs"]), (Some(true), &json!("ran\nran")));
        machine.assert_converges("docker_volume.absent", volume);

        let server = json!({"name": "job", "image": "base", "bg": true, "replace": true});
        assert_eq!(machine.run("docker_container.run", &server, false).result, Some(true));
        machine.assert_fails("docker_container.run", server, "`force: True`");

        // The project's image is only in the registry.
        machine.sh("apt-get -qq install --no-install-recommends docker-compose
             image=localhost:5000/shop; docker tag base $image; docker push $image
             docker rmi $image
             mkdir /srv/shop; cd /srv/shop
             echo \"services: {web: {image: '$image'}, db: {image: x}}\" > docker-compose.yml");
        machine.call("dockercompose.pull /srv/shop web");
        machine.sh("docker inspect localhost:5000/shop");
        machine.call("dockercompose.up /srv/shop/docker-compose.yml web");
        machine.sh("docker ps | grep shop.web");
        machine.assert_call_fails("dockercompose.up /srv/shop mail", "mail");
    });
}
