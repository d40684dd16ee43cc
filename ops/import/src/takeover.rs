//! The options of a Salt master that keep the gateway from taking over its stock minions. The
//! import of keys refuses them, and the conversion reports them.

use saltern_config_loader::salt::{self, Role};
use saltern_salt_config::SaltConfig;

/// The options of a Salt master that must have their defaults, each with the reason and the remedy.
const OBSTACLES: [(&str, &str); 4] = [
    ("transport", "the gateway speaks only ZeroMQ; give the minions `transport: zeromq`"),
    (
        "master_sign_pubkey",
        "the gateway does not sign its key; give the minions `master_finger` instead of \
         `verify_master_pubkey_sign` and `always_verify_signature`",
    ),
    (
        "order_masters",
        "the minions behind syndics would be unreachable; attach them to this master",
    ),
    ("keys.cache_driver", "only key files can be read; move the keys to `localfs_key`"),
];

/// Returns the options of the Salt master `salt` with which the gateway cannot take over its
/// minions, each with the reason and the remedy.
pub(crate) fn obstacles(salt: &SaltConfig) -> impl Iterator<Item = (&'static str, &'static str)> {
    OBSTACLES.into_iter().filter(|(option, _)| {
        let value = salt.get(option);
        !value.is_null() && !salt::is_default(Role::Master, option, value)
    })
}
