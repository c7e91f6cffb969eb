//! Finds the secrets in connection strings of other servers, in both forms that libpq takes (conninfo_uri_parse and
//! conninfo_parse, fe-connect.c). Everyone on the machine can see the arguments of processes. So we overwrite our own, and
//! programs that we start get secrets through their environment.

use ironpage_endpoint::sys;
use std::ops::Range;

/// Keywords of libpq whose values are secret.
const SECRET: [&str; 2] = ["password", "sslpassword"];

/// Overwrites the secrets of `text`, which is one of this process's arguments, in the arguments themselves.
pub fn hide_in_arguments(text: &str) {
    let secrets = secrets(text);
    if !secrets.is_empty() {
        sys::overwrite_arguments(text.as_bytes(), &secrets);
    }
}

/// The variables that libpq reads, to be given to programs that connect later.
pub fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    all.filter(|(name, _)| is_of_libpq(name)).collect()
}

/// Whether libpq may read the variable of this name.
fn is_of_libpq(name: &str) -> bool {
    name.starts_with("PG") && !name.starts_with("PG_") && name != "PGDATA"
}

/// The part of a URL after its scheme; `None` if the text is no URL of a Postgres server.
pub fn behind_scheme(text: &str) -> Option<&str> {
    text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"))
}

/// `text` without its secrets. The same server, database and user give the same result, whatever the password is.
pub fn without_secrets(text: &str) -> String {
    let mut plain = String::new();
    let mut at = 0;
    for secret in secrets(text) {
        plain += &text[at..secret.start];
        at = secret.end;
    }
    (plain + &text[at..]).replace(":@", "@")
}

/// The first host in the text, or the service whose section has the host.
pub(crate) fn host(text: &str) -> Option<String> {
    let (rest, parameters) = match behind_scheme(text) {
        Some(rest) => {
            let url = Url::of(rest);
            let hosts = &rest[url.hosts];
            let end = if hosts.starts_with('[') { hosts.find(']') } else { hosts.find([',', ':']) };
            let host = hosts[..end.unwrap_or(hosts.len())].trim_start_matches('[');
            if !host.is_empty() {
                return decoded(host);
            }
            (rest, url.parameters)
        }
        None => (text, keywords(text)),
    };
    let value = |wanted: &str| {
        let found = parameters.iter().find(|parameter| &rest[parameter.keyword.clone()] == wanted)?;
        decoded(rest[found.value.clone()].split(',').next()?).filter(|value| !value.is_empty())
    };
    value("host").or_else(|| value("hostaddr")).or_else(|| value("service"))
}

/// The places of the secrets' values in `text`.
fn secrets(text: &str) -> Vec<Range<usize>> {
    match behind_scheme(text) {
        Some(rest) => in_url(rest, text.len() - rest.len()),
        None => {
            let secret = |parameter: &Parameter| SECRET.contains(&&text[parameter.keyword.clone()]);
            keywords(text).into_iter().filter(secret).map(|parameter| parameter.value).collect()
        }
    }
}

fn in_url(rest: &str, offset: usize) -> Vec<Range<usize>> {
    let url = Url::of(rest);
    let mut found: Vec<Range<usize>> = url.password.iter().cloned().collect();
    found.extend(url.parameters.into_iter().filter(|parameter| parameter.is_secret(rest)).map(|parameter| parameter.value));
    found.into_iter().map(|range| range.start + offset..range.end + offset).collect()
}

/// The database that the text names.
pub fn database(text: &str) -> Option<String> {
    let is_dbname = |text: &str, parameter: &Parameter| &text[parameter.keyword.clone()] == "dbname";
    let Some(rest) = behind_scheme(text) else {
        return keywords(text).into_iter().rfind(|it| is_dbname(text, it)).map(|it| text[it.value].into());
    };
    let url = Url::of(rest);
    let of_path = rest[url.hosts.end..].strip_prefix('/').and_then(|path| path.split('?').next());
    let of_query = url.parameters.into_iter().rfind(|it| is_dbname(rest, it)).map(|it| &rest[it.value]);
    decoded(of_query.or(of_path)?).filter(|name| !name.is_empty())
}

/// The places of a URL's parts, in the text after its scheme.
pub struct Url {
    /// The password in USER:PASSWORD@.
    pub password: Option<Range<usize>>,
    /// HOST:PORT, or several of them with commas between.
    pub hosts: Range<usize>,
    pub parameters: Vec<Parameter>,
}

/// KEYWORD=VALUE, after the '?' of a URL or in a list of its own.
pub struct Parameter {
    pub keyword: Range<usize>,
    pub value: Range<usize>,
}

impl Parameter {
    pub(crate) fn is_secret(&self, rest: &str) -> bool {
        let keyword = rest.get(self.keyword.clone()).and_then(decoded);
        keyword.is_none_or(|keyword| SECRET.contains(&keyword.as_str()))
    }
}

impl Url {
    pub fn of(rest: &str) -> Url {
        // The first '@' ends the user, unless a '/' comes before it.
        let user = rest.find(['@', '/']).filter(|at| rest[*at..].starts_with('@'));
        let password = user.and_then(|end| Some(rest[..end].find(':')? + 1..end));
        let hosts = user.map_or(0, |at| at + 1);
        let hosts = hosts..rest[hosts..].find(['/', '?']).map_or(rest.len(), |end| hosts + end);
        let mut parameters = Vec::new();
        let from = user.unwrap_or(0);
        let mut at = rest[from..].find('?').map_or(rest.len(), |query| from + query + 1);
        while at < rest.len() {
            let end = rest[at..].find('&').map_or(rest.len(), |next| at + next);
            let equals = rest[at..end].find('=').map_or(end, |equals| at + equals);
            parameters.push(Parameter { keyword: at..equals, value: (equals + 1).min(end)..end });
            at = end + 1;
        }
        Url { password, hosts, parameters }
    }
}

/// The places of the parts of `host=a port=1`. Values are without their quotes.
pub fn keywords(text: &str) -> Vec<Parameter> {
    let bytes = text.as_bytes();
    let byte = |at: usize| bytes.get(at).copied();
    let skip = |mut at: usize, unless: &dyn Fn(u8) -> bool| {
        while byte(at).is_some_and(|byte| !unless(byte)) {
            at += 1;
        }
        at
    };
    let (mut found, mut at) = (Vec::new(), 0);
    loop {
        at = skip(at, &|byte| !byte.is_ascii_whitespace());
        let keyword = at;
        at = skip(at, &|byte| byte == b'=' || byte.is_ascii_whitespace());
        let keyword = keyword.min(at)..at;
        at = skip(at, &|byte| byte == b'=');
        if byte(at).is_none() {
            return found;
        }
        at = skip(at + 1, &|byte| !byte.is_ascii_whitespace());
        let is_quoted = byte(at) == Some(b'\'');
        at += usize::from(is_quoted);
        let start = at;
        while let Some(byte) = byte(at) {
            match byte {
                b'\\' => at += 2,
                b'\'' if is_quoted => break,
                _ if !is_quoted && byte.is_ascii_whitespace() => break,
                _ => at += 1,
            }
        }
        at = at.min(bytes.len());
        found.push(Parameter { keyword, value: start..at });
        at = (at + usize::from(is_quoted)).min(bytes.len());
    }
}

/// Decodes the %XX in a part of a URL; `None` if that gives no text.
pub fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&byte, behind)) = rest.split_first() {
        rest = behind;
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        rest = rest.get(2..)?;
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_compare_equal_without_their_passwords() {
        let plain = "postgres://u@h/db?sslmode=disable";
        assert_eq!(without_secrets("postgres://u:p%40ss@h/db?sslmode=disable"), plain);
        assert_eq!(without_secrets(plain), plain);
        assert_eq!(without_secrets("host=a password=one user=b"), without_secrets("host=a password=other user=b"));
        assert_ne!(without_secrets("host=a user=b"), without_secrets("host=a user=c"));
    }

    #[test]
    fn secrets_are_found_in_both_forms() {
        let found = |text: &'static str| secrets(text).into_iter().map(|range| &text[range]).collect::<Vec<_>>();
        let none: [&str; 0] = [];
        assert_eq!(found("postgres://u:p%40ss:x@h/db?a=b:c@d"), ["p%40ss:x"]);
        assert_eq!(found("postgresql://u@h?password=a%20b&sslmode=disable&sslpassword=c"), ["a%20b", "c"]);
        assert_eq!(found("postgres://u:p@h1,h2:5?%70assword=q"), ["p", "q"]);
        assert_eq!(found("postgres://u:p?x@h/"), ["p?x"], "as libpq reads it");
        assert_eq!(found("postgres://h:5432/db"), none);
        assert_eq!(found("postgres:///db?host=/tmp&user=a:b@c"), none);
        assert_eq!(found("host=a password=secret user=b"), ["secret"]);
        assert_eq!(found("password = 'it\\'s a \\\\ secret' host=a"), ["it\\'s a \\\\ secret"]);
        assert_eq!(found("host=a password=two\\ words sslpassword=x"), ["two\\ words", "x"]);
        assert_eq!(found("passfile=/x user='password=no'"), none);
        for odd in ["", "=", "password", "password=", "password='", "password=\\", "a==b", "postgres://", "postgres://:@", "é=ü"]
        {
            assert!(found(odd).iter().all(|secret| secret.len() < 2), "{odd}");
        }
    }

    #[test]
    fn finds_the_database_of_each_form() {
        for (text, wanted) in [
            ("postgres://u:p@db:5432/my%20shop?sslmode=require", Some("my shop")),
            ("postgres:///a?host=/tmp&dbname=b", Some("b")),
            ("host=db dbname = 'shop'", Some("shop")),
            ("postgres://db/?user=a", None),
            ("postgres://?host=/tmp", None),
            ("/backups/shop", None),
        ] {
            assert_eq!(database(text).as_deref(), wanted, "{text}");
        }
    }
}
