//! Points a connection string of a `.env` file to another server, and keeps the parts that belong to the application.

use ironpage_endpoint::escape::percent_encode;
use ironpage_import::conninfo::{self, Url, decoded};

/// Schemes of Postgres's drivers that do not have "postg" in them.
const SHORT_SCHEMES: [&str; 6] = ["ecto", "pg", "pgsql", "pgx", "pgx5", "psql"];
/// The parameters with which libpq, JDBC, Prisma and others choose a server and log in there, in lower case and without `_`. So do
/// all that begin with `ssl` or `gss`.
const OF_THE_SERVER: [&str; 31] = [
    "apikey",
    "authenticationpluginclassname",
    "channelbinding",
    "cloudsqlinstance",
    "database",
    "databasename",
    "db",
    "dbname",
    "endpoint",
    "host",
    "hostaddr",
    "krbsrvname",
    "loadbalancehosts",
    "passfile",
    "password",
    "port",
    "portnumber",
    "requireauth",
    "requirepeer",
    "requiressl",
    "servername",
    "service",
    "socket",
    "socketfactory",
    "socketfactoryarg",
    "targetservertype",
    "targetsessionattrs",
    "unixsock",
    "unixsocketpath",
    "user",
    "username",
];
/// Words of `options` with which proxies choose a server.
const ROUTES: [&str; 4] = ["endpoint=", "--endpoint=", "-cendpoint=", "project="];
/// Drivers that do not read libpq's parameters from a URL.
const OTHER_PARAMETERS: [&str; 3] = ["asyncpg", "pg8000", "r2dbc"];

/// The scheme and the parameters of an application's connection string.
pub struct Own {
    scheme: String,
    /// Names and values, escaped as in a URL.
    parameters: Vec<(String, String)>,
}

impl Own {
    /// `None` unless the text is the URL of a Postgres server, or a list of libpq's keywords.
    pub fn of(text: &str) -> Option<Own> {
        if let Some((scheme, rest)) = split_scheme(text) {
            let found = Url::of(rest).parameters.into_iter().map(|it| (rest[it.keyword].into(), rest[it.value].into()));
            // Prisma's own schemes stand for its HTTP service.
            let scheme = if scheme.starts_with("prisma") { "postgresql" } else { scheme };
            return Some(Own { scheme: scheme.into(), parameters: found.collect() });
        }
        let is_keyword = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let parameter = |it: conninfo::Parameter| {
            let (name, value) = (&text[it.keyword], text.get(it.value)?);
            // A dollar sign stays, so that a reference is still recognised.
            is_keyword(name).then(|| (name.into(), percent_encode(unescaped(value).as_bytes(), b"-._~/,$")))
        };
        let parameters = conninfo::keywords(text).into_iter().map(parameter).collect::<Option<_>>()?;
        (is_keyword_list(text) && !text.contains(';')).then(|| Own { scheme: "postgresql".into(), parameters })
    }

    /// The name of a parameter that would be kept, although it has a dollar sign.
    pub fn with_reference(&self) -> Option<&str> {
        self.parameters.iter().find(|(name, value)| !is_of_the_server(name) && value.contains('$')).map(|(name, _)| name.as_str())
    }

    /// The driver, if it may refuse the parameters that [`Own::at`] adds.
    pub fn unusual_driver(&self) -> Option<&'static str> {
        OTHER_PARAMETERS.into_iter().find(|driver| self.scheme.contains(driver))
    }

    /// `uri`, a connection string of ours, with the application's scheme and parameters.
    pub fn at(&self, uri: &str) -> String {
        let rest = conninfo::behind_scheme(uri).unwrap_or(uri);
        let (mut address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut all: Vec<(&str, String)> =
            query.split('&').filter_map(|it| it.split_once('=')).map(|(n, v)| (n, v.into())).collect();
        // JDBC takes no user before the host.
        if let Some((account, host)) = address.split_once('@').filter(|_| self.scheme.starts_with("jdbc:")) {
            all.extend(["user", "password"].into_iter().zip(account.splitn(2, ':').map(String::from)));
            address = host;
        }
        let has_authority = all.iter().any(|(name, _)| *name == "sslrootcert");
        let old_authority = self.value_of("sslrootcert");
        // A check of the certificate stays, unless it needs the old server's CA.
        if let Some(mode) = self.value_of("sslmode").filter(|mode| mode.starts_with("verify-") && !has_authority)
            && old_authority.is_none_or(|file| file == "system")
        {
            all.retain(|(name, _)| *name != "sslmode");
            all.push(("sslmode", mode.into()));
            all.extend(old_authority.map(|system| ("sslrootcert", system.into())));
        }
        for (name, value) in self.parameters.iter().filter(|(name, _)| !is_of_the_server(name) && name != "options") {
            all.extend((!name.is_empty()).then(|| (name.as_str(), value.clone())));
        }
        if let Some(own) = self.value_of("options").map(without_route).filter(|own| !own.is_empty()) {
            match all.iter_mut().find(|(name, _)| *name == "options") {
                Some((_, route)) => *route += &format!("%20{own}"),
                None => all.push(("options", own)),
            }
        }
        let query = all.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&");
        percent_encode(format!("{}://{address}?{query}", self.scheme).as_bytes(), b"-._~:/?[]@&=%+,")
    }

    fn value_of(&self, wanted: &str) -> Option<&str> {
        self.parameters.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }
}

/// Whether the text leads to a Postgres server, in any driver's form. A reference like `${DATABASE_URL}` does not.
pub fn is_connection_string(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| scheme.contains("postg"))
        || split_scheme(text).is_some()
        || is_keyword_list(text)
}

/// Takes the forms of drivers too, like `jdbc:postgresql://` and `postgresql+psycopg://`.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-._:".contains(&byte));
    (is_scheme && (scheme.contains("postg") || SHORT_SCHEMES.contains(&scheme))).then_some((scheme, rest))
}

/// `host=a port=1` as in libpq, `Host=a;Database=b` as in .NET, or `pgsql:host=a;dbname=b` as in PHP.
fn is_keyword_list(text: &str) -> bool {
    let before_signs = text.rsplit_once('=').into_iter().flat_map(|(before, _)| before.split('='));
    let names: Vec<_> = before_signs.filter_map(|part| part.trim_end().rsplit([' ', '\t', '\n', ';', ':']).next()).collect();
    let has = |wanted: &[&str]| names.iter().any(|name| wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name)));
    has(&["host", "hostaddr", "service", "dbname"]) || has(&["server"]) && has(&["database", "port"])
}

fn is_of_the_server(name: &str) -> bool {
    let name = decoded(name).unwrap_or_default().to_ascii_lowercase().replace('_', "");
    name.starts_with("ssl") || name.starts_with("gss") || OF_THE_SERVER.contains(&name.as_str())
}

/// Drivers disagree on whether `+` is a space, so the other words keep their bytes.
fn without_route(options: &str) -> String {
    let options = options.replace(' ', "%20");
    let bare = |word: &str| word.trim_end_matches("%20").trim_end_matches('+').to_string();
    let mut words: Vec<&str> = Vec::new();
    for word in options.split_inclusive("%20").flat_map(|part| part.split_inclusive('+')) {
        if decoded(word).is_some_and(|word| ROUTES.iter().any(|route| word.starts_with(route))) {
            words.pop_if(|last| bare(last) == "-c");
        } else {
            words.push(word);
        }
    }
    bare(&words.concat())
}

/// A value of libpq's keyword form, without its backslashes.
fn unescaped(value: &str) -> String {
    let mut characters = value.chars();
    std::iter::from_fn(|| characters.next().and_then(|it| if it == '\\' { characters.next() } else { Some(it) })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_the_applications_parameters_move_to_the_new_server() {
        let uri = "postgresql://app:p%40@new:5/db?sslmode=require&options=endpoint%3Dep-n";
        let (server, route) = ("app:p%40@new:5/db", "options=endpoint%3Dep-n");
        let ours = format!("{server}?sslmode=require&{route}");
        for (old, new) in [
            ("postgres://u:p@old/a", format!("postgres://{ours}")),
            ("postgresql+psycopg://old/a?sslmode=disable&host=/tmp&password=x&", format!("postgresql+psycopg://{ours}")),
            ("ecto://old/a?pool_size=3&ssl=true&channel_binding=require", format!("ecto://{ours}&pool_size=3")),
            ("postgresql://old/a?schema=it's&pgbouncer=true", format!("postgresql://{ours}&schema=it%27s&pgbouncer=true")),
            ("prisma+postgres://old/?api_key=secret", format!("postgresql://{ours}")),
            ("postgres://old?options=-c%20endpoint%3Dep-o%20-c a=b", format!("postgres://{ours}%20-c%20a=b")),
            ("postgres://old?options=-c+a%3DUTC%2B1+project%3Do", format!("postgres://{ours}%20-c+a%3DUTC%2B1")),
            ("postgres://old?options=endpoint%3Dep-o", format!("postgres://{ours}")),
            ("postgres://old?sslmode=verify-ca&sslrootcert=old.crt", format!("postgres://{ours}")),
            ("postgres://old?sslmode=verify-full", format!("postgres://{server}?{route}&sslmode=verify-full")),
            (r"host = old port=1 options='-c a=b&\'c'", format!("postgresql://{ours}%20-c%20a%3Db%26%27c")),
            (
                "jdbc:postgresql://old/a?user=u&password=p&currentSchema=s",
                format!("jdbc:postgresql://new:5/db?sslmode=require&{route}&user=app&password=p%40&currentSchema=s"),
            ),
        ] {
            assert_eq!(Own::of(old).unwrap().at(uri), new, "{old}");
            assert_eq!(Own::of(&new).unwrap().at(uri), new, "a second checkout adds nothing");
        }
        let own = Own::of("postgres://old?options=-c%20a%3Db").unwrap();
        assert_eq!(
            own.at("postgresql://a@ep-n.db/d?sslmode=require"),
            "postgres://a@ep-n.db/d?sslmode=require&options=-c%20a%3Db"
        );
    }

    #[test]
    fn connection_strings_are_recognised_in_every_form() {
        for text in ["Host=a;Database=b", "pgsql:host=a;dbname=b", "Server=a;Port=1", "${URL:-postgres://a}"] {
            assert!(is_connection_string(text) && Own::of(text).is_none(), "{text}");
        }
        for text in ["", "host", "redis://a", "mysql://a/b?host=c", "${URL}", "-c a=b", "ü=é"] {
            assert!(!is_connection_string(text) && Own::of(text).is_none(), "{text}");
        }
    }
}
