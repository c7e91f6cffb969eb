//! Quotas hold over HTTP and WebSockets too.

use super::super::websocket::pipeline;
use super::super::{PASSWORD, both, with_login};
use super::{assert_error, query, value};
use crate::control::MINUTE;
use ironpage_tests::{Platform, wait_until};
use serde_json::json;

#[test]
fn quotas_hold_for_requests_kept_sessions_and_websockets() {
    let platform = Platform::shared();
    let project = with_login(&platform.project("http-quotas"), "app", PASSWORD);
    platform.must("PATCH", &format!("{}/roles/app", project.branch_path), &json!({ "password": PASSWORD }));
    let (quotas, write) = (format!("{}/quotas", project.path), "create temp table t ()");
    for (kind, limit, code, words) in [("stored_bytes", 1024, "25006", "read-only"), ("compute_seconds", 0, "53400", "quota")] {
        assert_eq!(value(platform, &project.pooled_uri, "select 1"), 1);
        let (status, answer) = platform.call("PATCH", &quotas, &json!({ kind: limit, "grace_seconds": 1 }));
        assert_eq!(status, 200, "{answer}");
        // Reading the quotas makes the control plane apply them at once. The requests keep an older session in use.
        wait_until("the quota is in effect", MINUTE, || {
            platform.get(&quotas);
            query(platform, &project.pooled_uri, write).is_err_and(|error| error["code"] == code)
        });
        both(&project).iter().for_each(|uri| assert_error(query(platform, uri, write), code, words));
        for endpoint in [project.endpoint.clone(), format!("{}-pooler", project.endpoint)] {
            let error = pipeline(platform, &endpoint, "app", PASSWORD, write).expect(b'C').unwrap_err();
            assert!(error.contains(&format!("|C{code}|")), "{error}");
        }
    }
}
