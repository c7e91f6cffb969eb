//! Numbers, times and messages, as pages show them.

pub use crate::client::escaped;
use askama::Template;
use std::borrow::Borrow;

/// The API's advice names its fields, and a page has other controls.
const ADVICE: [(&str, &str); 10] = [
    ("run `ironpage prices set FILE`", "add one under Server, Prices"),
    ("Set protected to false first", "An admin can turn the protection off in its settings"),
    ("Set protected to false, or expires_at to null", "Turn one of them off"),
    ("recursive=true deletes them too, and keep_children=true keeps them", "Choose what happens to them"),
    ("\"recursive\": true deletes them too", "Tick the box to delete them too"),
    (" in \"name\"", ""),
    ("default_branch", "default branch"),
    ("change the role with reset_password", "reset it under Roles and databases"),
    ("with `ironpage role reset-password`", "under Roles and databases"),
    ("Give it as `password`", "Enter it under Role and database"),
];

/// A message of the API, with a capital and a full stop.
pub fn sentence(message: &str) -> String {
    let mut text = ADVICE.iter().fold(message.to_string(), |text, (api, page)| text.replace(api, page));
    text.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
    if text.ends_with('.') { text } else { text + "." }
}

/// The name that the API gives to a state.
pub fn word(state: impl serde::Serialize) -> String {
    serde_json::json!(state).as_str().unwrap_or_default().replace('_', " ")
}

/// With a comma between thousands.
pub fn count(number: impl ToString) -> String {
    let digits = number.to_string();
    let comma = |index: usize| (index > 0 && (digits.len() - index).is_multiple_of(3)).then_some(',');
    digits.chars().enumerate().flat_map(|(index, digit)| comma(index).into_iter().chain([digit])).collect()
}

pub fn bytes(bytes: impl Borrow<u64>) -> String {
    let bytes = *bytes.borrow();
    match bytes.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => format!("{:.1} {}iB", bytes as f64 / 1024f64.powi(power as i32), char::from(b"KMGTPE"[power as usize - 1])),
    }
}

pub fn data_size(storage: &ironpage_control_api::BranchStorage) -> String {
    if storage.logical_bytes == 0 { "known once it runs".into() } else { bytes(storage.logical_bytes) }
}

/// In its two largest units.
pub fn duration(seconds: impl Borrow<u64>) -> String {
    let seconds = *seconds.borrow();
    let parts = [(seconds / 86_400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "min"), (seconds % 60, "s")];
    let shown = parts.iter().skip_while(|(number, _)| *number == 0).take(2).filter(|(number, _)| *number > 0);
    let shown: Vec<_> = shown.map(|(number, unit)| format!("{number} {unit}")).collect();
    if shown.is_empty() { "0 s".into() } else { shown.join(" ") }
}

pub fn milliseconds(milliseconds: impl Borrow<f64>) -> String {
    match *milliseconds.borrow() {
        time @ ..10.0 => format!("{time:.2} ms"),
        time @ ..1000.0 => format!("{time:.0} ms"),
        time @ ..60_000.0 => format!("{:.1} s", time / 1000.0),
        time => duration((time / 1000.0) as u64),
    }
}

/// In UTC. The page's script turns it into local time.
#[derive(Template)]
#[template(source = r#"<time datetime="{{ moment }}">{{ shown }}</time>"#, ext = "html")]
pub struct Time {
    moment: String,
    shown: String,
}

impl askama::filters::HtmlSafe for Time {}

pub fn time(rfc_3339: &str) -> Time {
    let [moment, shown] =
        ["%FT%TZ", "%F %T UTC"].map(|form| rfc_3339.parse().map(|time: jiff::Timestamp| time.strftime(form).to_string()));
    Time { moment: moment.unwrap_or_default(), shown: shown.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_in_usual_units() {
        assert_eq!([0, 999, 1000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([0, 1023, 1536, u64::MAX].map(bytes), ["0 B", "1023 B", "1.5 KiB", "16.0 EiB"]);
        assert_eq!([0, 59, 3601, 3660, 604_800].map(duration), ["0 s", "59 s", "1 h", "1 h 1 min", "7 d"]);
    }
}
