//! Tests of Apache, npm, certbot, GnuPG and PostgreSQL's clusters on the throwaway machine. The
//! tree `jepsen/salt/trees/applications` compares their ordinary work with Salt's.

use super::on_machine;
use crate::files::sandbox::{Sandbox, with};
use crate::system::assert_calls_return;
use saltern_modules::Invocation;
use serde_json::json;

#[test]
fn applications_converge_or_fail_with_the_reason() {
    on_machine("applications", "Debian", |machine| {
        apache(machine);
        clusters(machine);
        keys(machine);
        certificates(machine);
        npm(machine);
    });
}

fn apache(machine: &Sandbox) {
    machine.assert_fails("apache_site.enabled", json!({"name": "nonesuch"}), "does not exist");
    machine.assert_converges("apache_module.enabled", json!({"name": "proxy_http"}));
    machine.assert_fails("apache_module.disabled", json!({"name": "proxy"}), "proxy_http");
    machine.assert_in_sync("apache_site.enabled", json!({"name": "default"}));

    machine.sh("echo Nonsense > /etc/apache2/conf-enabled/broken.conf");
    machine.assert_call_fails("apache.modules", "Nonsense");
    assert_ne!(machine.try_call("apache.signal configtest").expect("a return").retcode, 0);
}

fn clusters(machine: &Sandbox) {
    let main = json!({"name": "main", "version": 15});
    machine.assert_converges("postgres_cluster.present", main.clone());
    machine.assert_fails("postgres_cluster.present", with(&main, json!({"port": 1})), "port 5432");

    machine.sh("mv /var/lib/postgresql/15/main /srv");
    machine.assert_fails("postgres_cluster.present", main.clone(), "has no data directory");
    machine.sh("mv /srv/main /var/lib/postgresql/15; pg_ctlcluster 15 main start");

    // None of these removes the running cluster.
    machine.assert_fails("postgres_cluster.absent", with(&main, json!({"name": null})), "name");
    let mut call = Invocation { function: "postgres.cluster_remove".into(), ..Default::default() };
    call.arguments = vec![json!(15), json!(null), json!(true)];
    saltern_modules::call(&machine.host, &call).expect_err("the name is null");
    assert_eq!(machine.call("postgres.cluster_remove 15")["retcode"], 1);
    machine.sh("ln -s /bin/false /usr/local/bin/pg_lsclusters");
    machine.assert_fails("postgres_cluster.absent", main.clone(), "pg_lsclusters failed");
    machine.sh("rm /usr/local/bin/pg_lsclusters; pg_isready");
    machine.assert_converges("postgres_cluster.absent", main);

    machine.call("postgres.cluster_create 15 other");
    assert_calls_return(machine, json!({"postgres.cluster_list": ["15/other"]}));
    machine.call("postgres.cluster_remove 15 other");
    assert_calls_return(machine, json!({"postgres.cluster_list": []}));
}

fn keys(machine: &Sandbox) {
    // The key is binary, and its file is not accessible to the user.
    let import = "gpg.import_key filename=/tmp/keys/key.gpg user=ada gnupghome=/srv/new/keys";
    let imported = machine.call(import);
    let fingerprint = imported["fingerprints"][0].as_str().expect("a fingerprint");
    machine.sh(&format!("runuser -u ada -- gpg --homedir /srv/new/keys -k {fingerprint}"));
    machine.assert_call_fails("gpg.import_key a gnupghome=/srv/new/keys", "unsafe");

    machine.sh("gpg --homedir /tmp/keys --export-secret-keys > /tmp/secret");
    assert_eq!(machine.call("gpg.import_key filename=/tmp/secret user=salt")["res"], true);
    machine.sh(&format!("gpg --homedir /etc/salt/gpgkeys -K {fingerprint}"));
    assert_eq!(machine.call("gpg.import_key nonsense")["res"], false);
}

fn certificates(machine: &Sandbox) {
    let standalone = json!({
        "name": "www.example.org",
        "email": "admin@example.org",
        "server": "https://127.0.0.1:14000/dir",
    });
    machine.assert_fails("acme.cert", with(&standalone, json!({"group": "none"})), "Group none");
    machine.assert_fails("acme.cert", standalone.clone(), "port 80");

    machine.sh("rm /etc/apache2/conf-enabled/broken.conf; systemctl stop apache2");
    assert!(machine.assert_converges("acme.cert", standalone)["new"]["not_after"].is_number());
}

fn npm(machine: &Sandbox) {
    machine.assert_fails("npm.installed", json!({"name": "nonesuch"}), "404");
    machine.assert_fails("npm.bootstrap", json!({"name": "/srv/ada/app"}), "unsafe");

    // npm lists a package whose script was interrupted, but the next run completes it.
    let alpha = json!({"name": "alpha", "user": "ada", "dir": "/srv/ada/app"});
    machine.sh("install -o ada /dev/null /tmp/kill-npm");
    machine.assert_fails("npm.installed", alpha.clone(), "npm");
    machine.sh("cd /srv/ada/app/node_modules/alpha; test ! -e built");
    machine.assert_converges("npm.installed", alpha);
    machine.sh("test -e /srv/ada/app/node_modules/alpha/built");

    let report =
        machine.run("npm.bootstrap", &json!({"name": "/srv/ada/app", "user": "ada"}), false);
    assert_eq!(report.comment, "Directory is already bootstrapped");

    // After a failure, only the packages that were attempted are installed again.
    let both =
        json!({"name": "a", "pkgs": ["alpha", "nonesuch"], "user": "ada", "dir": "/srv/ada/app"});
    machine.assert_fails("npm.installed", both.clone(), "404");
    let report = machine.run("npm.installed", &both, true);
    assert_eq!(report.comment, "Package(s) 'nonesuch' are set to be installed");

    let elsewhere = json!({"name": "@example/beta", "env": [{"npm_config_prefix": "/opt/node"}]});
    machine.assert_converges("npm.installed", elsewhere);
    machine.sh("test -e /opt/node/lib/node_modules/@example/beta/built");
}
