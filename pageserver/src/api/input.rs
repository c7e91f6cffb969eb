//! Parses the paths, queries and bodies of requests.

use super::error::ApiError;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

fn bad(why: impl Into<String>) -> ApiError {
    ApiError::BadRequest(why.into())
}

/// Splits a path at its slashes before decoding the parts, so that an encoded slash is part of a name.
pub fn path(path: &str) -> Result<Vec<String>, ApiError> {
    let rest = path.strip_prefix('/').ok_or_else(|| bad("the path does not begin with '/'"))?;
    rest.split('/').map(|part| percent_decode(part, "path")).collect()
}

fn percent_decode(text: &str, what: &str) -> Result<String, ApiError> {
    let wrong = || bad(format!("the {what} has a '%' without two hexadecimal digits, or is not UTF-8"));
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let (digits, after) = rest.split_at_checked(2).ok_or_else(wrong)?;
        let digits = std::str::from_utf8(digits).ok().filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        bytes.push(digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).ok_or_else(wrong)?);
        rest = after;
    }
    String::from_utf8(bytes).map_err(|_| wrong())
}

/// The query's parameters.
#[derive(Debug)]
pub struct Query(BTreeMap<String, String>);

impl Query {
    pub fn parse(query: &str) -> Result<Query, ApiError> {
        let mut parameters = BTreeMap::new();
        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let (name, value) = (percent_decode(name, "query")?, percent_decode(value, "query")?);
            if parameters.insert(name, value).is_some() {
                return Err(bad("the query has the same parameter twice"));
            }
        }
        Ok(Query(parameters))
    }

    /// Refuses all parameters.
    pub fn none(&self) -> Result<(), ApiError> {
        self.only(&[])
    }

    /// Refuses parameters that are not in `known`, because they would be ignored silently.
    pub fn only(&self, known: &[&str]) -> Result<(), ApiError> {
        match self.0.keys().find(|name| !known.contains(&name.as_str())) {
            None => Ok(()),
            Some(name) if known.is_empty() => {
                Err(bad(format!("'{}': this request takes no query parameters", name.escape_debug())))
            }
            Some(name) => {
                Err(bad(format!("'{}' is no parameter of this request, which takes {}", name.escape_debug(), known.join(", "))))
            }
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Parses a required parameter. `form` describes its format for the error message.
    pub fn required<T: std::str::FromStr>(&self, name: &str, form: &str) -> Result<T, ApiError> {
        let text = self.0.get(name).ok_or_else(|| bad(format!("the query needs {name}=, {form}")))?;
        text.parse().map_err(|_| bad(format!("{name}='{}' is not {form}", text.escape_debug())))
    }

    /// Like [`Query::required`], but the parameter may be missing.
    pub fn optional<T: std::str::FromStr>(&self, name: &str, form: &str) -> Result<Option<T>, ApiError> {
        self.has(name).then(|| self.required(name, form)).transpose()
    }

    /// Parses a boolean parameter. It is false if it is missing.
    pub fn flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.0.get(name).map(String::as_str) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(bad(format!("{name}='{}' is neither true nor false", other.escape_debug()))),
        }
    }
}

/// Parses a body, which must not be empty.
pub fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Err(bad("the body is empty; it must be a JSON object"));
    }
    // serde would also take the fields as an array, in the order of the declaration.
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err(bad("the body is not a JSON object"));
    }
    serde_json::from_slice(bytes).map_err(|error| bad(format!("the body is not what this request takes: {error}")))
}

/// Like [`body`], but an empty body stands for an object without fields.
pub fn body_or_default<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, ApiError> {
    if bytes.iter().all(u8::is_ascii_whitespace) { Ok(T::default()) } else { body(bytes) }
}
