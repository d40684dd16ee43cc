//! Signing in with OpenID Connect from a program without a browser (the device flow, RFC 8628).
//!
//! The master relays both steps to the provider and keeps no state between them, so a client may
//! send each request to any master. Types that hold the device code have no `Debug` implementation.

use super::login::NewLogin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A sign-in that the user has to confirm in a browser.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceLogin {
    /// The secret with which the client polls. Do not show it to the user.
    pub device_code: String,
    /// The code that the user enters on the provider's page.
    pub user_code: String,
    /// The address of that page.
    pub verification_uri: String,
    /// The address of that page with the code filled in, if the provider offers one.
    pub verification_uri_complete: Option<String>,
    /// The time until both codes expire, in milliseconds.
    pub expires_in_ms: u64,
    /// The time to wait before each poll, in milliseconds.
    pub interval_ms: u64,
}

/// A request for the status of a sign-in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DevicePollRequest {
    /// The device code that was returned when the sign-in began.
    pub device_code: String,
}

/// The status of a sign-in that has neither expired nor been refused.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "status", rename_all = "snake_case")]
pub enum DevicePoll {
    /// The user has not confirmed the sign-in yet. Poll again after the interval.
    Pending,
    /// The client polls too often. Add five seconds to the interval, and poll again.
    SlowDown,
    /// The user is signed in, and the device code is used up.
    Complete {
        /// The new login.
        login: Box<NewLogin>,
    },
}
