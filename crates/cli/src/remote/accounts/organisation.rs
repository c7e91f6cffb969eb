//! `ironpage organisation ...`

use crate::arguments::accounts::{OrganisationCommand, Request};
use crate::error::Result;
use crate::output::text::{local_time, quoted, table};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{Done, Organisation, OrganisationName};
use ironpage_control_client::Method;

pub fn run(target: &Target, request: &Request<OrganisationCommand>) -> Result<()> {
    let client = &target.client;
    let path = |name| target.organisation(Some(name)).map(|found| format!("/v1/organisations/{}", found.id));
    match &request.subcommand {
        OrganisationCommand::Create { name } => {
            let made: Organisation = client.send(Method::POST, "/v1/organisations", &OrganisationName { name: name.clone() })?;
            let name = quoted(&made.name);
            let next = format!("`ironpage member invite EMAIL --role owner --organisation {name}` gives it an owner");
            output::answer(Format::of(request.json), &made, || format!("made organisation {name} ({})\n{next}", made.id))
        }
        OrganisationCommand::List => {
            let all: Vec<Organisation> = client.list("/v1/organisations", "organisations")?;
            let row = |it: &Organisation| [it.name.clone(), it.id.clone(), it.role.to_string(), local_time(Some(&it.created_at))];
            output::answer(Format::of(request.json), &all, || table(["NAME", "ID", "YOUR ROLE", "CREATED"], all.iter().map(row)))
        }
        OrganisationCommand::Rename { name, new_name } => {
            let renamed: Organisation = client.send(Method::PATCH, &path(name)?, &OrganisationName { name: new_name.clone() })?;
            output::answer(Format::of(request.json), &renamed, || {
                format!("organisation {} is now {}", quoted(name), quoted(&renamed.name))
            })
        }
        OrganisationCommand::Delete { name } => {
            let Done {} = client.send(Method::DELETE, &path(name)?, &Done {})?;
            output::deleted(Format::of(request.json), name, || format!("organisation {} is gone", quoted(name)))
        }
    }
}
