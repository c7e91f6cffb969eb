//! Signing in with OpenID Connect.

use super::*;
use ironpage_tests::provider::Provider;
use ironpage_tests::s3::{Certificate, Server};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;

const RESULT: &str = "/v1/sign-in/attempt/result";

/// What a browser brings back from the provider.
fn visit(provider: &Provider, attempt: &Value, person: Value) -> Value {
    provider.next_is(person);
    let (code, state) = provider.visit(text(&attempt["url"]));
    json!({ "attempt": attempt["attempt"], "code": code, "state": state })
}

fn with(mut object: Value, more: Value) -> Value {
    more.as_object().unwrap().iter().for_each(|(name, value)| object[name] = value.clone());
    object
}

#[test]
fn the_provider_signs_in_the_right_people_and_only_with_a_good_token() {
    let (platform, provider) = (Platform::up("provider", &[]), Provider::start());
    platform.wait_healthy();
    let (stranger, administrator, organisation) =
        (platform.caller(""), platform.caller(&platform.key), "/v1/organisations/default");
    let settings = |more: Value| json!({ "provider": with(provider.settings(), more) });
    administrator.is_refused(
        "PATCH",
        "/v1/settings",
        settings(json!({ "issuer": format!("{}/x", provider.issuer) })),
        (422, "404"),
    );
    administrator.is_refused("PATCH", "/v1/settings", settings(json!({ "issuer": "ftp://127.0.0.1" })), (422, "https://"));
    assert!(!administrator.must("PATCH", "/v1/settings", settings(json!({}))).to_string().contains("s3cret"));
    let back = |begin: Value, person: Value| visit(&provider, &stranger.must("POST", "/v1/sign-in/attempt", begin), person);
    let email_of = |result: Value| text(&stranger.must("POST", RESULT, result)["user"]["email"]).to_string();

    let ada = json!({ "sub": "1", "email": "Ada@acme.test", "email_verified": true, "name": "Ada" });
    stranger.is_refused("POST", RESULT, back(NONE, ada.clone()), (403, "Ask for an invitation"));
    let invitation = json!({ "link": platform.invite(organisation, "ada@acme.test", "admin") });
    stranger.is_refused(
        "POST",
        RESULT,
        back(invitation.clone(), json!({ "sub": "2", "email": "eve@acme.test" })),
        (403, "is for 'ada"),
    );
    assert_eq!(email_of(back(invitation, ada.clone())), "ada@acme.test");
    // The subject counts, whatever the address is by now.
    assert_eq!(email_of(back(NONE, json!({ "sub": "1", "header": { "alg": "ES256", "kid": "ec" } }))), "ada@acme.test");

    for (fault, words) in [
        (json!({ "is_forged": true }), "signature is wrong"),
        (json!({ "header": { "alg": "none" } }), "header"),
        (json!({ "header": { "alg": "HS256", "kid": "shared" } }), "not signed with RSA"),
        (json!({ "header": { "kid": "unknown" } }), "does not publish"),
        (json!({ "iss": "https://elsewhere.test" }), "another issuer"),
        (json!({ "aud": "other" }), "another client"),
        (json!({ "aud": ["ironpage", "other"], "azp": "other" }), "another client"),
        (json!({ "exp": 1_700_000_000 }), "not valid now"),
        (json!({ "exp": null }), "exp"),
        (json!({ "nonce": "old" }), "another sign-in"),
        (json!({ "nonce": null }), "another sign-in"),
    ] {
        stranger.is_refused("POST", RESULT, back(NONE, with(ada.clone(), fault)), (401, words));
    }
    let (mine, theirs) = (back(NONE, ada.clone()), back(NONE, ada.clone()));
    stranger.is_refused("POST", RESULT, with(theirs.clone(), json!({ "attempt": mine["attempt"] })), (401, "another browser"));
    stranger.is_refused("POST", RESULT, with(mine.clone(), json!({ "code": theirs["code"] })), (401, "invalid_grant"));
    stranger.is_refused(
        "POST",
        RESULT,
        with(mine.clone(), json!({ "attempt": format!("{}x", text(&mine["attempt"])) })),
        (401, "Begin again"),
    );
    email_of(mine.clone());
    stranger.is_refused("POST", RESULT, mine, (401, "invalid_grant"));

    // An account with a password is connected only by its own session.
    let (bob, as_bob) = (
        platform.person(organisation, "bob@acme.test", "viewer"),
        json!({ "sub": "3", "email": "bob@acme.test", "email_verified": true }),
    );
    stranger.is_refused("POST", RESULT, back(NONE, as_bob.clone()), (409, "not connected"));
    let connect = |person| visit(&provider, &bob.must("POST", "/v1/me/provider", NONE), person);
    stranger.is_refused("POST", RESULT, connect(ada), (409, "is connected to 'ada"));
    email_of(connect(as_bob.clone()));
    assert_eq!(email_of(back(NONE, as_bob)), "bob@acme.test");

    // A link for a new password takes the account back from whoever has connected to it.
    let key = bob.key(organisation, json!({ "name": "left behind" }));
    let reset = administrator.must("POST", "/v1/users/bob@acme.test/password-link", NONE);
    stranger.must("POST", "/v1/sign-up", json!({ "link": reset["link"], "password": PASSWORD }));
    stranger.is_refused("POST", RESULT, back(NONE, json!({ "sub": "3", "email": "bob@acme.test" })), (409, "not connected"));
    key.is_refused("GET", "/v1/me", NONE, (401, "deleted"));

    administrator.is_refused(
        "PATCH",
        "/v1/settings",
        settings(json!({ "client_id": "new", "client_secret": null })),
        (422, "secret again"),
    );
    platform.invite(organisation, "cy@acme.test", "viewer");
    // The secret stays when it is left out, and the settings survive a crash.
    let join = json!({ "domains": ["@Acme.test"], "organisation": "default", "role": "developer" });
    administrator.must("PATCH", "/v1/settings", settings(json!({ "client_secret": null, "required": true, "join": join })));
    platform.cluster.kill(&platform.cluster.process("control", "control"));
    // The new process gets a proxy, which is only for addresses with https.
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut up = platform.cluster.command(&["up", "--detach", "--no-restart"]);
    up.env("HTTPS_PROXY", format!("http://{}", proxy.local_addr().unwrap())).env_remove("NO_PROXY").env_remove("no_proxy");
    assert!(up.output().unwrap().status.success());
    platform.wait_healthy();
    let (send, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let (stream, _) = proxy.accept().unwrap();
        send.send(BufReader::new(&stream).lines().next().unwrap().unwrap())
    });
    let with_tls = settings(json!({ "issuer": provider.issuer.replace("http:", "https:") }));
    administrator.is_refused("PATCH", "/v1/settings", with_tls, (422, "cannot use the provider"));
    assert_eq!(requests.try_recv().unwrap(), format!("CONNECT {} HTTP/1.1", provider.issuer.trim_start_matches("http://")));
    stranger.is_refused("POST", "/v1/sign-in", json!({ "email": "bob@acme.test", "password": PASSWORD }), (403, "no passwords"));
    stranger.is_refused("POST", RESULT, back(NONE, json!({ "sub": "4", "email": "cy@acme.test" })), (403, "not verified"));
    stranger.is_refused(
        "POST",
        RESULT,
        back(NONE, json!({ "sub": "4", "email": "cy@notacme.test", "email_verified": true })),
        (403, "no account"),
    );
    email_of(back(NONE, json!({ "sub": "4", "userinfo": { "sub": "4", "email": "cy@acme.test", "email_verified": true } })));
    assert_eq!(column(&administrator.get(&format!("{organisation}/members"))["members"], "role"), ["admin", "viewer", "viewer"]);
    assert_eq!(administrator.get(&format!("{organisation}/invitations"))["invitations"], json!([]));
    // Bob has only a password now, which no longer counts.
    let reset = administrator.must("POST", "/v1/users/bob@acme.test/password-link", NONE);
    assert_eq!(email_of(back(json!({ "link": reset["link"] }), json!({ "sub": "5" }))), "bob@acme.test");
    assert_eq!(email_of(back(NONE, json!({ "sub": "5" }))), "bob@acme.test");
    let joined =
        stranger.must("POST", RESULT, back(NONE, json!({ "sub": "6", "email": "di@acme.test", "email_verified": true })));
    assert_eq!(platform.caller(text(&joined["token"])).get("/v1/me")["memberships"][0]["role"], "developer");
    assert_eq!(administrator.get("/v1/users")["users"].as_array().unwrap().len(), 4);

    // The claims of Okta, Entra ID and Google.
    let person = |name: &str, more: Value| back(NONE, with(json!({ "sub": name, "email": format!("{name}@acme.test") }), more));
    let info = |sub: &str, email: &str| json!({ "userinfo": { "sub": sub, "email": email, "email_verified": true } });
    for (name, claims, words) in [
        ("okta", info("okta", "other@acme.test"), "not verified"),
        ("okta", info("other", "okta@acme.test"), "not verified"),
        ("okta", with(info("okta", "okta@acme.test"), json!({ "email_verified": false })), "not verified"),
        ("entra", json!({ "xms_edov": false }), "not verified"),
        ("google", json!({ "email_verified": true, "hd": "other.test" }), "does not manage"),
    ] {
        stranger.is_refused("POST", RESULT, person(name, claims), (403, words));
    }
    for (name, claims) in [
        ("okta", info("okta", "Okta@acme.test")),
        ("entra", json!({ "xms_edov": true })),
        ("google", json!({ "email_verified": true, "hd": "acme.test" })),
    ] {
        assert_eq!(email_of(person(name, claims)), format!("{name}@acme.test"));
    }
}

#[test]
fn the_providers_certificate_must_come_from_the_named_authority() {
    let (platform, dir) = (Platform::up("provider-tls", &[]), ironpage_tests::Stock::scratch("provider-tls"));
    platform.wait_healthy();
    let [ca, other] = ["ca", "other"].map(|name| Certificate::new(&dir, name, &[]));
    // It is no provider, but its refusal shows that the handshake succeeded.
    let server = Server::start();
    server.use_tls(&ca.issue_for_loopback(&dir));
    let pem = |file| json!(std::fs::read_to_string(file).unwrap());
    for (authority, reason) in [
        (pem(&ca.file), "it answers with status"),
        (pem(&other.file), "UnknownIssuer"),
        (Value::Null, "UnknownIssuer"),
        (pem(&ca.key), "has no certificate"),
    ] {
        let provider =
            json!({ "name": "Acme", "issuer": server.endpoint(), "client_id": "id", "certificate_authority": authority });
        platform.caller(&platform.key).is_refused("PATCH", "/v1/settings", json!({ "provider": provider }), (422, reason));
    }
    std::fs::remove_dir_all(dir).unwrap();
}
