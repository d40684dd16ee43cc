//! Signatures and encryption.
//!
//! [`identity`] signs, [`seal`] encrypts secrets at rest;
//! [`threshold`] has several masters sign with one key that none of them holds.
//! Keys are arguments, nonces are counters or come from the caller's entropy; nothing here draws a
//! random number.

pub mod identity;
pub mod seal;
pub mod threshold;

pub use identity::{Fingerprint, Identity, PublicKey, Signature, SignatureError, Signed, Verified};
