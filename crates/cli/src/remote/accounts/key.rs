//! `ironpage key ...`

use crate::arguments::accounts::{KeyCommand, Request};
use crate::error::{Error, Result};
use crate::output::text::{local_time, quoted, table};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{Done, Key, KeyCreated, NewKey, Organisation};
use ironpage_control_client::{Method, member};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;

pub fn run(target: &Target, organisation: &Organisation, request: &Request<KeyCommand>) -> Result<()> {
    let (client, keys) = (&target.client, format!("/v1/organisations/{}/keys", organisation.id));
    match &request.subcommand {
        KeyCommand::Create { name, role, ttl } => {
            let new =
                NewKey { name: name.clone(), role: Some(*role), project: target.named.clone(), shared: None, ttl_seconds: *ttl };
            let made: KeyCreated = client.send(Method::POST, &keys, &new)?;
            let whole = || format!("all projects of {}", quoted(&organisation.name));
            let opens = made.key.project.as_ref().map_or_else(whole, |project| format!("project {}", quoted(project)));
            progress::line(&format!("key {} has the role {role} in {opens}. It is shown only this once", made.key.id));
            output::answer(Format::of(request.json), &made, || printable(&made.secret))
        }
        KeyCommand::List => {
            let all: Vec<Key> = client.list(&keys, "keys")?;
            let row = |key: &Key| {
                let (project, owner) =
                    (key.project.clone().unwrap_or("all".into()), key.owner.clone().unwrap_or("shared".into()));
                let [used, expires] = [&key.last_used_at, &key.expires_at].map(|time| local_time(time.as_deref()));
                [key.name.clone(), key.id.clone(), key.prefix.clone(), key.role.to_string(), project, owner, used, expires]
            };
            let head = ["NAME", "ID", "BEGINS", "ROLE", "PROJECT", "OWNER", "LAST USED", "EXPIRES"];
            output::answer(Format::of(request.json), &all, || table(head, all.iter().map(row)))
        }
        KeyCommand::Delete { name } => {
            let mut named: Vec<Key> = client.list(&keys, "keys")?;
            named.retain(|key| key.name == *name || name.starts_with(&key.prefix));
            let id = match &named[..] {
                [] => name,
                [only] => &only.id,
                _ => {
                    return Err(Error::Refused(format!(
                        "{} keys have this name: give an id from `ironpage key list`",
                        named.len()
                    )));
                }
            };
            let Done {} = client.send(Method::DELETE, &member(&keys, id)?, &Done {})?;
            output::deleted(Format::of(request.json), id, || format!("key {} is gone", quoted(id)))
        }
    }
}
