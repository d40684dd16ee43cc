//! `saltutil.*`: what this minion is doing. The agent carries them out: they are about it.

use super::{Body, Function};

pub(super) const FUNCTIONS: &[Function] = &[
    Function {
        name: "saltutil.find_job",
        doc: "Returns what is known about a running job, an empty mapping if it does not run here.",
        pure: true,
        body: Body::Agent,
    },
    Function {
        name: "saltutil.kill_job",
        doc: "Ends a running job with its processes, except daemons. The job returns as failed and names those.",
        pure: false,
        body: Body::Agent,
    },
    Function {
        name: "saltutil.refresh_grains",
        doc: "Collects the grains anew and reports them. Returns True once they are committed.",
        pure: false,
        body: Body::Agent,
    },
    Function { name: "saltutil.running", doc: "Returns the jobs that run now.", pure: true, body: Body::Agent },
];
