//! Revisions of files and pillar on this master.

use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::files::TreeKind;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Tree {
    tree: &'static str,
}

pub(super) fn register(registry: &mut Registry, api: &Api) {
    let [usable, lacking]: [Family<Tree, Gauge>; 2] = Default::default();
    let [fetched, resets]: [Family<Tree, Counter>; 2] = Default::default();
    for tree in TreeKind::ALL {
        let label = Tree { tree: tree.as_str() };
        let figures = api.files.figures(tree);
        usable.get_or_create(&label).set(figures.usable.cast_signed());
        lacking.get_or_create(&label).set(figures.lacking.cast_signed());
        fetched.get_or_create(&label).inc_by(figures.fetched_bytes);
        resets.get_or_create(&label).inc_by(figures.resets);
    }

    registry.register("files_revisions", "Usable revisions, of all environments", usable);
    registry.register(
        "files_revisions_missing",
        "Usable revisions that this master does not hold",
        lacking,
    );

    registry.register_with_unit(
        "files_fetched",
        "Packs that came from other masters",
        Unit::Bytes,
        fetched,
    );

    registry.register("files_resets", "Repositories that were thrown away as corrupt", resets);
}
