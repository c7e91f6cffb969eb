//! Ids, and the rules for the names that users choose.

use crate::error::{Error, Result, quoted};
use ironpage_agent_wire::{ADMINISTRATION_DATABASE, ADMINISTRATOR, OWNER_ROLE};
use ring::rand::{SecureRandom, SystemRandom};

const ID_ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_LENGTH: usize = 10;
pub const NAME_CHARACTERS_MAX: usize = 128;
/// NAMEDATALEN - 1. Postgres silently shortens longer names.
const SQL_NAME_BYTES_MAX: usize = 63;

/// `prefix` has two letters for the kind of object, such as `pr` for a project.
pub fn new_id(prefix: &str) -> Result<String> {
    Ok(format!("{prefix}-{}", random_text(ID_ALPHABET, ID_LENGTH)?))
}

pub fn random_text(alphabet: &[u8], length: usize) -> Result<String> {
    let mut text = String::new();
    while text.len() < length {
        let mut bytes = [0; 64];
        SystemRandom::new().fill(&mut bytes).map_err(|_| Error::internal("the kernel gives no random bytes"))?;
        // Bytes beyond the alphabet are dropped, so that all characters are equally likely.
        let characters = bytes.iter().filter_map(|byte| alphabet.get(usize::from(*byte) % alphabet.len().next_power_of_two()));
        text.extend(characters.take(length - text.len()).map(|byte| char::from(*byte)));
    }
    Ok(text)
}

pub fn is_id(prefix: &str, text: &str) -> bool {
    let rest = text.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('-'));
    rest.is_some_and(|rest| rest.len() == ID_LENGTH && rest.bytes().all(|byte| ID_ALPHABET.contains(&byte)))
}

/// False for control characters, and for those that are invisible, end a line or turn the text around.
pub fn is_printable(character: char) -> bool {
    let is_hidden = matches!(character, '\u{200B}' | '\u{200E}' | '\u{200F}' | '\u{2028}'..='\u{202E}' | '\u{2060}'..='\u{2069}');
    !character.is_control() && !is_hidden && character != '\u{FEFF}'
}

pub fn check_organisation(name: &str) -> Result<()> {
    check("new organisation", name, label_problem("or", name))
}

pub fn check_user(name: &str) -> Result<()> {
    check("user", name, label_problem("us", name))
}

pub fn check_key(name: &str) -> Result<()> {
    check("key", name, label_problem("ky", name))
}

/// An email address in the form in which the tables have it. The server sends no mail, so it accepts whatever looks like one.
pub fn email(text: &str) -> Result<String> {
    // Only ASCII is folded: the Kelvin sign must not become the K of somebody else's address.
    let address = text.trim().to_ascii_lowercase();
    let has_parts =
        address.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty() && !host.contains('@'));
    let is_plain = address.chars().all(|character| is_printable(character) && !character.is_whitespace());
    match has_parts && is_plain && address.len() <= 254 {
        true => Ok(address),
        false => Err(Error::invalid(format!("{} is no email address. Write it like ada@example.com", quoted(text)))),
    }
}

pub fn check_project(name: &str) -> Result<()> {
    check("project", name, label_problem("pr", name))
}

pub fn check_branch(name: &str) -> Result<()> {
    check("branch", name, label_problem("br", name).or(label_problem("ep", name)))
}

pub fn check_role(name: &str) -> Result<()> {
    check("role", name, sql_problem(name).or(is_reserved_role(name).then_some("it is reserved")))
}

/// A role that is granted may be one of Postgres's own. The endpoint refuses the dangerous ones.
pub fn check_granted_role(name: &str) -> Result<()> {
    check("role", name, sql_problem(name))
}

pub fn check_database(name: &str) -> Result<()> {
    // libpq expands such a dbname (recognized_connection_string in fe-connect.c), so psql and pg_dump would connect elsewhere.
    let is_connection_string = name.contains('=') || name.starts_with("postgres://") || name.starts_with("postgresql://");
    let problem = sql_problem(name)
        .or(is_connection_string.then_some("Postgres's tools would take it for a connection string"))
        .or(is_reserved_database(name).then_some("it is reserved"));
    check("database", name, problem)
}

/// The API neither shows nor changes these roles.
pub fn is_reserved_role(name: &str) -> bool {
    [ADMINISTRATOR, OWNER_ROLE, "public", "none"].contains(&name) || name.starts_with("pg_")
}

/// The API neither shows nor changes these databases.
pub fn is_reserved_database(name: &str) -> bool {
    [ADMINISTRATION_DATABASE, "template0", "template1"].contains(&name)
}

fn check(what: &str, name: &str, problem: Option<&str>) -> Result<()> {
    match problem {
        Some(why) => Err(Error::invalid(format!("a {what} cannot be named {}: {why}. Choose another name", quoted(name)))),
        None => Ok(()),
    }
}

fn label_problem(prefix: &str, name: &str) -> Option<&'static str> {
    common_problem(name)
        .or((name.chars().count() > NAME_CHARACTERS_MAX).then_some("it has more than 128 characters"))
        .or((name.trim() != name).then_some("it begins or ends with a space"))
        .or(is_id(prefix, name).then_some("it looks like an id"))
}

fn sql_problem(name: &str) -> Option<&'static str> {
    common_problem(name).or((name.len() > SQL_NAME_BYTES_MAX).then_some("it has more than 63 bytes"))
}

fn common_problem(name: &str) -> Option<&'static str> {
    match name {
        "" => Some("it is empty"),
        "." | ".." => Some("HTTP clients would remove it from a URL"),
        _ => (!name.chars().all(is_printable)).then_some("it has a character that cannot be printed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_be_taken_for_an_id() {
        let id = new_id("br").unwrap();
        assert!(is_id("br", &id) && check_branch(&id).is_err(), "{id}");
        assert!(check_branch("pr-1234").is_ok() && check_branch("br-fix").is_ok() && check_branch("feature/ü x").is_ok());
    }

    #[test]
    fn the_length_of_an_sql_name_counts_bytes() {
        assert!(check_role(&"ä".repeat(31)).is_ok());
        assert!(check_role(&"ä".repeat(32)).is_err());
        assert!(check_branch(&"ä".repeat(128)).is_ok());
    }
}
