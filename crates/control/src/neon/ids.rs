//! Our ids in the forms that Neon's clients expect. Projects, endpoints and organisations keep theirs.

use crate::names::is_id;

/// neonctl takes a text for a branch's id only if three words follow `br-`. Otherwise it looks for a branch of that name.
pub fn shown_branch(id: &str) -> String {
    match (id.get(..6), id.get(6..9), id.get(9..)) {
        (Some(first), Some(second), Some(third)) => format!("{first}-{second}-{third}"),
        _ => id.into(),
    }
}

/// Any other text stays as it is, so that our own ids and names work too.
pub fn branch(given: &str) -> String {
    let id = format!("br-{}", given.strip_prefix("br-").unwrap_or_default().replace('-', ""));
    if is_id("br", &id) && shown_branch(&id) == given { id } else { given.into() }
}

/// A UUID of version 8 (RFC 9562, section 5.8) that has the id's ten characters as bytes.
pub fn shown_operation(id: &str) -> String {
    let hex: String = id.bytes().skip("op-".len()).map(|byte| format!("{byte:02x}")).collect();
    let (first, last) = hex.split_at_checked(8).unwrap_or_default();
    format!("{first}-0000-8000-8000-{last}")
}

pub fn operation(given: &str) -> String {
    let hex = given.replacen("-0000-8000-8000-", "", 1);
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok().map(char::from);
    let id = (0..hex.len()).step_by(2).map(byte).collect::<Option<String>>().map(|characters| format!("op-{characters}"));
    id.filter(|id| is_id("op", id)).unwrap_or(given.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_convert_both_ways_and_other_texts_stay() {
        assert_eq!(shown_branch("br-5t0m8c1vzq"), "br-5t0-m8c-1vzq");
        assert_eq!(branch("br-5t0-m8c-1vzq"), "br-5t0m8c1vzq");
        assert_eq!(shown_operation("op-w1r6b8n3fy"), "77317236-0000-8000-8000-62386e336679");
        assert_eq!(operation("77317236-0000-8000-8000-62386e336679"), "op-w1r6b8n3fy");
        for text in ["", "main", "br-", "br-5t0m8c1vzq", "br-5t-0m8c-1vzq", "op-w1r6b8n3fy", "äää-ü"] {
            assert_eq!((branch(text), operation(text)), (text.into(), text.into()));
        }
    }
}
