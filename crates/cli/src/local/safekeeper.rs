//! `ironpage safekeeper` for a cluster on this machine.

use crate::arguments::safekeeper::{ChangeArgs, Command};
use crate::error::{Error, Result};
use crate::output::{self, Format, confirm};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::safekeeper::change::Changed;
use ironpage_cluster::safekeeper::list::{self, Listing, Row};
use ironpage_cluster::safekeeper::{abandon, on_machines, replace, resize};
use ironpage_cluster::settings::safekeepers::names;
use ironpage_endpoint::api::Member;
use std::collections::BTreeSet;
use std::io::{IsTerminal, stdin};
use std::path::Path;

pub fn run(dir: &Path, subcommand: &Command) -> Result<()> {
    let is_managed = Cluster::open(dir)?.machine().manages_storage();
    match subcommand {
        Command::Add { on: Some(_), .. } | Command::Replace { on: Some(_), .. } if !is_managed => {
            Err(Error::Refused("--on needs a cluster that `ironpage init` has set up or converted".into()))
        }
        Command::Add { disks, .. } | Command::Replace { disks, .. } | Command::Abandon { disks, .. }
            if is_managed && !disks.data_dir.is_empty() =>
        {
            Err(Error::Refused(
                "--data-dir is for a cluster on one machine: mount the disk at /var/lib/ironpage/safekeeper instead".into(),
            ))
        }
        Command::Add { on, copies, options, .. } if is_managed => {
            print_change(on_machines::add(dir, on.as_deref(), *copies, options.wait())?, options)
        }
        Command::Remove { id, copies, options } if is_managed => {
            print_change(on_machines::remove(dir, *id, *copies, options.wait())?, options)
        }
        Command::Replace { id, on, options, .. } if is_managed => {
            print_change(on_machines::replace(dir, *id, on.as_deref(), options.wait())?, options)
        }
        Command::List { wait, json } => {
            if *wait {
                list::wait(dir)?;
            }
            list(&Cluster::open(dir)?, Format::of(*json))
        }
        Command::Add { copies, disks, options, .. } => {
            print_change(resize::add(dir, *copies, &disks.data_dir, options.wait())?, options)
        }
        Command::Remove { id, copies, options } => print_change(resize::remove(dir, *id, *copies, options.wait())?, options),
        Command::Replace { id, disks, options, .. } => {
            print_change(replace::replace(dir, *id, &disks.data_dir, options.wait())?, options)
        }
        Command::Abandon { ids, yes, disks, options } => {
            let ids = ids.iter().copied().collect();
            let confirm = |cluster: &Cluster| if *yes { Ok(()) } else { ask(cluster, &ids).map_err(Error::into_cluster) };
            print_change(abandon::abandon(dir, &ids, confirm, &disks.data_dir, options.wait())?, options)
        }
    }
}

fn ask(cluster: &Cluster, ids: &BTreeSet<Member>) -> Result<()> {
    if !stdin().is_terminal() {
        return Err(Error::Refused(
            "nothing was changed, because there is no terminal to confirm this on: `--yes` confirms it".into(),
        ));
    }
    let warning = format!("The cluster in {} will go on without {}. This cannot be undone.", cluster.dir.display(), names(ids));
    confirm::by_name(cluster, &warning, "nothing was changed; `--yes` does not ask")
}

fn list(cluster: &Cluster, format: Format) -> Result<()> {
    let listing = Listing::of(cluster)?;
    output::answer(format, &listing, || in_words(&listing))
}

fn in_words(listing: &Listing) -> String {
    let head = ["NAME", "STATE", "ROLE", "BRANCHES", "LISTENS ON", "DIRECTORY"];
    let mut lines = output::table(head, listing.safekeepers.iter().map(cells));
    let verb = if listing.changing { "is to have" } else { "has" };
    lines.push(format!("each written branch {verb} {} copies", listing.copies));
    match &listing.progress {
        Some(progress) => lines.push(format!("a change is under way: {}", progress.in_words())),
        None if listing.changing => lines.push("a change is under way, and goes on while the pageserver runs".into()),
        None => {}
    }
    lines.join("\n")
}

fn cells(row: &Row) -> [String; 6] {
    let successor = row.replaced_by.map(|id| format!(", replaced by {id}")).unwrap_or_default();
    [
        row.name.clone(),
        row.state.into(),
        format!("{}{successor}", row.role.word()),
        row.branches.to_string(),
        row.listen.clone().unwrap_or_else(|| "-".into()),
        row.data_dir.display().to_string(),
    ]
}

fn print_change(answer: Changed, options: &ChangeArgs) -> Result<()> {
    output::answer(Format::of(options.json), &answer, || in_words(&answer.listing))?;
    Ok(answer.ready?)
}
