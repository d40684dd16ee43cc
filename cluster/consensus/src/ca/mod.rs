//! The cluster's certificate authority (CA). No single master has the CA's key. A majority of the
//! masters signs with it together.
//!
//! ```text
//!   signing:          each signer derives the bytes from its own tables ─▶ one signature
//!   sharing:          voters change ─▶ each new holder fetches its parts ─▶ stores its share
//!   saltern_members:  a new master list is planned ─▶ signed ─▶ put into effect
//! ```
//!
//! The key is split into shares among the voters ([`saltern_wire::crypto::threshold`]). The
//! complete key exists only in the root key file, which `init` writes for offline storage, and on
//! the voter of a cluster that has only one.
//!
//! A master signs only what the log has decided, never bytes that a peer sends. A compromised
//! master therefore cannot obtain a signature for anything that the others have not committed.
//! Before signing, a master catches up with every write that was acknowledged anywhere. The disks
//! of a minority of masters are not enough to sign, whether or not those masters are still members.

pub mod root_key;
pub mod sharing;
pub mod signing;

use crate::handle::ProposeError;
use crate::pki::signer::CaError;
use saltern_api_types::{ApiError, ApiErrorCode};

/// The error for a CA signature that no majority of the masters contributed to. It holds the
/// reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot sign with the cluster's CA key, which needs a majority of the masters: {0}")]
pub struct CaSigningError(pub String);

impl From<CaError> for CaSigningError {
    fn from(error: CaError) -> Self {
        Self(error.to_string())
    }
}

impl From<ProposeError> for CaError {
    fn from(error: ProposeError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<CaSigningError> for ApiError {
    fn from(error: CaSigningError) -> Self {
        Self::new(
            ApiErrorCode::Busy,
            format!("{error}; check `saltern cluster status` and try again, which is safe"),
        )
    }
}
