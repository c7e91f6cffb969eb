//! Finds the endpoint that a client asks for, in the host name (SNI) or in the parameter `options`.

use crate::failure::{Failure, state};
use crate::startup::Startup;
use ironpage_agent_wire::{EndpointId, POOLED_SUFFIX};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub id: EndpointId,
    pub kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Direct,
    Pooled,
}

/// Also removes the endpoint's name from `startup`, because Postgres does not know that option.
pub fn find(server_name: Option<&str>, domain: &str, startup: &mut Startup) -> Result<Route, Failure> {
    let (mut names, others) = split_options(startup.get("options").unwrap_or_default());
    startup.set("options", others);
    names.extend(server_name.and_then(|host| name_in_host(host, domain)));
    let rejected = |text: String| Failure::new(state::REJECTED, text);
    // neonctl adds these to the connection string of BRANCH@POINT.
    if words(startup.get("options").unwrap_or_default())
        .any(|word| word.starts_with(b"neon_lsn:") || word.starts_with(b"neon_timestamp:"))
    {
        return Err(rejected("the options neon_lsn and neon_timestamp are not supported; create a branch at that point".into()));
    }
    let Some(name) = names.first() else {
        let fix = "use the endpoint's own host name, or add options=endpoint%3DID to the connection string";
        return Err(rejected(format!("the connection names no endpoint; {fix}")));
    };
    if let Some(other) = names.iter().find(|other| *other != name) {
        return Err(rejected(format!(
            "the connection names two endpoints, {name:?} and {other:?}; remove the option `endpoint`"
        )));
    }
    let (id, kind) = name.strip_suffix(POOLED_SUFFIX).map_or((&name[..], Kind::Direct), |id| (id, Kind::Pooled));
    match id.parse() {
        Ok(id) if id != EndpointId::of_metadata() => Ok(Route { id, kind }),
        _ => Err(rejected(format!("{name:?} is no endpoint; an endpoint's id looks like ep-k3x9q2w7hd"))),
    }
}

/// Any other host name is just a name of the server.
fn name_in_host(host: &str, domain: &str) -> Option<String> {
    let (label, rest) = host.trim_end_matches('.').split_once('.')?;
    let label = label.to_ascii_lowercase();
    (label.starts_with("ep-") && rest.eq_ignore_ascii_case(domain.trim_end_matches('.'))).then_some(label)
}

/// Returns the values of `endpoint`, and the other options.
fn split_options(options: &[u8]) -> (Vec<String>, Vec<u8>) {
    let (mut names, mut others) = (Vec::new(), Vec::<&[u8]>::new());
    for word in words(options) {
        let forms = [&b"endpoint="[..], b"--endpoint=", b"-cendpoint="];
        match forms.iter().find_map(|form| word.strip_prefix(*form)) {
            Some(name) => {
                others.pop_if(|last| *last == b"-c");
                names.push(String::from_utf8_lossy(name).into_owned());
            }
            None => others.push(word),
        }
    }
    (names, others.join(&b' '))
}

/// Splits at white space without a backslash before it, like `pg_split_opts` in Postgres's postinit.c. Backslashes stay.
fn words(options: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_escaped = false;
    let is_gap = move |byte: &u8| {
        let is_gap = !is_escaped && (byte.is_ascii_whitespace() || *byte == 0x0b);
        is_escaped = !is_escaped && *byte == b'\\';
        is_gap
    };
    options.split(is_gap).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::tests::startup;

    fn route(host: Option<&str>, options: &str) -> Result<(String, Kind, Option<String>), String> {
        let mut startup = startup(&format!("options|{options}|"));
        let route = find(host, "db.test", &mut startup).map_err(|failure| failure.to_string())?;
        Ok((route.id.to_string(), route.kind, startup.get("options").map(|rest| String::from_utf8_lossy(rest).into())))
    }

    #[test]
    fn the_host_name_selects_the_endpoint_and_the_pool() {
        assert_eq!(route(Some("ep-a.db.test"), ""), Ok(("ep-a".into(), Kind::Direct, None)));
        assert_eq!(route(Some("EP-a-pooler.DB.test."), ""), Ok(("ep-a".into(), Kind::Pooled, None)));
        for host in ["db.test", "ep-a.xdb.test", "ep-a.b.db.test", "control.db.test", "ep-a"] {
            assert!(route(Some(host), "").unwrap_err().contains("names no endpoint"), "{host}");
        }
    }

    #[test]
    fn each_form_of_the_option_is_removed_and_the_rest_is_kept() {
        for form in ["endpoint=ep-a", "-c endpoint=ep-a", "-cendpoint=ep-a", "--endpoint=ep-a"] {
            assert_eq!(route(Some("db.test"), form), Ok(("ep-a".into(), Kind::Direct, None)));
            let rest = route(None, &format!(r"-c a=b\ endpoint=ep-z\\ {form}  -c d=e")).unwrap().2;
            assert_eq!(rest.unwrap(), r"-c a=b\ endpoint=ep-z\\ -c d=e");
        }
    }

    #[test]
    fn two_names_must_agree() {
        assert!(route(Some("ep-a.db.test"), "endpoint=ep-a").is_ok());
        for (host, options) in [("ep-a.db.test", "endpoint=ep-a-pooler"), ("db.test", "endpoint=ep-a endpoint=ep-b")] {
            assert!(route(Some(host), options).unwrap_err().contains("two endpoints"));
        }
    }

    #[test]
    fn the_control_planes_database_and_paths_are_no_endpoints() {
        for name in ["control", "control-pooler", "ep-a/../x", "", "-pooler"] {
            assert!(route(None, &format!("endpoint={name}")).unwrap_err().contains("is no endpoint"), "{name}");
        }
    }
}
