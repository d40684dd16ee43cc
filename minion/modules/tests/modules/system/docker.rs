//! Tests of the Docker states against a daemon that refuses some requests.

use super::host;
use serde_json::json;

/// Installs a stand-in for `curl`, whose daemon has the containers `a` and `b` in the network
/// `back`. It appends each change to the file `log`, and refuses those that the file `refused` has.
const DAEMON: &str = r#"cat > usr/bin/curl <<'END'
#!/bin/sh
cd "$(dirname "$0")/../.."
for url; do :; done
container() {
    printf '{"Id": "%s", "Name": "/%s", "NetworkSettings": {"Networks": {"back": {}}}}' $1 $1
}
case $url in
*/networks/back) printf '{"Id": "1", "Name": "back"}\n200'; exit ;;
*all=true) printf '[%s, %s]\n200' "$(container a)" "$(container b)"; exit ;;
*/json) container "$(basename "${url%/json}")"; printf '\n200'; exit ;;
*/networks/1) change=delete ;;
*) change="${url##*/} $(tr -d '\\"' | sed -n 's/.*Container:\(.\).*/\1/p')" ;;
esac
echo "$change" >> log
if grep -qx "$change" refused; then printf 'no %s\n403' "$change"; else printf '\n200'; fi
END
chmod +x usr/bin/curl"#;

#[test]
fn containers_are_connected_again_if_their_network_cannot_be_removed() {
    let host = host("Debian", DAEMON);
    let all = "disconnect a,disconnect b,delete,connect a,connect b";

    for (refused, error, requests) in [
        ("delete", "no delete", all),
        ("'disconnect b'", "no disconnect b", "disconnect a,disconnect b,connect a"),
        ("delete 'connect b'", "could not be connected again", &*format!("{all},connect b")),
    ] {
        host.sh(&format!("printf '%s\\n' {refused} > refused; : > log"));

        host.assert_fails("docker_network.absent", json!({"name": "back"}), error);

        assert_eq!(host.sh("paste -sd, log"), requests);
    }
}
