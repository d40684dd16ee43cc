//! Clusters to try things on: the demo, drills, benchmarks and the fault harness all stand on this.
//!
//! [`fleet`] starts real processes on this machine, and [`relay`] puts them as far apart as regions
//! are. [`measure`] finds gaps and percentiles, [`probe`] watches a cluster through a fault, and
//! [`timeline`] draws a run. [`markup`] has the parts that the HTML and XML reports share. [`net`]
//! gives each process a host of its own, within the namespaces that [`inside`] makes.
//!
//! **It refuses** to link a master or a minion: it runs their programs and asks the API.

pub mod fleet;
pub mod inside;
pub mod markup;
pub mod measure;
pub mod net;
pub mod probe;
pub mod relay;
pub mod timeline;
