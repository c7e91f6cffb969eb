//! One-time links, passwords, sessions and limits.

use super::*;
use ironpage_tests::Cluster;

#[test]
fn the_first_administrator_signs_up_once_and_limits_requests() {
    let cluster = Cluster::prepare("first-administrator");
    let ports = cluster.port_base.to_string();
    let said = cluster.ironpage(&["up", "--detach", "--no-restart", "--control", "--port-base", &ports]).stderr;
    let said = String::from_utf8_lossy(&said);
    let word =
        |part: &str| said.split_whitespace().find(|word| word.contains(part)).unwrap_or_else(|| panic!("{said}")).to_string();
    let (link, platform) = (word("/join/"), Platform { key: word("ipk_"), cluster });
    assert!(link.starts_with(&format!("https://127.0.0.1:{}/join/ipl_", platform.api_port())), "{link}");
    platform.wait_healthy();
    let stranger = platform.caller("");
    let form = |link: &str, password: &str| json!({ "link": link, "email": " Root@Example.com", "password": password });
    stranger.is_refused("POST", "/v1/sign-up", form(&link, "short"), (422, "12 characters"));
    let statuses = std::thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(|| stranger.call("POST", "/v1/sign-up", form(&link, PASSWORD)).0));
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 201).count(), 1, "{statuses:?}");
    let root = sign_in(&platform, "root@example.com", PASSWORD);
    let me = root.get("/v1/me");
    assert_eq!([&me["administrator"], &me["memberships"][0]["role"]], [&json!(true), &json!("owner")]);

    // Sessions and the used link survive a crash. A new link is the way back in after a forgotten password.
    platform.cluster.kill(&platform.cluster.process("control", "control"));
    platform.start();
    root.get("/v1/me");
    stranger.is_refused("POST", "/v1/sign-up", form(&link, PASSWORD), (404, "ironpage control new-link"));
    stranger.must("POST", "/v1/sign-up", form(&platform.administrators_link(), "another long password"));
    root.is_refused("GET", "/v1/me", NONE, (401, "session has ended"));

    let (root, administrator) = (sign_in(&platform, "root@example.com", "another long password"), platform.caller(&platform.key));
    let [one, other] = ["one", "other"].map(|name| administrator.key("/v1/organisations/default", json!({ "name": name })));
    let guess =
        |number| stranger.call("POST", "/v1/sign-in", json!({ "email": format!("{number}@example.com"), "password": "" })).0;
    assert_eq!((0..200).find(|number| guess(*number) == 429), Some(100));
    root.must("PATCH", "/v1/settings", json!({ "requests_per_minute": 10 }));
    let answers: Vec<_> = (0..11).map(|_| one.send("GET", "/v1/projects", &[], &NONE)).collect();
    for (answer, remaining) in answers.iter().zip((0..10).rev()) {
        let headers =
            ["ratelimit-limit", "ratelimit-remaining", "x-ratelimit-remaining"].map(|name| answer.header(name).unwrap().parse());
        assert_eq!((answer.status, headers), (200, [Ok(10), Ok(remaining), Ok(remaining)]));
    }
    assert_eq!((answers[10].status, answers[10].code().as_str()), (429, "rate_limited"));
    assert!((1..=60).contains(&answers[10].header("retry-after").unwrap().parse::<u32>().unwrap()));
    assert!((0..11).any(|_| platform.caller("ipa_guess").call("GET", "/v1/me", NONE).0 == 429));
    other.get("/v1/projects");
    (0..12).for_each(|_| drop(administrator.get("/v1/projects")));
}

#[test]
fn wrong_passwords_tell_nothing_and_are_limited() {
    let platform = Platform::shared();
    let person = platform.person(&platform.organisation("guesses"), "ada@guesses.test", "owner");
    let attempt = |email: &str, password: &str| {
        platform.caller("").call("POST", "/v1/sign-in", json!({ "email": email, "password": password }))
    };
    for round in 0..11 {
        let (known, unknown) = (attempt("ada@guesses.test", "wrong"), attempt("nobody@guesses.test", "wrong"));
        assert_eq!((known.0, &known), (if round < 10 { 401 } else { 429 }, &unknown));
    }
    assert_eq!(attempt("ADA@guesses.test", PASSWORD).0, 429);
    person.get("/v1/me");
    let reset = platform.caller(&platform.key).must("POST", "/v1/users/ada@guesses.test/password-link", NONE);
    platform.caller("").must("POST", "/v1/sign-up", json!({ "link": reset["link"], "password": PASSWORD }));
    assert_eq!(attempt("ada@guesses.test", PASSWORD).0, 201);
}

#[test]
fn a_new_password_ends_the_other_sessions_and_an_invitation_opens_no_account() {
    let platform = Platform::shared();
    let (stranger, new) = (platform.caller(""), "a much better password");
    let first = platform.person(&platform.organisation("passwords"), "ada@passwords.test", "owner");
    let second = sign_in(platform, "ada@passwords.test", PASSWORD);
    first.is_refused("PATCH", "/v1/me", json!({ "password": new, "old_password": "guess" }), (422, "present password is wrong"));
    first.must("PATCH", "/v1/me", json!({ "password": new, "old_password": PASSWORD }));
    second.is_refused("GET", "/v1/me", NONE, (401, "session has ended"));

    let link = platform.invite(&platform.organisation("passwords' thief"), "ada@passwords.test", "viewer");
    stranger.is_refused("POST", "/v1/sign-up", json!({ "link": link, "password": PASSWORD }), (409, "has an account"));
    sign_in(platform, "ada@passwords.test", new);

    let reset = platform.caller(&platform.key).must("POST", "/v1/users/ada@passwords.test/password-link", NONE);
    stranger.must("POST", "/v1/sign-up", json!({ "link": reset["link"], "password": PASSWORD }));
    stranger.is_refused("POST", "/v1/sign-up", json!({ "link": reset["link"], "password": new }), (404, "was used"));
    first.is_refused("GET", "/v1/me", NONE, (401, "session has ended"));
    let last = sign_in(platform, "ada@passwords.test", PASSWORD);
    last.must("DELETE", "/v1/me/session", NONE);
    last.is_refused("GET", "/v1/me", NONE, (401, "session has ended"));
}
