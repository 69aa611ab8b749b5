//! Layering rules: dependencies point down only.
//!
//! ```text
//! apps ──▶ services ──▶ adapters ──▶ core ──▶ model    tooling may use all layers and is never shipped
//! ```
//!
//! In addition, an adapter may depend only on the shared adapters, services may not depend on each other, and the core
//! and the layers below it may not use a crate that provides a clock, a runtime, a network or a disk. The clients and the
//! generated code do not depend on the core.

use super::Finding;
use super::manifest::Manifest;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Model,
    Core,
    Adapter,
    Service,
    App,
    Tooling,
}

/// The layer of each crate. A crate that is missing here is reported.
const LAYERS: &[(&str, Layer)] = &[
    ("base2histogram", Layer::Model),
    ("blixard-model", Layer::Model),
    ("blixard-core", Layer::Core),
    ("blixard-raft", Layer::Adapter),
    ("blixard-launcher", Layer::Adapter),
    ("blixard-linux", Layer::Adapter),
    ("blixard-storage", Layer::Adapter),
    ("blixard-network", Layer::Adapter),
    ("blixard-nix", Layer::Adapter),
    ("blixard-closure", Layer::Adapter),
    ("blixard-api", Layer::Adapter),
    ("blixard-convert", Layer::Adapter),
    ("blixard-pki", Layer::Adapter),
    ("blixard-guest", Layer::Adapter),
    ("blixard-server", Layer::Service),
    ("blixard-host", Layer::Service),
    ("blixard-web", Layer::Service),
    ("blixardd", Layer::App),
    ("blixard-cli", Layer::App),
    ("blixard-lease", Layer::App),
    ("blixard-dev", Layer::App),
    ("blixard-fakes", Layer::Tooling),
    ("blixard-e2e", Layer::Tooling),
    ("blixard-sim", Layer::Tooling),
    ("blixard-benchmarks", Layer::Tooling),
    ("blixard-lab", Layer::Tooling),
    ("xtask", Layer::Tooling),
];

/// The only adapters that other adapters may use.
const SHARED_ADAPTERS: [&str; 3] = ["blixard-api", "blixard-convert", "blixard-launcher"];

/// Crates that an edit of the core must not rebuild. They may depend only on each other and on the layers below the core,
/// which also rules out an indirect dependency.
const WITHOUT_CORE: [&str; 5] = ["blixard-api", "blixard-cli", "blixard-guest", "blixard-pki", "blixard-web"];

/// Crates that the core and the model may not depend on.
const IMPURE: [&str; 8] = ["tokio", "rand", "getrandom", "fastrand", "uuid", "tonic", "zbus", "openraft"];

fn layer_of(name: &str) -> Option<Layer> {
    LAYERS.iter().find(|(known, _)| *known == name).map(|(_, layer)| *layer)
}

/// Checks the edges between these crates.
pub(super) fn check(manifests: &[Manifest]) -> Vec<Finding> {
    manifests.iter().flat_map(check_one).collect()
}

fn check_one(manifest: &Manifest) -> Vec<Finding> {
    let finding = |reason: String| Finding { file: manifest.file.clone(), rule: "layers", reason };
    let name = &manifest.name;
    let Some(layer) = layer_of(name) else {
        return vec![finding(format!(
            "{name} is in no layer; add it to the table in xtask's tidy/layers.rs"
        ))];
    };
    let ours = |need: &String| Some((need.clone(), layer_of(need)?));
    let edges = manifest.needs.iter().filter_map(ours).filter_map(|(need, below)| {
        let why = broken_edge(layer, &need, below).or_else(|| edge_to_core(name, &need, below))?;
        Some(finding(format!("{name} ({layer:?}) depends on {need} ({below:?}): {why}")))
    });
    let impure = manifest.needs.iter().filter(|need| layer <= Layer::Core && IMPURE.contains(&need.as_str()));
    let impure = impure.map(|need| {
        finding(format!(
            "{name} ({layer:?}) depends on {need}: decision logic must be pure so that it can be replayed"
        ))
    });
    edges.chain(impure).collect()
}

/// Returns why a crate in layer `from` may not depend on `need` in layer `to`, or `None` if it may.
fn broken_edge(from: Layer, need: &str, to: Layer) -> Option<&'static str> {
    match (from, to) {
        (Layer::Tooling, _) => None,
        (_, Layer::Tooling) => Some("tooling must not be part of a shipped binary; make it a dev-dependency"),
        _ if from > to => None,
        (Layer::Adapter, Layer::Adapter) if SHARED_ADAPTERS.contains(&need) => None,
        (Layer::Adapter, Layer::Adapter) => {
            Some("an adapter wraps one external system and must not depend on another adapter")
        }
        (Layer::Service, Layer::Service) => {
            Some("services must not depend on each other; they communicate through blixard-api")
        }
        (Layer::App, Layer::App) => Some("an app is composed of lower layers, not of other apps"),
        _ => Some("dependencies point down only"),
    }
}

/// Returns why the crate `name` may not depend on `need` in layer `to`, if that edge can lead to the core.
fn edge_to_core(name: &str, need: &str, to: Layer) -> Option<&'static str> {
    let can_reach_core = to >= Layer::Core && !WITHOUT_CORE.contains(&need);
    (WITHOUT_CORE.contains(&name) && can_reach_core)
        .then_some("an edit of the core must not rebuild this crate; move the shared item to blixard-model")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(name: &str, needs: &[&str]) -> Vec<String> {
        let manifest = Manifest {
            file: format!("crates/{name}/Cargo.toml"),
            name: name.to_owned(),
            needs: needs.iter().map(|need| (*need).to_owned()).collect(),
            ..Manifest::default()
        };
        check(&[manifest]).into_iter().map(|finding| finding.reason).collect()
    }

    #[test]
    fn upward_edge_error_names_crates_and_layers() {
        assert_eq!(
            reasons("blixard-core", &["blixard-model", "blixard-raft"]),
            ["blixard-core (Core) depends on blixard-raft (Adapter): dependencies point down only"]
        );
        assert_eq!(
            reasons("blixard-nix", &["blixard-host"]),
            ["blixard-nix (Adapter) depends on blixard-host (Service): dependencies point down only"]
        );
    }

    #[test]
    fn downward_edges_are_allowed() {
        assert_eq!(reasons("blixard-core", &["blixard-model", "serde"]), [""; 0]);
        assert_eq!(reasons("blixard-raft", &["blixard-core", "tokio", "openraft"]), [""; 0]);
        assert_eq!(reasons("blixardd", &["blixard-server", "blixard-host", "blixard-raft"]), [""; 0]);
        assert_eq!(reasons("xtask", &["blixard-fakes", "blixardd"]), [""; 0]);
    }

    #[test]
    fn clients_cannot_reach_the_core() {
        assert_eq!(reasons("blixard-cli", &["blixard-model", "blixard-api", "blixard-pki"]), [""; 0]);
        for client in ["blixard-api", "blixard-cli", "blixard-pki", "blixard-web"] {
            assert_eq!(reasons(client, &["blixard-core", "blixard-convert"]).len(), 2, "{client}");
        }
    }

    #[test]
    fn adapter_may_use_only_shared_adapters() {
        assert_eq!(reasons("blixard-raft", &["blixard-api", "blixard-convert"]), [""; 0]);
        assert_eq!(reasons("blixard-raft", &["blixard-nix"]).len(), 1);
    }

    #[test]
    fn services_and_apps_reject_same_layer_edges() {
        assert_eq!(reasons("blixard-server", &["blixard-host"]).len(), 1);
        assert_eq!(reasons("blixardd", &["blixard-cli"]).len(), 1);
    }

    #[test]
    fn shipped_crates_cannot_depend_on_tooling() {
        for shipped in ["blixard-model", "blixard-server", "blixardd"] {
            assert_eq!(reasons(shipped, &["blixard-fakes"]).len(), 1, "{shipped}");
        }
    }

    #[test]
    fn core_and_model_reject_impure_dependencies() {
        for crate_name in ["blixard-core", "blixard-model"] {
            assert_eq!(reasons(crate_name, &["tokio", "rand", "getrandom"]).len(), 3, "{crate_name}");
        }
    }

    #[test]
    fn crate_without_layer_is_reported() {
        assert_eq!(reasons("blixard-new", &[]).len(), 1);
    }
}
