//! Requests that no page of the console makes.

use super::*;
use ironpage_tests::platform::escaped;

#[test]
fn other_sites_cannot_use_a_session_and_links_lead_nowhere_else() {
    let platform = Platform::shared();
    let organisation = platform.organisation("requests");
    let person = platform.person(&organisation, "ada@requests.test", "owner");
    let credentials = format!("do=sign-in&email=ada@requests.test&password={}", escaped(PASSWORD));
    let sign_in = |next: &str| {
        platform.request("POST", &format!("/sign-in?next={}", escaped(next)), &[("Sec-Fetch-Site", "same-origin")], &credentials)
    };
    for next in ["//evil.test", "/\\evil.test", "https://evil.test", "/\t/evil.test", "/x\r\nSet-Cookie: a=b"] {
        assert_eq!(sign_in(next).header("location"), Some("/"), "{next:?}");
    }
    let answer = sign_in("/account");
    assert_eq!(answer.header("location"), Some("/account"));
    assert!(answer.header("set-cookie").unwrap().ends_with("path=/; secure; httponly; samesite=lax"), "{answer:?}");
    assert!(
        answer
            .header("content-security-policy")
            .is_some_and(|policy| policy.starts_with("default-src 'none'") && !policy.contains("unsafe"))
    );

    let cookie = format!("other=ä; {}", session_cookie(&person.token));
    let rename =
        |from: (&str, &str)| platform.request("POST", "/account", &[("Cookie", &cookie), from], "do=name&name=Eve").status;
    for from in
        [("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Site", "same-site"), ("Origin", "https://evil.test"), ("Accept", "*/*")]
    {
        assert_eq!(rename(from), 403, "{from:?}");
    }
    assert_eq!(person.get("/v1/me")["user"]["name"], "ada");
    assert_eq!(rename(("Origin", "https://localhost")), 303);
    assert_eq!(platform.request("GET", "/v1/me", &[("Cookie", &cookie)], "").status, 401, "the API takes no cookie");

    // A name in a path or a form stays one name.
    let page = |path: &str| platform.request("GET", path, &[("Cookie", &cookie)], "").status;
    assert_eq!(
        [page(&organisation[3..]), page("/organisations/default"), page("/organisations/..%2Fme"), page("/server")],
        [200, 404, 404, 403]
    );
    assert!(platform.call("GET", "/projects/shop", &Value::Null).1.to_string().contains("/v1/openapi.json"));
}

#[test]
fn the_page_of_a_followed_branch_offers_neither_sql_nor_a_restore() {
    let platform = Platform::shared();
    let organisation = platform.organisation("followed-tabs");
    let cookie = session_cookie(&platform.person(&organisation, "ada@followed-tabs.test", "owner").token);
    for (origin, is_offered) in [("import", true), ("follow", false)] {
        let new =
            json!({ "project": format!("tabs-{origin}"), "organisation": "followed-tabs", "branch": "main", "origin": origin });
        let (status, begun) = platform.call("POST", "/v1/imports", &new);
        assert_eq!(status, 201, "{begun}");
        let project = format!("/projects/{}", text(&begun["project"]["id"]));
        let path = format!("{project}/branches/{}", text(&begun["branch"]["id"]));
        let page = platform.request("GET", &path, &[("Cookie", &cookie)], "").body;
        let has_tab = |tab: &str| page.contains(&format!("{path}/{tab}"));
        assert_eq!(["sql", "restore", "settings"].map(has_tab), [is_offered, is_offered, true], "{page}");
        platform.must("DELETE", &format!("/v1{project}"), &Value::Null);
    }
}

#[test]
fn a_form_that_the_browser_sends_again_runs_once() {
    let platform = Platform::shared();
    let organisation = platform.organisation("twice");
    let cookie = session_cookie(&platform.person(&organisation, "ada@twice.test", "owner").token);
    let project = platform.project_from(&json!({ "name": "shop", "organisation": "twice" }));
    platform.sql(&project.uri, "create table t(id serial primary key)");
    let headers = [("Cookie", cookie.as_str()), ("Sec-Fetch-Site", "same-origin")];
    for (page, form, status) in
        [("sql", "do=run&sql=insert+into+t+default+values", 200), ("tables?schema=public&table=t&row=new", "do=save", 303)]
    {
        let path = format!("{}/{page}", &project.branch_path[3..]);
        let shown = platform.request("GET", &path, &headers, "").body;
        let token = shown.split(r#"name="once" value=""#).nth(1).unwrap().split('"').next().unwrap();
        let [first, second] = [(); 2].map(|()| platform.request("POST", &path, &headers, &format!("{form}&once={token}")));
        assert!(first.status == status && second.status == 409 && second.body.contains("arrived twice"), "{first:?} {second:?}");
    }
    assert_eq!(platform.sql(&project.uri, "select count(*) from t"), "2");
}
