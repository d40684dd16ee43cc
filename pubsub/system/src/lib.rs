//! The system layer: how the master, the minion and `saltern` use the operating system, apart from
//! the network.
//!
//! ```text
//!   clock          the machine's clock and random source
//!   disk           durable storage of small files
//!   directory      the content of a directory tree, with limits on its size
//!   atomic_file    the atomic replacement of a file
//!   signals        Unix signals
//!   stdio          a program's output on stdout and stderr
//!   terminal       prompts for secrets
//!   exit_code      the descriptions of a program's exit codes
//!   panic          the isolation of a panic in the work for one peer
//!   lock           locks that notice a panic
//!   tls            the algorithms of TLS and QUIC
//!   token_bucket   limits on how often something may happen
//!   program        external programs of a master, with limits on time and output
//!   curl           the syntax in which HTTP requests are passed to `curl`
//! ```
//!
//! Only [`clock`] reads the machine's clock and random source. Other code gets both, and the disk,
//! through the traits of [`saltern_wire::io`], so that a test or the simulation can replace them.

pub mod atomic_file;
pub mod clock;
pub mod curl;
pub mod directory;
pub mod disk;
pub mod exit_code;
pub mod gpg;
pub mod lock;
pub mod panic;
pub mod program;
pub mod signals;
pub mod stdio;
pub mod terminal;
pub mod tls;
pub mod token_bucket;
