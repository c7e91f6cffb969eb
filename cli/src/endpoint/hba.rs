//! The pg_hba.conf of an endpoint that has TLS or serves other machines.

use crate::cluster::Cluster;
use std::net::IpAddr;

/// The methods that Postgres 15 knows (parse_hba_line, libpq/hba.c).
const METHODS: [&str; 12] =
    ["trust", "reject", "scram-sha-256", "md5", "password", "gss", "ident", "peer", "pam", "ldap", "radius", "cert"];

/// The whole file, with the user's `lines` in it.
pub fn complete(cluster: &Cluster, lines: &str) -> String {
    let head = "# Made by Ironpage. Change it with `ironpage endpoint set NAME --hba FILE`.\n\
                local all all trust\nlocal replication all trust\n";
    let loopback = |method| format!("host all all 127.0.0.1/32 {method}\nhost replication all 127.0.0.1/32 {method}\n");
    // The first rule that fits decides. Only the cluster's owner can enter the socket's directory, but every user of the machine
    // can reach loopback.
    match cluster.credentials() {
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
    let (kind, address, method) = match words[..] {
        [] => return Ok(false),
        ["local", _, _, method, ..] => return known(method).map(|()| false),
        [kind, _, _, address, mask, method, ..] if mask.parse::<IpAddr>().is_ok() && address.parse::<IpAddr>().is_ok() => {
            (kind, address, method)
        }
        [_, _, _, address, ..] if address.parse::<IpAddr>().is_ok() => return Err(format!("needs a mask, like {address}/32")),
        [kind, _, _, address, method, ..] => (kind, address, method),
        _ => return Err("is too short; it needs `hostssl DATABASE ROLE ADDRESS METHOD`".into()),
    };
    if let Some((ip, bits)) = address.split_once('/') {
        let fits = |ip: IpAddr| bits.parse::<u8>().is_ok_and(|bits| bits <= if ip.is_ipv4() { 32 } else { 128 });
        ip.parse().ok().filter(|ip| fits(*ip)).ok_or("has no valid network; write one like 10.0.0.0/8")?;
    }
    known(method)?;
    match (kind, method) {
        ("host" | "hostssl" | "hostnossl" | "hostgssenc" | "hostnogssenc", "reject") => Ok(false),
        ("hostssl", "trust" | "ident" | "peer") => Err(format!("checks no secret with '{method}'; write scram-sha-256")),
        ("hostssl", _) => Ok(true),
        _ => Err(format!("begins with '{}', but connections need TLS; write hostssl", kind.escape_debug())),
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn takes_rules_with_tls_and_a_secret_as_editors_save_them() {
        let file =
            "\u{feff}# app\r\nhost all bad all reject\r\nhostssl \"a b\", c app \\\r\n 10.0.0.0 255.0.0.0 scram-sha-256 # x";
        let text = check(file.as_bytes()).unwrap();
        assert!(text.starts_with("# app\nhost") && text.ends_with("# x\n") && !text.contains('\r'), "{text}");
    }

    #[test]
    fn refuses_rules_that_would_let_strangers_in_or_keep_postgres_from_starting() {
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
