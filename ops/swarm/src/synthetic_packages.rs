//! Made-up packages for the minions of a swarm.
//!
//! Each host has one of three releases, one of forty roles, a few packages of its own choice, and
//! lacks the updates of up to two months. Almost every host thus has a list that no other has,
//! which is the worst case for the masters.

use saltern_minion::config::Config;
use saltern_minion::modules::Context;
use saltern_minion::packages::{PackageSource, fingerprint_of};
use saltern_wire::Map;
use saltern_wire::packages::{InstalledPackage, InventoryProblem, PackageReport, PackageUpdate};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The grain that gives a minion packages. It names a file, whose time of modification counts as
/// that of the last refresh.
const INDEX_GRAIN: &str = "swarm_package_index";

/// The packages of one made-up host.
pub struct SyntheticPackages {
    index: PathBuf,
}

impl SyntheticPackages {
    /// Returns the packages of the minion with `config`, or `None` if it is to report none.
    pub fn of(config: &Config) -> Option<Self> {
        Some(Self { index: config.grains.get(INDEX_GRAIN)?.as_str()?.into() })
    }
}

#[async_trait::async_trait]
impl PackageSource for SyntheticPackages {
    fn fingerprint(&self, _: &Map) -> Option<u64> {
        Some(fingerprint_of(std::slice::from_ref(&self.index)))
    }

    async fn inventory(
        &self,
        context: Context,
        _: bool,
    ) -> Result<PackageReport, InventoryProblem> {
        let now_seconds = context.clock.wall_unix_micros() / 1_000_000;
        let refreshed = self.index.metadata().ok().map(|file| file.mtime().unsigned_abs());
        let index_age_seconds = refreshed.map(|refreshed| now_seconds.saturating_sub(refreshed));
        Ok(PackageReport { index_age_seconds, ..report_of(context.id.as_str()) })
    }
}

/// Returns the report of the host `id`, which has 700 packages.
fn report_of(id: &str) -> PackageReport {
    let release = 11 + draw((id, "release"), 3);
    let days_behind = draw((id, "days"), 60);
    let role_start = 1000 + 200 * draw((id, "role"), 40);
    let own_start = 10_000 + draw((id, "own"), 2000);

    let mut report = PackageReport::default();
    let updates = report.updates.insert(Vec::new());
    for number in (0..500).chain(role_start..role_start + 195).chain(own_start..own_start + 5) {
        // Three packages share a source, which gets an update once in 500 days.
        let source = format!("{:06x}", draw(number / 3, 1 << 24));
        let is_outdated = draw((&source, "day"), 500) < days_behind;
        let upstream = draw((&source, release), 1000);
        let version = |revision: u8| format!("1.{upstream}-1+deb{release}u{revision}");
        let installed = version(if is_outdated { 1 } else { 2 });

        let name = format!("lib{source}-{number}");
        if is_outdated {
            updates.push(PackageUpdate {
                name: name.clone(),
                architecture: "amd64".into(),
                version: version(2),
                is_security: Some(upstream.is_multiple_of(3)),
                successor: None,
            });
        }
        report.installed.push(InstalledPackage {
            name,
            architecture: "amd64".into(),
            version: installed.clone(),
            source,
            source_version: installed,
            is_held: false,
        });
    }
    report
}

/// Returns a number below `end` that depends only on `seed`.
fn draw(seed: impl Hash, end: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    hasher.finish() % end
}
