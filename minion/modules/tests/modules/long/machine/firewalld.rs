//! Tests of the `firewalld` states against the real daemon, on the throwaway machine. The tree
//! `jepsen/salt/trees/firewalld` compares the ordinary cases and the functions with Salt.

use super::on_machine;
use crate::files::sandbox::with;
use serde_json::json;

#[test]
fn entries_that_firewalld_rewrites_converge_and_survive_pruning() {
    on_machine("firewalld", "Debian", |machine| {
        let active = |list: &str| machine.sh(&format!("firewall-cmd --zone=office --list-{list}"));
        let ports = json!(["http/tcp", "81/tcp", "90-82/tcp"]);
        machine.assert_converges("firewalld.service", json!({"name": "shop", "ports": ports}));

        let zone = json!({
            "name": "office",
            "ports": ports,
            "port_fwd": ["ssh:2222:tcp:2001:db8::1"],
            "sources": ["02:00:00:ab:cd:ef"],
            "rich_rules": [
                "rule accept log prefix='the web' limit value=3/minute port protocol=tcp port=443 \
                 source not address=192.0.2.0/24 family=ipv4 priority=0",
            ],
            "prune_ports": true,
            "prune_port_fwd": true,
            "prune_sources": true,
            "prune_rich_rules": true,
        });
        machine.assert_converges("firewalld.present", zone.clone());
        assert_eq!(active("ports"), "80/tcp 81/tcp 82-90/tcp");
        assert!(active("rich-rules").contains(r#"source NOT address="192.0.2.0/24""#));

        let zone = with(&zone, json!({"ports": ["85/tcp"]}));
        machine.assert_converges("firewalld.present", zone.clone());
        assert_eq!(active("ports"), "85/tcp");

        // An invalid entry fails the state, and opens nothing.
        let wider = with(&zone, json!({"ports": ["23/tcp"]}));
        for (arguments, error) in [
            (json!({"block_icmp": ["ping"]}), "INVALID_ICMPTYPE"),
            (json!({"rich_rules": ["rule origin address=192.0.2.1 drop"]}), "INVALID_RULE"),
            (json!({"services": ["nonesuch"]}), "INVALID_SERVICE"),
            (json!({"ports": [23]}), "write it like"),
            (json!({"prune_services": "Flase"}), "must be true or false"),
            (json!({"source": ["192.0.2.1"]}), "unknown argument"),
        ] {
            machine.assert_fails("firewalld.present", with(&wider, arguments), error);
        }
        machine.call("firewalld.reload_rules");
        assert_eq!(active("ports"), "85/tcp");
    });
}
