//! Tests of the `nftables` states and functions, with the real `nft` in a network namespace.

use super::host;
use crate::files::sandbox::{Sandbox, with};
use serde_json::{Value, json};
use std::io::Read;
use std::process::{Command, Stdio};

/// Runs `scenario` on a host whose `nft` works in a new network namespace. That has the table
/// `inet filter` with the chain `input`.
fn with_firewall(scenario: impl FnOnce(&Sandbox)) {
    saltern_skip::unless_root();
    saltern_skip::unless_probe("nftables in a namespace", "unshare --net nft add table inet a");

    // The namespace exists once the shell has printed a line, and until its input is closed.
    let mut holder = Command::new("unshare")
        .args(["--net", "sh", "-c", "echo; cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("started");
    holder.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("a namespace");

    let script = format!(
        r#"for tool in nft ip unshare; do
             printf '#!/bin/sh\nexec nsenter -n -t {} %s "$@"\n' $tool > usr/bin/$tool
           done
           chmod +x usr/bin/*"#,
        holder.id()
    );
    let host = host("Debian", &script);
    host.assert_converges("nftables.table_present", json!({"name": "filter", "family": "inet"}));
    host.assert_converges("nftables.chain_present", input_chain());

    scenario(&host);
    holder.wait().expect("ended");
}

fn input_chain() -> Value {
    json!({
        "name": "input",
        "family": "inet",
        "table_type": "filter",
        "hook": "input",
        "priority": 0,
    })
}

/// Returns the arguments of a rule in the chain `input`, which accepts by default.
fn rule(arguments: Value) -> Value {
    with(&json!({"name": "a", "family": "inet", "chain": "input", "jump": "accept"}), arguments)
}

/// Returns the rules of the chain `input`, one on each line.
fn rules(host: &Sandbox) -> String {
    host.sh(r"usr/bin/nft -s list chain inet filter input | sed -n '/hook/d; s/^\t\t//p'")
}

#[test]
fn a_rule_that_nft_lists_in_other_words_is_added_once_and_can_be_deleted() {
    with_firewall(|host| {
        // The table refers to an interface that the namespace for comparing lacks.
        host.sh("usr/bin/ip link add lan type bridge; usr/bin/nft 'table inet filter {
                 set friends { type ipv4_addr; elements = { 192.0.2.1 }; }
                 chain other { iif lan accept; }; }'");

        for (arguments, listed) in [
            (json!({"if": "eth*", "counter": true}), r#"iifname "eth*" counter accept"#),
            (json!({"of": r#"\"eth0\""#}), r#"oifname "eth0" accept"#),
            (json!({"proto": "tcp", "dports": "443,80"}), "tcp dport { 80, 443 } accept"),
            (json!({"proto": "udp", "sport": "1:9", "jump": "DROP"}), "udp sport 1-9 drop"),
            (json!({"connstate": "RELATED,NEW"}), "ct state { related, new } accept"),
            (json!({"source": "192.0.2.1/32"}), "ip saddr 192.0.2.1 accept"),
            (json!({"daddr": "2001:DB8:0::1"}), "ip6 daddr 2001:db8::1 accept"),
            (json!({"saddr": "@friends", "jump": "goto other"}), "ip saddr @friends goto other"),
            (json!({"proto": "udp"}), "meta l4proto udp accept"),
        ] {
            host.assert_converges("nftables.append", rule(arguments.clone()));
            assert_eq!(rules(host), listed);

            host.assert_converges("nftables.delete", rule(arguments));
            assert_eq!(rules(host), "");
        }
        assert_eq!(host.call("nftables.check filter other 'iif lan accept' inet")["result"], true);
    });
}

#[test]
fn a_narrower_rule_does_not_count_as_the_declared_one() {
    with_firewall(|host| {
        host.assert_converges("nftables.append", rule(json!({"if": "lo", "jump": "drop"})));
        host.assert_converges("nftables.append", rule(json!({"jump": "drop"})));

        let handle = &host.call("nftables.get_rule_handle filter input drop inet")["handle"];
        host.assert_converges("nftables.insert", rule(json!({"position": handle})));

        assert_eq!(rules(host), "iifname \"lo\" drop\naccept\ndrop");
    });
}

#[test]
fn an_argument_that_cannot_be_obeyed_adds_no_rule() {
    with_firewall(|host| {
        for (arguments, error) in [
            (json!({"in-interface": "lo"}), "the argument 'in-interface'"),
            (json!({"match": "limit"}), "the argument 'match'"),
            (json!({"match": "state"}), "the argument 'match'"),
            (json!({"source": null}), "source needs a value"),
            (json!({"proto": "tcp", "dports": []}), "dports needs a value"),
            (json!({"dport": 22}), "needs proto"),
            (json!({"saddr": "192.0.2.1", "source": "192.0.2.2"}), "cannot be used together"),
            (json!({"if": "lo accept #", "source": "192.0.2.1"}), "only in double quotes"),
            (json!({"jump": "accept; flush ruleset"}), "only in double quotes"),
            (json!({"jump": "permit"}), "syntax error"),
            (json!({"chain": "missing"}), "does not exist"),
        ] {
            host.assert_fails("nftables.append", rule(arguments), error);
        }
        assert_eq!(rules(host), "");
    });
}

#[test]
fn all_copies_of_a_rule_are_deleted() {
    with_firewall(|host| {
        host.sh("for v in accept drop accept; do usr/bin/nft add rule inet filter input $v; done");

        host.assert_fails("nftables.delete", rule(json!({"position": 99})), "not 99");
        host.assert_converges("nftables.delete", rule(json!({})));
        assert_eq!(rules(host), "drop");

        host.call("nftables.delete filter input rule=drop family=inet");
        assert_eq!(rules(host), "");
    });
}

#[test]
fn an_existing_chain_fails_with_another_hook_and_warns_with_another_priority() {
    with_firewall(|host| {
        let moved = with(&input_chain(), json!({"hook": "forward"}));
        host.assert_fails("nftables.chain_present", moved, "without the hook forward");

        let later = with(&input_chain(), json!({"priority": 5}));
        host.assert_in_sync("nftables.chain_present", later.clone());
        let warnings = host.run("nftables.chain_present", &later, false).warnings;
        assert!(warnings.concat().contains("keeps its priority 0"), "{warnings:?}");
    });
}

#[test]
fn saved_rules_restore_what_the_other_states_remove() {
    with_firewall(|host| {
        let table = json!({"name": "filter", "family": "inet"});
        let chain = with(&table, json!({"chain": "input"}));
        host.sh("mkdir etc/nftables");
        host.assert_converges("nftables.append", rule(json!({"connstate": "new"})));
        let policy = with(&chain, json!({"policy": "DROP", "save": true}));
        host.assert_converges("nftables.set_policy", policy);

        host.assert_fails("nftables.flush", with(&table, json!({"chain": null})), "chain");
        host.assert_converges("nftables.flush", chain.clone());
        host.assert_converges("nftables.chain_absent", with(&table, json!({"name": "input"})));
        host.assert_converges("nftables.table_absent", table);
        host.assert_fails("nftables.flush", chain.clone(), "does not exist");
        host.assert_in_sync("nftables.flush", with(&chain, json!({"ignore_absence": true})));

        host.sh("usr/bin/nft -f etc/nftables/salt-all-in-one.nft");
        assert_eq!(rules(host), "ct state new accept");
        assert_eq!(host.call("nftables.get_policy filter input inet"), "drop");
    });
}
