//! `ironpage pageserver`, and `ironpage tenant move`.

use crate::arguments::pageserver::{Command, MoveArgs};
use crate::error::Result;
use crate::output::{self, Format, text};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::pageserver::moves::{self, step_in_words};
use ironpage_cluster::pageserver::{list, rebuild_map, replace_etcd, resize};
use ironpage_cluster::settings::pageservers::name;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress::{self, bytes};
use ironpage_storage_api::pageservers::{Drain, Load, MoveTenant, Ordered, Pageserver, Pageservers, Rebalance, TenantMove};
use serde_json::json;
use std::path::Path;

/// Number of moves that the text names. JSON has all.
const NAMED_MAX: usize = 20;

pub fn run(dir: &Path, subcommand: &Command) -> Result<()> {
    let cluster = Cluster::open(dir)?;
    match subcommand {
        Command::List { json } => {
            let listing = list(&cluster)?;
            output::answer(Format::of(*json), &listing, || in_words(&listing))
        }
        Command::Add { data_dir, json } => {
            let id = resize::add(dir, data_dir.as_deref())?;
            output::answer(Format::of(*json), &json!({ "id": id }), || {
                format!("{} runs, and gets new tenants. `ironpage pageserver rebalance` moves existing ones there", name(id))
            })
        }
        Command::Drain { id, cancel: true, options, .. } => {
            cluster.api().cancel_drain(*id)?;
            output::answer(Format::of(options.json), &Ordered::default(), || format!("{} takes tenants again", name(*id)))
        }
        Command::Drain { id, force, options, .. } => {
            let ordered = moves::drain(&cluster, *id, Drain { force: *force }, options.wait())?;
            let end = format!("{} has no tenants, and gets none until `ironpage pageserver drain {id} --cancel`", name(*id));
            print_moves(&ordered, options, (!options.no_wait || ordered.moves.is_empty()).then_some(end))
        }
        Command::Rebalance { dry_run, options } => {
            let ordered = moves::rebalance(&cluster, Rebalance { dry_run: *dry_run }, options.wait())?;
            if *dry_run && !ordered.moves.is_empty() {
                return output::answer(Format::of(options.json), &ordered, || {
                    named(&ordered.moves, |it| moved(it, "would move")).join("\n")
                });
            }
            print_moves(&ordered, options, ordered.moves.is_empty().then(|| "no move would even out the load".into()))
        }
        Command::Remove { id, json } => {
            resize::remove(dir, *id)?;
            output::deleted(Format::of(*json), name(*id), || format!("{} is removed", name(*id)))
        }
        Command::RebuildMap { new_etcd, json } => {
            let rebuilt = if *new_etcd { replace_etcd(&cluster)? } else { rebuild_map(&cluster)? };
            rebuilt.warnings.iter().for_each(|why| progress::line(&format!("warning: one copy of the map was not read: {why}")));
            output::answer(Format::of(*json), &rebuilt, || {
                let state = if rebuilt.was_lost { "is rebuilt" } else { "is intact, and was not changed" };
                format!("the cluster map {state}. Pageservers: {}, tenants: {}", rebuilt.pageservers, rebuilt.tenants)
            })
        }
    }
}

pub fn move_tenant(cluster: &Cluster, tenant: &str, request: MoveTenant, options: &MoveArgs) -> Result<()> {
    let ordered = moves::move_tenant(cluster, tenant, request, options.wait())?;
    let stays =
        request.to.filter(|_| ordered.moves.is_empty()).map(|to| format!("tenant '{}' is on pageserver {to}", printable(tenant)));
    print_moves(&ordered, options, stays)
}

fn print_moves(ordered: &Ordered, options: &MoveArgs, end: Option<String>) -> Result<()> {
    output::answer(Format::of(options.json), ordered, || {
        let lines = named(&ordered.moves, |moving| moved(moving, if options.no_wait { "is moving" } else { "has moved" }));
        let called_off = named(&ordered.called_off, |moving| moved(moving, "no longer moves"));
        Vec::from_iter(lines.into_iter().chain(called_off).chain(end)).join("\n")
    })
}

fn moved(TenantMove { name, from, to, .. }: &TenantMove, verb: &str) -> String {
    format!("tenant '{name}' {verb} from pageserver {from} to pageserver {to}")
}

fn named(moves: &[TenantMove], line: impl Fn(&TenantMove) -> String) -> Vec<String> {
    let more = (moves.len() > NAMED_MAX).then(|| format!("and {} more", moves.len() - NAMED_MAX));
    moves.iter().take(NAMED_MAX).map(line).chain(more).collect()
}

fn in_words(listing: &Pageservers) -> String {
    let head = ["NAME", "STATE", "TENANTS", "AWAKE", "DATA", "FREE", "WARM SECONDARIES", "TO REPLAY", "LISTENS ON"];
    let mut lines = vec![text::table(head, listing.pageservers.iter().map(|row| cells(row, &listing.moves)))];
    lines.extend(listing.map.iter().map(|store| format!("the cluster map is in {store}")));
    for row in &listing.pageservers {
        lines.extend(row.problems.iter().map(|problem| format!("! {}: {}", name(row.id), printable(problem))));
    }
    let mut moves = listing.moves.clone();
    moves.sort_by_key(|moving| std::cmp::Reverse((moving.obstacle.is_some(), moving.step)));
    let waits =
        |moving: &TenantMove| moving.obstacle.as_ref().map(|why| format!("; it waits: {}", printable(why))).unwrap_or_default();
    lines.extend(named(&moves, |moving| step_in_words(moving) + &waits(moving)));
    lines.join("\n")
}

fn cells(row: &Pageserver, moves: &[TenantMove]) -> [String; 9] {
    let is_needed = row.tenants > 0 || moves.iter().any(|moving| moving.from == row.id);
    let state = match (row.load.is_some(), row.is_draining, is_needed) {
        (false, ..) => "silent",
        (true, false, _) => "active",
        (true, true, false) => "drained",
        (true, true, true) => "draining",
    };
    let of_load = |cell: &dyn Fn(Load) -> String| row.load.map_or("-".into(), cell);
    [
        name(row.id),
        state.into(),
        row.tenants.to_string(),
        of_load(&|load| load.awake_tenants.to_string()),
        of_load(&|load| bytes(load.layer_bytes)),
        of_load(&|load| bytes(load.free_bytes)),
        of_load(&|load| format!("{} of {}", load.warm_secondaries.min(row.secondaries), row.secondaries)),
        of_load(&|load| bytes(load.replay_bytes)),
        row.address.clone(),
    ]
}
