//! `ironpage user ...`, for the server's administrators.

use crate::arguments::accounts::{Request, UserCommand};
use crate::error::Result;
use crate::output::text::{local_time, quoted, table, yes_no};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{Done, PasswordLink, User, UserChange};
use ironpage_control_client::{Method, member};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;

pub fn run(target: &Target, request: &Request<UserCommand>) -> Result<()> {
    let (client, path) = (&target.client, |email| member("/v1/users", email));
    let in_table = |users: &[User]| {
        let row = |user: &User| {
            let [administrator, password, provider] = [user.administrator, user.has_password, user.has_provider].map(yes_no);
            [user.email.clone(), user.name.clone(), administrator, password, provider, local_time(Some(&user.created_at))]
        };
        table(["EMAIL", "NAME", "ADMINISTRATOR", "PASSWORD", "PROVIDER", "CREATED"], users.iter().map(row))
    };
    match &request.subcommand {
        UserCommand::List => {
            let users: Vec<User> = client.list("/v1/users", "users")?;
            output::answer(Format::of(request.json), &users, || in_table(&users))
        }
        UserCommand::Set { email, administrator } => {
            let user: User = client.send(Method::PATCH, &path(email)?, &UserChange { administrator: *administrator })?;
            output::answer(Format::of(request.json), &user, || in_table(std::slice::from_ref(&user)))
        }
        UserCommand::ResetPassword { email } => {
            let made: PasswordLink = client.send(Method::POST, &(path(email)? + "/password-link"), &Done {})?;
            progress::line(&format!(
                "give this link to {}. It works once, until {}",
                quoted(email),
                local_time(Some(&made.expires_at))
            ));
            output::answer(Format::of(request.json), &made, || printable(&made.link))
        }
        UserCommand::Delete { email } => {
            let Done {} = client.send(Method::DELETE, &path(email)?, &Done {})?;
            output::deleted(Format::of(request.json), email, || format!("user {} is gone", quoted(email)))
        }
    }
}
