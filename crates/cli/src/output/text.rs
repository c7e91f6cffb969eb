//! Prepares the server's texts and times for output.

use crate::output;
use ironpage_cluster::time;
use ironpage_endpoint::escape::printable;

pub fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    output::table(head, rows.map(|row| row.map(|cell| printable(&cell)))).join("\n")
}

/// A name as an argument in a command that the user may paste into a shell.
pub fn quoted(name: &str) -> String {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c));
    if is_plain { name.into() } else { format!("'{}'", printable(name).replace('\'', r"'\''")) }
}

/// A time in RFC 3339 as microseconds since 1970.
pub fn microseconds(time: &str) -> Option<i64> {
    time.parse().ok().map(jiff::Timestamp::as_microsecond)
}

/// A time in RFC 3339 in this machine's zone, or a dash.
pub fn local_time(time: Option<&str>) -> String {
    time.and_then(microseconds).map_or("-".into(), time::local)
}

pub fn yes_no(flag: bool) -> String {
    if flag { "yes" } else { "no" }.into()
}

/// The name that the API gives to a state.
pub fn word(state: impl serde::Serialize) -> String {
    serde_json::to_value(state).ok().and_then(|value| value.as_str().map(String::from)).unwrap_or_default()
}

/// Adds the fields of `more` to an object of the API.
pub fn with_fields(object: &impl serde::Serialize, more: serde_json::Value) -> serde_json::Value {
    let mut object = serde_json::json!(object);
    if let (Some(fields), serde_json::Value::Object(more)) = (object.as_object_mut(), more) {
        fields.extend(more);
    }
    object
}
