//! Tracks which masters an address leads to.
//!
//! The master list names each master's own address, which a minion behind NAT or a proxy cannot
//! reach. So the minion also remembers which master has answered at each address that it dialled.
//! An address at which several masters have answered is a load balancer.

use saltern_wire::MasterId;
use saltern_wire::codec::Encoded;
use saltern_wire::io::Address;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The masters that have answered at each address. This record is stored in the minion's data
/// directory, so that it survives restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    pub(super) answered: BTreeMap<Address, BTreeSet<MasterId>>,
}

impl Encoded for Routes {
    const KIND: u8 = 211;
}

/// The masters that one address is known to lead to.
#[derive(Debug, Clone, Default)]
pub(super) struct Route {
    /// The masters for which the master list names this address.
    pub(super) listed: BTreeSet<MasterId>,
    /// The masters that have answered at this address with a valid certificate.
    pub(super) answered: BTreeSet<MasterId>,
}

/// The likelihood that an address leads to a particular master. More likely variants sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prospect {
    /// The wanted master has answered at this address, and no other master has.
    Proven,
    /// The master list names this address for the master, and nothing suggests that such addresses
    /// are unreachable.
    Listed,
    /// The address is configured and has not been tried yet.
    Untried,
    /// The address is a load balancer, which leads to the wanted master sooner or later.
    Balancer,
    /// The address is configured, and only one master, not the wanted one, has answered there so
    /// far. It may still be a load balancer.
    PossibleBalancer,
    /// No master has ever answered at this address, and a dial has failed or will probably time
    /// out.
    Doubtful,
}

impl Route {
    fn masters(&self) -> impl Iterator<Item = MasterId> {
        self.listed.union(&self.answered).copied()
    }

    /// Returns the master behind this address, if exactly one is known.
    pub(super) fn sole_master(&self) -> Option<MasterId> {
        self.masters().next().filter(|_| !self.is_balancer())
    }

    /// Returns whether several masters are behind this address.
    pub(super) fn is_balancer(&self) -> bool {
        self.masters().count() > 1
    }

    /// Returns how likely this address is to lead to `master`, or `None` if it is another master's
    /// own address.
    ///
    /// `is_doubtful` means that a dial to this address has failed or will probably time out.
    pub(super) fn prospect(&self, master: MasterId, is_doubtful: bool) -> Option<Prospect> {
        let leads_elsewhere = self.sole_master().is_some_and(|sole| sole != master);
        if leads_elsewhere {
            return self.listed.is_empty().then_some(Prospect::PossibleBalancer);
        }

        Some(if self.answered.is_empty() && is_doubtful {
            Prospect::Doubtful
        } else if self.is_balancer() {
            Prospect::Balancer
        } else if !self.answered.is_empty() {
            Prospect::Proven
        } else if self.listed.is_empty() {
            Prospect::Untried
        } else {
            Prospect::Listed
        })
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-routes" => Routes);
