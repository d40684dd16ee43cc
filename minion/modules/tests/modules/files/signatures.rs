//! Tests of `sig_backend: asymmetric`, with keys and signatures from `openssl`.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const MANAGED: &str = "file.managed";

/// A script that signs `srv/f` with three kinds of key. The RSA signature is in base64.
const SIGNED: &str = "cd srv; echo content > f
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out ec
    openssl genpkey -algorithm RSA -out rsa
    openssl genpkey -algorithm ED25519 -out ed
    for key in ec rsa ed; do openssl pkey -in $key -pubout -out $key.pub; done
    openssl dgst -sha256 -sign ec -out ec.sig f
    openssl dgst -sha256 -sign rsa -sigopt rsa_padding_mode:pss f | base64 > rsa.sig
    openssl pkeyutl -sign -inkey ed -rawin -in f -out ed.sig";

#[test]
fn a_source_needs_signatures_by_the_required_keys() {
    let host = Sandbox::new(SIGNED);
    let keys = json!([host.sh("cat srv/ec.pub"), "/srv/rsa.pub", "salt://ed.pub"]);
    let file = json!({
        "name": "/f", "source": "salt://f", "sig_backend": "asymmetric", "signature": "salt://ed.sig",
    });
    host.assert_fails_unchanged(MANAGED, file.clone(), "the asymmetric backend needs a detached");

    let by_all = with(&file, json!({"signed_by_all": keys}));
    host.assert_fails_unchanged(MANAGED, by_all.clone(), "was not made with the required keys");
    host.assert_converges(MANAGED, with(&file, json!({"name": "/g", "signed_by_any": keys})));

    let signatures = json!(["salt://ec.sig", "salt://rsa.sig", "salt://ed.sig"]);
    host.assert_converges(MANAGED, with(&by_all, json!({"signature": signatures})));

    host.sh("echo forged > srv/f");
    let forged = with(&file, json!({"signed_by_any": keys, "signature": signatures}));
    host.assert_fails_unchanged(MANAGED, forged, "The signature could not be verified");
}
