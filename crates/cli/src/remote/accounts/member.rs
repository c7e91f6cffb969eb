//! `ironpage member ...`

use crate::arguments::accounts::{MemberCommand, Request};
use crate::error::Result;
use crate::output::text::{local_time, quoted, table};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{Done, Invitation, InvitationCreated, Member, MemberChange, MemberRole, NewInvitation, Organisation};
use ironpage_control_client::{Method, member};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;
use serde_json::json;

pub fn run(target: &Target, organisation: &Organisation, request: &Request<MemberCommand>) -> Result<()> {
    let (client, name) = (&target.client, quoted(&organisation.name));
    let [members, invitations] = ["members", "invitations"].map(|below| format!("/v1/organisations/{}/{below}", organisation.id));
    let invited = || match organisation.role >= MemberRole::Admin {
        true => client.list::<Invitation>(&invitations, "invitations"),
        false => Ok(Vec::new()),
    };
    match &request.subcommand {
        MemberCommand::Invite { email, role } => {
            let made: InvitationCreated =
                client.send(Method::POST, &invitations, &NewInvitation { email: email.clone(), role: *role })?;
            let (email, until) = (quoted(&made.invitation.email), local_time(Some(&made.invitation.expires_at)));
            progress::line(&format!(
                "give this link to {email}, who joins {name} with the role {role}. It works once, until {until}"
            ));
            output::answer(Format::of(request.json), &made, || printable(&made.link))
        }
        MemberCommand::List => {
            let (members, invitations) = (client.list::<Member>(&members, "members")?, invited()?);
            let joined = |it: &Member| [it.email.clone(), it.name.clone(), it.role.to_string(), local_time(Some(&it.joined_at))];
            let waiting = |it: &Invitation| [it.email.clone(), "-".into(), it.role.to_string(), "invited".into()];
            output::answer(Format::of(request.json), &json!({ "members": members, "invitations": invitations }), || {
                table(["EMAIL", "NAME", "ROLE", "JOINED"], members.iter().map(joined).chain(invitations.iter().map(waiting)))
            })
        }
        MemberCommand::Set { email, role } => {
            let changed: Member = client.send(Method::PATCH, &member(&members, email)?, &MemberChange { role: *role })?;
            output::answer(Format::of(request.json), &changed, || {
                format!("{} has the role {role} in {name}", quoted(&changed.email))
            })
        }
        MemberCommand::Remove { email } => {
            let invitation = invited()?.into_iter().find(|it| it.email.eq_ignore_ascii_case(email));
            let path = invitation.as_ref().map_or_else(|| member(&members, email), |it| member(&invitations, &it.id))?;
            let Done {} = client.send(Method::DELETE, &path, &Done {})?;
            output::answer(Format::of(request.json), &json!({ "removed": email }), || match invitation {
                Some(_) => format!("the invitation of {} is withdrawn", quoted(email)),
                None => format!(
                    "{} has left {name}. Database passwords still work: `ironpage role reset-password` changes them",
                    quoted(email)
                ),
            })
        }
    }
}
