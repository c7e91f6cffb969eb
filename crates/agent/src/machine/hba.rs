//! The pg_hba.conf of an endpoint that has TLS or serves other machines.

use super::settings::Machine;
use std::net::IpAddr;

/// The proxy checks passwords too, and lets no client be `postgres`. Only the agent can reach the socket. The last rule lets the
/// extension refuse physical replication, because its message says what to use instead.
pub(crate) const HOSTED: &str =
    "# Made by Ironpage.\nlocal all postgres trust\nlocal all all scram-sha-256\nlocal replication all scram-sha-256\n";

/// The methods that every supported Postgres knows (parse_hba_line, libpq/hba.c).
const METHODS: [&str; 12] =
    ["trust", "reject", "scram-sha-256", "md5", "password", "gss", "ident", "peer", "pam", "ldap", "radius", "cert"];

/// The whole file, with the user's `lines` in it.
pub(crate) fn complete(machine: &Machine, lines: &str) -> String {
    let head = "# Made by Ironpage. Change it with `ironpage endpoint set NAME --hba FILE`.\n\
                local all all trust\nlocal replication all trust\n";
    let loopback = |method| format!("host all all 127.0.0.1/32 {method}\nhost replication all 127.0.0.1/32 {method}\n");
    // The first rule that fits decides. Only the cluster's owner can enter the socket's directory, but every user of the machine
    // can reach loopback.
    match machine.credentials {
        Some(_) => format!("{head}{lines}{}", loopback("scram-sha-256")),
        None => format!("{head}{}{lines}", loopback("trust")),
    }
}

/// Checks a user's file, and returns its text with plain line ends. An error names the line and the fix.
pub fn check(bytes: &[u8]) -> Result<String, String> {
    let text =
        std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or("it is not in UTF-8; save it as that")?;
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n").trim_end().to_string() + "\n";
    let (mut rule, mut has_remote) = (String::new(), false);
    for (number, line) in (1..).zip(text.lines()) {
        rule += line.strip_suffix('\\').unwrap_or(line);
        if !line.ends_with('\\') {
            let words = words(&std::mem::take(&mut rule));
            has_remote |= check_rule(&words).map_err(|why| format!("line {number} {why}"))?;
        }
    }
    match (rule.is_empty(), has_remote) {
        (false, _) => Err("its last line ends with a backslash".into()),
        (_, false) => Err("it lets nobody in; a line looks like `hostssl all app 10.0.0.0/8 scram-sha-256`".into()),
        _ => Ok(text),
    }
}

/// Splits a rule into its fields. Quotes protect spaces, and a list goes on after a comma (next_token, libpq/hba.c).
fn words(rule: &str) -> Vec<String> {
    let (mut words, mut is_quoted) = (vec![String::new()], false);
    for letter in rule.chars() {
        let last = words.len() - 1;
        match letter {
            '"' => is_quoted = !is_quoted,
            '#' if !is_quoted => break,
            ' ' | '\t' if !is_quoted && words[last].ends_with(',') => {}
            ' ' | '\t' if !is_quoted => words.push(String::new()),
            other => words[last].push(other),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns whether the rule lets clients in by TCP.
fn check_rule(words: &[String]) -> Result<bool, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let known = |method: &str| match METHODS.contains(&method) {
        true => Ok(()),
        false => Err(format!("has the unknown method '{}'; the usual one is scram-sha-256", method.escape_debug())),
    };
    if words.iter().flat_map(|word| word.split(',')).any(|name| name.starts_with('@')) {
        return Err("names another file with '@', which would not be copied; write its content here".into());
    }
    let is_ipv4 = |word: &str| word.parse::<IpAddr>().ok().map(|ip| ip.is_ipv4());
    let (kind, address, method, options) = match words[..] {
        [] => return Ok(false),
        ["local", _, _, method, ref options @ ..] => return known(method).and(check_options(method, options)).map(|()| false),
        [kind, _, _, address, mask, method, ref options @ ..]
            if is_ipv4(address).is_some() && is_ipv4(address) == is_ipv4(mask) =>
        {
            (kind, address, method, options)
        }
        [_, _, _, address, ..] if address.parse::<IpAddr>().is_ok() => return Err(format!("needs a mask, like {address}/32")),
        [kind, _, _, address, method, ref options @ ..] => (kind, address, method, options),
        _ => return Err("is too short; it needs `hostssl DATABASE ROLE ADDRESS METHOD`".into()),
    };
    if let Some((ip, bits)) = address.split_once('/') {
        let fits = |ip: IpAddr| bits.parse::<u8>().is_ok_and(|bits| bits <= if ip.is_ipv4() { 32 } else { 128 });
        ip.parse().ok().filter(|ip| fits(*ip)).ok_or("has no valid network; write one like 10.0.0.0/8")?;
    }
    if address.contains(',') {
        return Err("may have only one address; write a line for each".into());
    }
    known(method)?;
    check_options(method, options)?;
    match (kind, method) {
        ("host" | "hostssl" | "hostnossl" | "hostgssenc" | "hostnogssenc", "reject") => Ok(false),
        ("hostssl", "trust" | "ident" | "peer") => Err(format!("checks no secret with '{method}'; write scram-sha-256")),
        ("hostssl", _) => Ok(true),
        _ => Err(format!("begins with '{}', but connections need TLS; write hostssl", kind.escape_debug())),
    }
}

/// Postgres does not start if a method has an option of another one, or lacks one that it needs (parse_hba_auth_opt, libpq/hba.c).
fn check_options(method: &str, options: &[&str]) -> Result<(), String> {
    let known = match method {
        "ident" | "peer" | "cert" => "map",
        "gss" => "map krb_realm include_realm",
        "pam" => "pamservice pam_use_hostname",
        "radius" => "radiusservers radiussecrets radiusports radiusidentifiers",
        "ldap" => {
            "ldapurl ldapserver ldapport ldapscheme ldaptls ldapbasedn ldapbinddn ldapbindpasswd ldapsearchattribute \
             ldapsearchfilter ldapprefix ldapsuffix"
        }
        _ => "",
    };
    let names: Vec<_> = options.iter().map(|option| option.split_once('=').map_or("", |(name, _)| name)).collect();
    let is_known = |name: &&str| known.split_whitespace().chain(["clientcert", "clientname"]).any(|it| it == *name);
    let has = |name: &str| names.contains(&name);
    // The message leaves the option out, because it may contain a password.
    match (names.iter().position(|name| !is_known(name)), method) {
        (Some(at), _) => Err(format!("has an option that {method} does not know: word {} behind the method", at + 1)),
        (_, "ldap") if !["ldapurl", "ldapbasedn", "ldapprefix", "ldapsuffix"].into_iter().any(has) => {
            Err("needs one of the options ldapurl, ldapbasedn, ldapprefix and ldapsuffix".into())
        }
        (_, "radius") if !has("radiusservers") || !has("radiussecrets") => {
            Err("needs the options radiusservers and radiussecrets".into())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_secure_rules_with_bom_crlf_and_continuation_lines() {
        let file =
            "\u{feff}# app\r\nhost all bad all reject\r\nhostssl \"a b\", c app \\\r\n 10.0.0.0 255.0.0.0 scram-sha-256 # x";
        let text = check(file.as_bytes()).unwrap();
        assert!(text.starts_with("# app\nhost") && text.ends_with("# x\n") && !text.contains('\r'), "{text}");
        check(b"hostssl all all ::1 ffff:: ldap ldapserver=a ldapprefix=\"cn=\" clientcert=verify-ca").unwrap();
    }

    #[test]
    fn refuses_insecure_and_invalid_rules() {
        for (file, why) in [
            ("\nhost all all 0.0.0.0/0 scram-sha-256", "line 2 begins with 'host'"),
            ("hostssl all all all \"trust\"", "checks no secret"),
            ("hostssl all a, b 10.0.0.0/8 \\\ntrust", "checks no secret"),
            ("hostssl all all 10.0.0.1 md5", "needs a mask"),
            ("hostssl all all 10.0.0.0/33 md5", "no valid network"),
            ("hostssl all all all scram", "unknown method 'scram'"),
            ("hostssl all all", "too short"),
            ("# nothing\nlocal all all peer", "lets nobody in"),
            ("h\0o\0", "not in UTF-8"),
        ] {
            assert!(check(file.as_bytes()).unwrap_err().contains(why), "{file}");
        }
    }
}
