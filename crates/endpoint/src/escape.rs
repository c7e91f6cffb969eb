//! Escapes text for terminals and for URLs.

/// SQL can put control characters into a name. A terminal would act on them.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Escapes all bytes except ASCII letters, digits and `plain`.
pub fn percent_encode(bytes: &[u8], plain: &[u8]) -> String {
    let encode = |byte: &u8| match byte.is_ascii_alphanumeric() || plain.contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    bytes.iter().map(encode).collect()
}
