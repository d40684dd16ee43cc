//! Asks a directory whether the password of a bind has to be changed.
//!
//! A directory accepts the bind with a password that an admin has reset, so that the user can
//! change it. It reports this only to a client that sends the control of
//! draft-behera-ldap-password-policy, section 6. A server without that control ignores it.

use ldap3::LdapResult;
use ldap3::controls::{Control, RawControl};

/// The identifier of the control, in requests and in responses.
const CONTROL_OID: &str = "1.3.6.1.4.1.42.2.27.8.5.1";

/// The BER tag of the response's optional warning, which precedes its optional error.
const WARNING_TAG: u8 = 0xa0;

/// The BER tag of the response's error.
const ERROR_TAG: u8 = 0x81;

/// Returns the control to send with a bind.
pub(super) fn request() -> RawControl {
    RawControl { ctype: CONTROL_OID.into(), crit: false, val: None }
}

/// Returns whether the `result` of a successful bind says that the password has to be changed.
pub(super) fn demands_change(result: &LdapResult) -> bool {
    result.ctrls.iter().any(|Control(_, control)| {
        control.ctype == CONTROL_OID && control.val.as_deref().is_some_and(has_error)
    })
}

/// Returns whether the control's `value` has an error, which after a successful bind means that
/// the password was reset or has expired.
///
/// The library's parser is not used, because it is recursive and the relay does not look inside a
/// control's value. The value is so short that each length is one byte.
fn has_error(value: &[u8]) -> bool {
    let error = match value {
        [_, _, WARNING_TAG, length, rest @ ..] => rest.get(usize::from(*length)..),
        _ => value.get(2..),
    };
    matches!(error, Some([ERROR_TAG, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_found_with_or_without_a_warning() {
        assert!(has_error(b"\x30\x03\x81\x01\x02"));
        assert!(has_error(b"\x30\x08\xa0\x03\x80\x01\x3c\x81\x01\x02"));

        // The warning about the remaining grace logins has the same tag as an error.
        assert!(!has_error(b"\x30\x05\xa0\x03\x81\x01\x02"));
        assert!(!has_error(b"\x30\x00"));
        assert!(!has_error(b"\x30\x02\xa0\x7f"));
    }
}
