//! Fuzz targets for pillar rendering and secret masking. They cover the input that minions, pillar
//! authors and external sources control, and arbitrary text around a secret.

use super::hostile::{GPG_PILLAR, INCLUDE_INJECTIONS, render_pillar_with_grain};
use saltern_sls::data::{load, pack, unpack};
use saltern_sls::secrets::{MASK, Secrets};
use saltern_sls::{check_sops_keys, check_syntax};
use saltern_wire::pillar::check_secret;
use saltern_wire::testing::fuzz::Limits;
use serde_json::json;

/// The resource limits for fuzz targets that parse YAML. Aliases can expand even a short document
/// to 32 MiB, and these targets hold up to four copies of it, hence 128 MiB.
const YAML_LIMITS: Limits = Limits { bytes: 128 << 20, ..Limits::DECODER };

#[test]
fn fuzz_grain() {
    saltern_wire::fuzz!("grain", YAML_LIMITS, |bytes: &[u8]| {
        let grain = String::from_utf8_lossy(bytes);
        let files = INCLUDE_INJECTIONS
            .into_iter()
            .map(|(path, text, _)| (path, text))
            .chain([("a.sls", GPG_PILLAR)]);
        let pillars: String = files
            .filter_map(|(path, text)| {
                Some(render_pillar_with_grain(path, text, &grain).ok()?.to_string())
            })
            .collect();
        assert!(!pillars.contains("LOOT") || grain.contains("LOOT"), "{pillars}");
        !pillars.is_empty()
    });
}

#[test]
fn fuzz_yaml() {
    saltern_wire::fuzz!("yaml", YAML_LIMITS, |bytes: &[u8]| {
        let Ok(data) = load(&String::from_utf8_lossy(bytes), true) else { return false };
        // Pack and unpack twice, as the data travels from the worker to the master and on to the
        // minion.
        let at_master = unpack(&pack(&data));
        assert_eq!(unpack(&pack(&at_master)).len(), at_master.len());
        true
    });
}

#[test]
fn fuzz_word() {
    saltern_wire::fuzz!("word", YAML_LIMITS, |bytes: &[u8]| {
        let words = [String::from_utf8_lossy(bytes).into_owned()];
        saltern_wire::function::Invocation::read_words(saltern_sls::SALT_WORDS, "test.arg", &words)
            .is_ok()
    });
}

#[test]
fn fuzz_template() {
    saltern_wire::fuzz!("template", |bytes: &[u8]| check_syntax("a.sls", bytes).is_ok());
}

#[test]
fn fuzz_sops() {
    saltern_wire::fuzz!("sops", |bytes: &[u8]| check_sops_keys(&String::from_utf8_lossy(bytes))
        .is_ok());
}

/// Checks that masking removes a secret from any surrounding text and loses no map entry. Each
/// input has the form `secret|surrounding text`.
#[test]
fn fuzz_masking() {
    saltern_wire::fuzz!("masking", |bytes: &[u8]| {
        let input = String::from_utf8_lossy(bytes);
        // Skip secrets that contain a parenthesis. The replacement text `(secret)` has parentheses
        // too, so masking could create such a secret by accident.
        let is_testable =
            |secret: &str| check_secret(secret).is_ok() && !secret.contains(['(', ')']);
        let Some((secret, around)) =
            input.split_once('|').filter(|(secret, _)| is_testable(secret))
        else {
            return false;
        };

        let secrets = Secrets::default();
        secrets.set_named([("s".into(), secret.into())].into());
        for spelling in [secret.to_owned(), json!(secret).to_string()] {
            let masked = secrets.mask(&[around, spelling.as_str(), around, secret].concat());
            assert!(
                masked.contains(MASK)
                    && !masked.contains(secret.trim())
                    && !masked.contains(&spelling),
                "{masked}"
            );
        }

        // Masking the keys of a map must not make two of them collide.
        let mut map = json!({MASK: 1, secret: 2, "(secret 2)": 3, around: 4});
        let entries = map.as_object().map(|map| map.len());
        secrets.mask_json(&mut map);
        assert_eq!(map.as_object().map(|map| map.len()), entries, "{map}");
        true
    });
}
