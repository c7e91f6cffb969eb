//! What members and their keys may do to each other, and what separates organisations.

use super::*;
use ironpage_tests::{http, tls};
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn nobody_gains_a_role_above_their_own_and_the_last_owner_stays() {
    let platform = Platform::shared();
    let organisation = platform.organisation("ranks");
    let [owner, admin, developer] =
        ["owner", "admin", "developer"].map(|role| platform.person(&organisation, &format!("{role}@ranks.test"), role));
    let (member, role) = (|name: &str| format!("{organisation}/members/{name}@ranks.test"), |role: &str| json!({ "role": role }));
    let (invitations, keys) = (format!("{organisation}/invitations"), format!("{organisation}/keys"));
    admin.is_refused("PATCH", &member("admin"), role("owner"), (403, "role owner"));
    admin.is_refused("PATCH", &member("owner"), role("viewer"), (403, "role owner"));
    admin.is_refused("DELETE", &member("owner"), NONE, (403, "role owner"));
    admin.is_refused("POST", &invitations, json!({ "email": "me2@ranks.test", "role": "owner" }), (403, "role owner"));
    developer.is_refused("POST", &keys, json!({ "name": "k", "role": "admin" }), (403, "role admin"));
    developer.is_refused("POST", &keys, json!({ "name": "k", "shared": true }), (403, "shared key"));
    owner.is_refused("POST", &keys, json!({ "name": "k", "role": "owner" }), (422, "no key can be an owner"));
    owner.is_refused("PATCH", &member("owner"), role("admin"), (409, "only owner"));
    owner.is_refused("DELETE", &member("owner"), NONE, (409, "only owner"));
    platform.caller(&platform.key).is_refused("DELETE", "/v1/users/owner@ranks.test", NONE, (409, "only owner"));

    // An admin who is about to be removed keeps a key and an invitation to come back with.
    let (own, shared) = (
        admin.key(&organisation, json!({ "name": "own", "role": "admin" })),
        admin.key(&organisation, json!({ "name": "ci", "shared": true })),
    );
    let links = [(&admin, "a"), (&own, "b")]
        .map(|(by, name)| by.must("POST", &invitations, json!({ "email": format!("{name}@ranks.test"), "role": "admin" })));
    owner.must("PATCH", &member("admin"), role("viewer"));
    own.is_refused("GET", &invitations, NONE, (403, "you have the role viewer"));
    for made in links {
        platform.caller("").is_refused(
            "POST",
            "/v1/sign-up",
            json!({ "link": made["link"], "password": PASSWORD }),
            (404, "link"),
        );
    }
    admin.must("DELETE", &member("admin"), NONE);
    admin.is_refused("GET", &organisation, NONE, (404, "no organisation"));
    own.is_refused("GET", "/v1/me", NONE, (401, "deleted"));
    assert_eq!(shared.get("/v1/me")["memberships"][0]["role"], "developer");
}

#[test]
fn a_key_is_shown_once_and_ends_when_it_expires_or_is_deleted() {
    let platform = Platform::shared();
    let (organisation, administrator) = (platform.organisation("keys"), platform.caller(&platform.key));
    let keys = format!("{organisation}/keys");
    let (brief, lasting) = (
        administrator.key(&organisation, json!({ "name": "brief", "ttl_seconds": 1 })),
        administrator.key(&organisation, json!({ "name": "lasting" })),
    );
    let id = text(&lasting.get("/v1/me")["id"]).to_string();
    let listed = administrator.get(&keys);
    assert!(!listed.to_string().contains(&lasting.token[8..]) && listed["keys"][1]["prefix"] == lasting.token[..8], "{listed}");
    assert!(listed["keys"][1]["last_used_at"].is_string(), "{listed}");
    ironpage_tests::wait_until("the key expires", super::super::MINUTE, || brief.call("GET", "/v1/me", NONE).0 == 401);
    brief.is_refused("GET", "/v1/me", NONE, (401, "expired"));
    lasting.must("DELETE", &format!("{keys}/{id}"), NONE);
    lasting.is_refused("GET", "/v1/me", NONE, (401, "deleted"));
    administrator.must("DELETE", &organisation, NONE);
    administrator.is_refused("DELETE", "/v1/organisations/default", NONE, (409, "default organisation"));
}

#[test]
fn organisations_share_neither_names_of_projects_nor_idempotency_keys() {
    let platform = Platform::shared();
    let organisations = ["twin one", "twin two"].map(|name| platform.organisation(name));
    let people = [0, 1].map(|index| platform.person(&organisations[index], &format!("{index}@twins.test"), "admin"));
    let same_key = [("Idempotency-Key", "1")];
    let create = |who: &Caller| {
        serde_json::from_str::<Value>(&who.send("POST", "/v1/projects?wait=true", &same_key, &json!({ "name": "twin" })).body)
            .unwrap()
    };
    let made = [create(&people[0]), create(&people[1])];
    let ids = [0, 1].map(|index| text(&made[index]["project"]["id"]));
    assert_ne!(ids[0], ids[1]);
    assert_eq!([&create(&people[0])["project"]["id"], &people[1].get("/v1/projects/twin")["id"]], ids);
    assert_eq!(column(&people[0].get("/v1/projects")["projects"], "id"), [ids[0]]);
    // The administrator's scripts keep to the default organisation.
    platform.caller(&platform.key).is_refused("DELETE", "/v1/projects/twin", NONE, (404, ids[1]));

    let link = platform.invite(&organisations[1], "0@twins.test", "viewer");
    people[1].is_refused("POST", "/v1/me/memberships", json!({ "link": link }), (403, "is for '0@twins.test'"));
    people[0].must("POST", "/v1/me/memberships", json!({ "link": link }));
    people[0].is_refused("DELETE", "/v1/projects/twin", NONE, (409, "Use an id"));
    people[0].is_refused("POST", "/v1/projects", json!({ "name": "where" }), (422, "several organisations"));

    let delete = || people[1].send("DELETE", "/v1/projects/twin?wait=true", &[("Idempotency-Key", "2")], &NONE).status;
    assert_eq!([delete(), delete()], [200, 200]);
    let owner = platform.person(&organisations[1], "owner@twins.test", "owner");
    owner.is_refused("DELETE", &organisations[1], NONE, (403, "its statements would go"));
}

#[test]
fn a_developer_branches_a_protected_branch_but_never_gets_its_password() {
    let platform = Platform::shared();
    let organisation = platform.organisation("production");
    let [developer, admin] =
        ["developer", "admin"].map(|role| platform.person(&organisation, &format!("{role}@production.test"), role));
    let create =
        || developer.send("POST", "/v1/projects?wait=true", &[("Idempotency-Key", "1")], &json!({ "name": "shop" })).status;
    assert_eq!(create(), 201);
    let (branches, main) = ("/v1/projects/shop/branches", "/v1/projects/shop/branches/main");
    developer.is_refused("PATCH", main, json!({ "protected": true }), (403, "protect a branch"));
    developer.is_refused("POST", branches, json!({ "name": "p", "protected": true }), (403, "protect a branch"));
    admin.is_refused(
        "POST",
        &format!("{main}/roles"),
        json!({ "name": "root", "superuser": true }),
        (403, "administrator of the server"),
    );
    admin.must("PATCH", main, json!({ "protected": true }));

    assert_eq!(create(), 403, "the repeated answer would have the present password");
    developer.is_refused("POST", branches, json!({ "name": "copy", "keep_passwords": true }), (403, "keep the passwords"));
    let copy = developer.must("POST", &format!("{branches}?wait=true"), json!({ "name": "copy" }));
    assert_eq!(platform.sql(text(&copy["connection"]["uri"]), "select 1"), "1");
    assert_ne!(copy["connection"]["password"], admin.get(&format!("{main}/connection"))["password"]);

    // The backup of a restore counts like main, and a branch of it can keep main's passwords.
    admin.must("PATCH", main, json!({ "protected": false }));
    let restore = json!({ "at_lsn": admin.get(main)["storage"]["head_lsn"], "backup_name": "backup" });
    admin.must("POST", &format!("{main}/restore?wait=true"), restore);
    admin.must("PATCH", main, json!({ "protected": true }));
    developer.is_refused("DELETE", &format!("{branches}/backup"), NONE, (403, "its backups"));
    let made = developer.must(
        "POST",
        &format!("{branches}?wait=true"),
        json!({ "name": "kept", "parent": "backup", "keep_passwords": true }),
    );
    let (connection, password) =
        (format!("{branches}/kept/connection"), admin.get(&format!("{main}/connection"))["password"].clone());
    assert_eq!(admin.get(&connection)["password"], password);
    assert!(![made, developer.get(&connection)].iter().any(|answer| answer.to_string().contains(text(&password))));
    developer.must("PATCH", &format!("{branches}/kept/roles/app?wait=true"), json!({ "reset_password": true }));
    assert_eq!(platform.sql(text(&developer.get(&connection)["uri"]), "select 1"), "1");
}

#[test]
fn a_request_that_began_before_a_demotion_does_not_undo_it() {
    let platform = Platform::shared();
    let organisation = platform.organisation("slow");
    let (admin, path) =
        (platform.person(&organisation, "admin@slow.test", "admin"), format!("{organisation}/members/admin@slow.test"));
    let socket = TcpStream::connect(("127.0.0.1", platform.api_port())).unwrap();
    let mut stream = tls::Client::new(&platform.authority(), None).shake_hands(socket, "localhost").unwrap();
    let (body, token) = (r#"{"role":"admin"}"#, &admin.token);
    let head = format!("Host: x\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: {}", body.len());
    write!(stream, "PATCH {path} HTTP/1.1\r\nAuthorization: Bearer {token}\r\n{head}\r\n\r\n").unwrap();
    // The server asks for the body once it knows the caller.
    stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    platform.caller(&platform.key).must("PATCH", &path, json!({ "role": "viewer" }));
    stream.write_all(body.as_bytes()).unwrap();
    assert_eq!(http::read_answer(&mut stream).status, 403);
    admin.is_refused("GET", &format!("{organisation}/members?cursor=AA"), NONE, (422, "cursor"));
}

#[test]
fn the_command_line_manages_organisations_members_and_keys() {
    let platform = Platform::shared();
    let run = |line: &str| {
        let output = platform.cluster.ironpage(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_string()
    };
    run("organisation create verbs");
    run("project create verbs-shop --org verbs");
    let link = run("member invite Ada@Verbs.test --role viewer --org verbs");
    assert!(run("member list --org verbs").contains("invited"));
    let ada = platform
        .caller(text(&platform.caller("").must("POST", "/v1/sign-up", json!({ "link": link, "password": PASSWORD }))["token"]));
    run("member set ada@verbs.test --role admin --org verbs");
    assert_eq!(ada.get("/v1/me")["memberships"][0]["role"], "admin");
    let key = platform.caller(&run("key create ci --org verbs --project verbs-shop --ttl 1d"));
    assert_eq!(key.get("/v1/me")["project_id"], ada.get("/v1/projects/verbs-shop")["id"]);
    assert!(run("key list --org verbs").contains("verbs-shop"));
    run(&format!("key delete {} --org verbs", key.token));
    assert!(run("user reset-password ada@verbs.test").contains("/join/ipl_"));
    run("member remove ada@verbs.test --org verbs");
    run("user delete ada@verbs.test");
    let log: Value = serde_json::from_str(&run("audit --org verbs --limit 3 --json")).unwrap();
    assert_eq!(column(&log, "action"), ["remove_member", "delete_key", "create_key"]);
}
