//! The pages of the server's administrators.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::Fields;
use crate::console::visit::{Done, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{
    ClusterEvent, ClusterEvents, Join, Machine, Machines, MemberRole, Organisation, PasswordLink, PriceList, PriceLists,
    Provider, ServerSettings, User,
};
use serde_json::{Value, json};

pub async fn users(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "users.html")]
    struct Shown<'a> {
        f: &'a Frame,
        users: Vec<User>,
    }
    let (mut f, api) = (places::server(&visit).await?, &visit.api);
    let path = format!("/users/{}", text::escaped(visit.form.text("id")));
    let work = async {
        match visit.action() {
            action @ ("promote" | "demote") => {
                let user: User = api.send(Method::PATCH, &path, json!({ "administrator": action == "promote" })).await?;
                Ok(Done::saying(format!(
                    "{} is {} administrator.",
                    user.email,
                    if user.administrator { "now an" } else { "no longer an" }
                )))
            }
            "password" => {
                let made: PasswordLink = api.send(Method::POST, &format!("{path}/password-link"), Value::Null).await?;
                Ok(Done::saying("Give this link to the user. It works once, for a day, and is not shown again.")
                    .with_secret(&made.link))
            }
            "delete" => api.send::<Value>(Method::DELETE, &path, Value::Null).await.map(|_| Done::saying("The user is deleted.")),
            _ => unknown_form(),
        }
    };
    visit.act(&mut f, work).await?;
    f.show(Shown { f: &f, users: api.list("/users", "users").await? })
}

pub async fn machines(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "machines.html")]
    struct Shown<'a> {
        f: &'a Frame,
        machines: Vec<Machine>,
        events: Vec<ClusterEvent>,
    }
    impl Shown<'_> {
        fn load(machine: &Machine) -> Option<String> {
            let (promised, capacity, idle) = (machine.promised, machine.capacity?, machine.idle?);
            let [promised_memory, memory, idle_memory] = [promised, capacity, idle].map(|it| text::bytes(it.memory_mib << 20));
            Some(format!(
                "Promised: {} of {} CPUs, and {promised_memory} of {memory}. Idle: {:.1} CPUs and {idle_memory}.",
                promised.cpu, capacity.cpu, idle.cpu
            ))
        }
    }
    let f = places::server(&visit).await?;
    let events = visit.api.get::<ClusterEvents>("/events").await?.events;
    f.show(Shown { f: &f, events, machines: visit.api.get::<Machines>("/machines").await?.machines })
}

pub async fn prices(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "prices.html")]
    struct Shown<'a> {
        f: &'a Frame,
        lists: Vec<PriceList>,
    }
    let (mut f, api, form) = (places::server(&visit).await?, &visit.api, &visit.form);
    let list = json!({ "toml": form.raw("toml"), "backdate": form.is_checked("backdate") });
    let save = async { api.send::<Value>(Method::PUT, "/prices", list).await.map(|_| Done::saying("The price list is saved.")) };
    visit.act(&mut f, save).await?;
    f.show(Shown { f: &f, lists: api.get::<PriceLists>("/prices").await?.price_lists })
}

pub async fn settings(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "server_settings.html")]
    struct Shown<'a> {
        f: &'a Frame,
        settings: ServerSettings,
        provider: Provider,
        join: Join,
        organisations: Vec<(String, String)>,
    }
    let (mut f, api, form) = (places::server(&visit).await?, &visit.api, &visit.form);
    let settings: ServerSettings = api.get("/settings").await?;
    let work = async {
        let change = match visit.action() {
            "general" => form.only_changed(
                json!({ "url": form.given("url"), "requests_per_minute": form.number::<u32>("requests_per_minute")?,
                    "undelete_seconds": form.number::<u32>("undelete_seconds")? }),
            ),
            "provider" => json!({ "provider": provider(form) }),
            "remove-provider" => json!({ "provider": null }),
            _ => return unknown_form(),
        };
        api.send::<Value>(Method::PATCH, "/settings", change).await.map(|_| Done::saying("The settings are saved."))
    };
    visit.act(&mut f, work).await?;
    let organisations =
        api.list::<Organisation>("/organisations", "organisations").await?.into_iter().map(|it| (it.id, it.name)).collect();
    let provider = settings.provider.clone().unwrap_or_default();
    let join =
        provider.join.clone().unwrap_or(Join { domains: Vec::new(), organisation: String::new(), role: MemberRole::Viewer });
    f.show(Shown { f: &f, provider, join, settings, organisations })
}

fn provider(form: &Fields) -> Value {
    let join = json!({ "domains": form.items("domains"), "organisation": form.text("organisation"), "role": form.text("role") });
    json!({
        "name": form.text("name"),
        "issuer": form.text("issuer"),
        "client_id": form.text("client"),
        "client_secret": form.given("secret"),
        "certificate_authority": form.given("authority"),
        "required": form.is_checked("required"),
        "join": form.given("domains").map(|_| join),
    })
}
