//! `ironpage encryption`.

use crate::arguments::encryption::Command;
use crate::error::{Error, Result};
use crate::output::{self, Format};
use ironpage_cluster::bucket::options::StoreOptions;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::encryption::{self, Saving, Status, Tenant};
use ironpage_endpoint::progress;
use std::path::Path;
use std::process::ExitCode;

/// Standard output has only results, because `--save-to -` sends a key there.
pub fn run(dir: &Path, command: &Command) -> Result<ExitCode> {
    match command {
        Command::CreateKey { file, save_to } => {
            let label = encryption::create_key(file, &saving(save_to))?;
            progress::line(&format!(
                "{0} has the new key {label}. Keep its copy safe: without it, nobody can restore the bucket.\n\
                 Next, give a new or stopped cluster `--encryption-key {0}`, or see docs/operations/encryption.md",
                file.display()
            ));
        }
        Command::Status { check, json } => {
            let status = encryption::status(&Cluster::open(dir)?)?;
            output::answer(Format::of(*json), &status, || in_words(&status))?;
            if *check && !(status.pending.is_empty() && status.problems.is_empty()) {
                return Ok(ExitCode::from(1));
            }
        }
        Command::Rotate { save_to, key_file } => {
            let locked = key_file.is_none().then(|| Cluster::locked(dir)).transpose()?;
            let file = locked.as_ref().map(|(cluster, _)| encryption::key_file(cluster, None)).transpose()?.or(key_file.clone());
            let file = file.expect("the option or the cluster names it");
            locked.iter().try_for_each(|(cluster, _)| encryption::check_before_rotation(cluster, &file))?;
            let label = encryption::rotate(&file, save_to.as_deref().map(saving).as_ref())?;
            progress::line(&format!(
                "{} now wraps with key {label}. Pageservers follow within seconds of getting this file, and delete the old keyrings after the \
                 bucket's grace period. `ironpage encryption status` shows how far they are",
                file.display()
            ));
        }
        Command::Retire { key_file } => {
            let (cluster, _lock) = Cluster::locked(dir)?;
            let file = encryption::key_file(&cluster, key_file.as_deref())?;
            progress::line(&match encryption::retire(&cluster, &file)?.join(", ") {
                none if none.is_empty() => format!("{} has no old keys", file.display()),
                old => format!(
                    "{} no longer has {old}. Saved copies of the file still do: replace them with this one to erase the deleted \
                     tenants, but only once every copy of the bucket has the new keyrings",
                    file.display()
                ),
            });
        }
        Command::Decrypt { object, out, bucket, store, key } => {
            let mut location = match bucket {
                Some(url) => StoreOptions::from(store).location(url)?,
                None => encryption::location(&Cluster::open(dir)?)?,
            };
            location.key_file = key.encryption_key.clone().or(location.key_file);
            encryption::decrypt(&location, object, out)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn saving(place: &Path) -> Saving<'_> {
    if place == Path::new("-") {
        Saving::Output(&|text| output::print(text).map_err(Error::into_cluster))
    } else {
        Saving::File(place)
    }
}

fn in_words(status: &Status) -> String {
    if status.key_file.is_none() && status.tenants.iter().all(|tenant| tenant.encryption.is_none()) && status.problems.is_empty()
    {
        return "the bucket is not encrypted; docs/operations/encryption.md says how to change that".into();
    }
    let mut lines = Vec::from_iter(status.key_file.iter().zip(&status.wrapping_key).map(|(file, label)| {
        let old = Some(status.old_keys.join(", ")).filter(|old| !old.is_empty()).map(|old| format!("; old keys: {old}"));
        format!("{} wraps with key {label}{}", file.display(), old.unwrap_or_default())
    }));
    lines.extend(output::table(
        ["TENANT", "ID", "WRAPPED BY", "CONFIRMED", "DATA KEYS", "UNENCRYPTED"],
        status.tenants.iter().map(row),
    ));
    lines.extend(status.pending.iter().map(|text| format!("pending: {text}")));
    lines.extend(status.problems.iter().map(|text| format!("problem: {text}")));
    if status.pending.is_empty() && status.problems.is_empty() {
        let advice = if status.old_keys.is_empty() { "" } else { "; `ironpage encryption retire` removes the old keys" };
        lines.push(format!("all tenants are encrypted{advice}"));
    }
    lines.join("\n")
}

fn row(Tenant { id, name, encryption }: &Tenant) -> [String; 6] {
    let Some(it) = encryption else { return [name, id, "-", "-", "-", "all"].map(String::from) };
    let (label, left) = (it.wrapping_key.clone().unwrap_or("-".into()), it.unencrypted_bytes.map_or("?".into(), progress::bytes));
    [name.clone(), id.clone(), label, output::text::yes_no(it.is_confirmed), it.data_keys.to_string(), left]
}
