//! `blixard gc`.

use blixard_api::v1::{CollectGarbageRequest, CollectGarbageResponse};
use blixard_api::view::{count, one_line, size};
use clap::Args;
use serde::Serialize;

use crate::error::{ErrorKind, Failure, Result};
use crate::output::repeats::{VmLine, write_condensed};
use crate::output::table::Table;
use crate::output::{NOTHING, Out, json, or_nothing};
use crate::session::{Session, request_id, waiting_call};

/// Timeout of `blixard gc`. It is long, because garbage collection scans the whole store, which is slow if the store is
/// large.
const TIMEOUT: std::time::Duration = std::time::Duration::from_mins(30);

const GC_HELP: &str = "\
Examples:
  blixard gc --dry-run   show how much space is kept, and how much would be freed
  blixard gc --keep 3    keep three generations of each VM, then collect
  blixard gc --node n2   collect the store of one node";

#[derive(Debug, Args)]
#[command(after_help = GC_HELP)]
pub(crate) struct GcArgs {
    /// Show what would be removed, without removing it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Delete all but the newest N generations of each VM. The target and the running generation are always kept.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keep: Option<u64>,
    /// Remove only the closures and sources that Blixard no longer needs, and keep all other garbage.
    #[arg(long)]
    pub(crate) only_blixard: bool,
    /// Collect only this node's store. `--keep` still applies to the whole cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
}

/// What `blixard gc` removed, or would remove in a dry run.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Collected {
    dry_run: bool,
    /// Whether the collection was limited to the store paths whose GC roots Blixard has removed.
    only_blixard: bool,
    forgotten: Vec<Forgotten>,
    /// Number of garbage store paths, summed over all nodes.
    paths: u64,
    bytes: u64,
    stores: Vec<Store>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Forgotten {
    vm: String,
    generation: u64,
    root: String,
    nar_size: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Store {
    node: String,
    /// Number of garbage paths in this node's Nix store; null if they could not be counted.
    paths: Option<u64>,
    bytes: Option<u64>,
    /// The size of the closures that Blixard still keeps; null if it is unknown.
    kept_bytes: Option<u64>,
    free_bytes: Option<u64>,
    /// Number of GC roots that still exist although their VM generations were deleted.
    roots_left: u64,
    /// Why garbage collection on this node failed; null if it succeeded.
    failed: Option<String>,
}

pub(super) async fn run(session: &mut Session<'_>, args: &GcArgs) -> Result {
    let request = CollectGarbageRequest {
        request_id: request_id()?,
        dry_run: args.dry_run,
        keep: args.keep,
        node: args.node.clone().unwrap_or_default(),
    };
    if !args.only_blixard {
        let verb = if args.dry_run { "measuring" } else { "collecting" };
        session.reporter.line(format_args!(
            "{verb} the garbage in each node's whole Nix store; use --only-blixard to keep paths that Blixard did not add"
        ));
    }
    session.reporter.line("waiting for Nix to scan the stores; this can take several minutes");
    session.survive_restarts();
    let mut stores = session.stores();
    let request = waiting_call(request, TIMEOUT);
    let response = if args.only_blixard {
        stores.collect_own_garbage(request).await
    } else {
        stores.collect_garbage(request).await
    };
    let collected = collected(response?.into_inner(), args);
    session.print(&collected, |out| write(out, &collected))?;
    failure(&collected).map_or(Ok(()), Err)
}

fn collected(response: CollectGarbageResponse, args: &GcArgs) -> Collected {
    let GcArgs { dry_run, only_blixard, .. } = *args;
    let CollectGarbageResponse { node: _, forgotten, paths, bytes, stores } = response;
    let forgotten = forgotten.into_iter().map(|generation| Forgotten {
        vm: generation.vm,
        generation: generation.generation,
        root: generation.root,
        nar_size: generation.nar_size,
    });
    let stores = stores.into_iter().map(|store| Store {
        node: store.node,
        paths: (!store.uncounted).then_some(store.paths),
        bytes: (!store.uncounted).then_some(store.bytes),
        kept_bytes: store.kept_bytes,
        free_bytes: store.free_bytes,
        roots_left: store.roots_left,
        failed: json::some(store.failed),
    });
    Collected {
        dry_run,
        only_blixard,
        forgotten: forgotten.collect(),
        paths,
        bytes,
        stores: stores.collect(),
    }
}

fn write(out: &mut Out<'_>, collected: &Collected) -> std::io::Result<()> {
    let Collected { dry_run, forgotten, paths, bytes, stores, .. } = collected;
    let (forgets, removes) = if *dry_run { ("would delete", "WOULD REMOVE") } else { ("deleted", "REMOVED") };
    let lines = forgotten.iter().map(|Forgotten { vm, generation, nar_size, .. }| {
        let text = format!("{forgets} generation {generation} of {vm} (closure of {})", size(*nar_size));
        VmLine { vm, node: "", text }
    });
    write_condensed(out, lines.collect())?;
    let mut table = Table::new(["NODE", removes, "SIZE", "KEPT", "FREE", "NOTE"]);
    for store in stores {
        table.row(match &store.failed {
            Some(reason) => [store.node.as_str(), NOTHING, NOTHING, NOTHING, NOTHING, &one_line(reason)]
                .map(str::to_owned),
            None => [
                store.node.clone(),
                or_nothing(store.paths.map(|paths| count(paths, "path"))),
                or_nothing(store.bytes.map(size)),
                or_nothing(store.kept_bytes.map(size)),
                or_nothing(store.free_bytes.map(size)),
                note(store),
            ],
        });
    }
    if stores.len() > 1 {
        table.row(["all", &count(*paths, "path"), &size(*bytes), "", "", ""].map(str::to_owned));
    }
    table.write(out)
}

fn note(store: &Store) -> String {
    match store.roots_left {
        0 if store.paths.is_none() => "collected, but the freed space could not be measured".to_owned(),
        0 => String::new(),
        1 => "1 deleted generation still has a GC root".to_owned(),
        left => format!("{left} deleted generations still have GC roots"),
    }
}

/// The error for Nix stores whose garbage collection failed or was incomplete.
fn failure(collected: &Collected) -> Option<Failure> {
    let flag = if collected.only_blixard { " --only-blixard" } else { "" };
    let failed = collected.stores.iter().filter(|store| store.failed.is_some());
    let names: Vec<&str> = failed.map(|store| store.node.as_str()).collect();
    if !names.is_empty() {
        let done = if collected.dry_run {
            "cannot preview garbage collection on"
        } else {
            "garbage collection failed on"
        };
        let error = format!("{done} {}", names.join(", "));
        let hint = format!("retry one node with `blixard gc{flag} --node NAME`");
        return Some(Failure::new(ErrorKind::Unreachable, error).hint(hint));
    }
    let left = collected.stores.iter().find(|store| store.roots_left > 0)?;
    let error = format!("deleted generations still have GC roots on {}", left.node);
    let hint =
        format!("run `blixard gc{flag} --node {}` again once its daemon has removed the roots", left.node);
    Some(Failure::unfinished(error).hint(hint))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn store(node: &str, paths: u64, bytes: u64) -> Store {
        Store {
            node: node.to_owned(),
            paths: Some(paths),
            bytes: Some(bytes),
            kept_bytes: Some(6 << 30),
            free_bytes: Some(9 << 30),
            roots_left: 0,
            failed: None,
        }
    }

    fn shown(collected: &Collected) -> String {
        let mut out = Vec::new();
        write(&mut Out::piped(&mut out), collected).unwrap();
        if let Some(failure) = failure(collected) {
            write!(out, "exit {}\n{}", failure.kind.exit_code(), failure.render()).unwrap();
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn report_lists_sizes_and_failures_by_node() {
        let generation =
            Forgotten { vm: "shop/web".into(), generation: 3, root: String::new(), nar_size: 5 << 20 };
        let gone = Store { failed: Some("node 3 cannot\nbe reached".to_owned()), ..store("c", 0, 0) };
        let stores = vec![store("a", 7, 3 << 29), store("b", 1, 1), gone];
        let mut collected = Collected {
            dry_run: true,
            only_blixard: false,
            forgotten: vec![generation],
            paths: 8,
            bytes: (3 << 29) + 1,
            stores,
        };
        insta::assert_snapshot!(shown(&collected), @"
        would delete generation 3 of shop/web (closure of 5.0 MiB)
        NODE   WOULD REMOVE   SIZE      KEPT      FREE      NOTE
        a      7 paths        1.5 GiB   6.0 GiB   9.0 GiB
        b      1 path         1 B       6.0 GiB   9.0 GiB
        c      -              -         -         -         node 3 cannot be reached
        all    8 paths        1.5 GiB
        exit 3
        error: cannot preview garbage collection on c
        hint: retry one node with `blixard gc --node NAME`
        ");
        collected.dry_run = false;
        collected.stores.truncate(1);
        collected.stores[0].roots_left = 2;
        insta::assert_snapshot!(shown(&collected), @"
        deleted generation 3 of shop/web (closure of 5.0 MiB)
        NODE   REMOVED   SIZE      KEPT      FREE      NOTE
        a      7 paths   1.5 GiB   6.0 GiB   9.0 GiB   2 deleted generations still have GC roots
        exit 8
        error: deleted generations still have GC roots on a
        hint: run `blixard gc --node a` again once its daemon has removed the roots
        ");
        collected.stores[0].roots_left = 0;
        collected.forgotten.clear();
        insta::assert_snapshot!(shown(&collected), @"
        NODE   REMOVED   SIZE      KEPT      FREE      NOTE
        a      7 paths   1.5 GiB   6.0 GiB   9.0 GiB
        ");
        (collected.stores[0].paths, collected.stores[0].bytes) = (None, None);
        insta::assert_snapshot!(shown(&collected), @"
        NODE   REMOVED   SIZE   KEPT      FREE      NOTE
        a      -         -      6.0 GiB   9.0 GiB   collected, but the freed space could not be measured
        ");
    }
}
