//! Replaces values in the rows of COPY's text format (Postgres's manual, "COPY", "Text Format").

use crate::error::{Error, Result};
use ironpage_control_api::{Mask, MaskingRule};
use ring::hmac;
use serde::Deserialize;

const NULL: &str = r"\N";
const HASH_LENGTH: usize = 32;
/// RFC 2606 reserves this domain, so no mail to it reaches anybody.
const DOMAIN: &str = "@example.com";
const EMAIL_LETTERS: std::ops::RangeInclusive<usize> = 8..=20;

/// It is random for each branch, and is never stored. So nobody can test guesses of an original value.
pub struct Key(hmac::Key);

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Type {
    Text,
    /// `char(n)`, whose trailing spaces do not count.
    Padded,
    Uuid,
    Bytes,
    Other,
}

pub enum ColumnMask {
    /// Escaped for COPY.
    Constant(String),
    Digits {
        prefix: &'static str,
    },
    /// Values that differ only in case get results that do, so citext and `lower()` find the same rows as before.
    Letters {
        count: usize,
        suffix: &'static str,
    },
    Scramble,
    Unpadded(Box<ColumnMask>),
}

impl Key {
    pub fn new() -> Result<Key> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        key.map(Key).map_err(|_| Error::internal("the kernel gives no random bytes"))
    }

    /// An endless series that depends only on the key and the value.
    fn bytes(&self, value: &str) -> impl Iterator<Item = u8> + use<> {
        let seed = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&self.0, value.as_bytes()).as_ref());
        (0u64..).flat_map(move |block| hmac::sign(&seed, &block.to_le_bytes()).as_ref().to_vec())
    }
}

impl ColumnMask {
    /// `length` is the column's limit of characters. The error says why the mask does not fit.
    pub fn new(rule: &MaskingRule, of: Type, length: Option<usize>) -> std::result::Result<ColumnMask, &'static str> {
        let room = length.unwrap_or(usize::MAX);
        match (rule.mask, of) {
            (_, Type::Padded) => ColumnMask::new(rule, Type::Text, length).map(|mask| ColumnMask::Unpadded(Box::new(mask))),
            (Mask::Null, _) => Ok(ColumnMask::Constant(NULL.into())),
            (Mask::Value, _) => Ok(ColumnMask::Constant(escaped(rule.value.as_deref().unwrap_or_default()))),
            (Mask::Hash, Type::Text) => Ok(ColumnMask::Letters { count: HASH_LENGTH.min(room), suffix: "" }),
            // Postgres also reads a UUID without hyphens.
            (Mask::Hash, Type::Uuid) => Ok(ColumnMask::Digits { prefix: "" }),
            (Mask::Hash, Type::Bytes) => Ok(ColumnMask::Digits { prefix: r"\\x" }),
            (Mask::Hash, Type::Other) => Err("the mask hash is for text, uuid and bytea, so use value or null"),
            (Mask::Email, Type::Text) => match room.saturating_sub(DOMAIN.len()).min(*EMAIL_LETTERS.end()) {
                count if EMAIL_LETTERS.contains(&count) => Ok(ColumnMask::Letters { count, suffix: DOMAIN }),
                _ => Err("the mask email needs room for 20 characters, so use hash"),
            },
            (Mask::Scramble, Type::Text) => Ok(ColumnMask::Scramble),
            (Mask::Email | Mask::Scramble, _) => Err("this mask is for text, so use value or null"),
            (Mask::NoRows, _) => Err("the mask no_rows is for a whole table"),
        }
    }

    fn of(&self, value: &str, key: &Key) -> String {
        match self {
            _ if value == NULL => NULL.into(),
            ColumnMask::Constant(constant) => constant.clone(),
            ColumnMask::Unpadded(mask) => mask.of(value.trim_end_matches(' '), key),
            ColumnMask::Digits { prefix } => {
                let digits = key.bytes(value).take(HASH_LENGTH).filter_map(|byte| char::from_digit(u32::from(byte % 16), 16));
                prefix.chars().chain(digits).collect()
            }
            ColumnMask::Letters { count, suffix } => {
                let lower = lower_case(value);
                let mut cases = (lower != value).then(|| key.bytes(value));
                let letters = key.bytes(&lower).take(*count).map(|random| {
                    let is_upper = cases.as_mut().and_then(Iterator::next).is_some_and(|case| case % 2 == 1);
                    char::from(if is_upper { b'A' } else { b'a' } + random % 26)
                });
                letters.chain(suffix.chars()).collect()
            }
            ColumnMask::Scramble => {
                let mut is_escaped = false;
                let replace = |(character, random): (char, u8)| {
                    let was_escaped = std::mem::replace(&mut is_escaped, false);
                    match character {
                        _ if was_escaped => character,
                        '0'..='9' => char::from(b'0' + random % 10),
                        _ if character.is_uppercase() => char::from(b'A' + random % 26),
                        _ if character.is_alphabetic() || !character.is_ascii() => char::from(b'a' + random % 26),
                        _ => {
                            is_escaped = character == '\\';
                            character
                        }
                    }
                };
                value.chars().zip(key.bytes(&lower_case(value))).map(replace).collect()
            }
        }
    }
}

/// One character for each, as `towlower` gives.
fn lower_case(value: &str) -> String {
    value.chars().filter_map(|character| character.to_lowercase().next()).collect()
}

fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('\t', r"\t").replace('\n', r"\n").replace('\r', r"\r")
}

/// Appends the masked row to `out`. Anything but exactly one row is an error, so that no value can slip past its mask.
pub fn apply(row: &[u8], masks: &[Option<ColumnMask>], key: &Key, out: &mut Vec<u8>) -> Result<()> {
    if masks.iter().all(Option::is_none) {
        out.extend_from_slice(row);
        return Ok(());
    }
    let line = str::from_utf8(row).ok().and_then(|row| row.strip_suffix('\n'));
    let line = line.filter(|line| !line.contains('\n') && line.split('\t').count() == masks.len());
    let line = line.ok_or_else(|| Error::internal("the source has sent a row of an unexpected form"))?;
    for (index, (value, mask)) in line.split('\t').zip(masks).enumerate() {
        match mask {
            Some(mask) => out.extend_from_slice(mask.of(value, key).as_bytes()),
            None => out.extend_from_slice(value.as_bytes()),
        }
        out.push(if index + 1 == masks.len() { b'\n' } else { b'\t' });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(row: &str, masks: &[Option<ColumnMask>], key: &Key) -> Result<String> {
        let mut out = Vec::new();
        apply(row.as_bytes(), masks, key, &mut out).map(|()| String::from_utf8(out).unwrap())
    }

    #[test]
    fn scramble_keeps_the_shape_and_the_escapes_but_no_letter_of_any_script() {
        let (key, masks) = (Key::new().unwrap(), [None, Some(ColumnMask::Scramble)]);
        let row = masked("1\tÄb 田中+49\\n\\\\t.\n", &masks, &key).unwrap();
        let class = |it: char| match it {
            '0'..='9' => '0',
            'A'..='Z' => 'A',
            'a'..='z' => 'a',
            other => other,
        };
        assert_eq!(row.chars().map(class).collect::<String>(), "0\tAa aa+00\\a\\\\a.\n");
        assert!(row.starts_with("1\t") && row.contains("\\n\\\\"), "{row}");
    }

    #[test]
    fn equal_values_stay_equal_under_one_key_only_and_null_stays() {
        let masks = [0, 1, 2].map(|_| Some(ColumnMask::Letters { count: 32, suffix: "" }));
        let [one, other] = [0, 1].map(|_| masked("x\tx\t\\N\n", &masks, &Key::new().unwrap()).unwrap());
        assert!(one[..32] == one[33..65] && one.ends_with("\t\\N\n") && one != other, "{one}{other}");
    }

    #[test]
    fn a_message_that_is_not_exactly_one_row_is_refused() {
        let (key, masks) = (Key::new().unwrap(), [None, Some(ColumnMask::Constant(escaped("a\tb\\")))]);
        assert_eq!(masked("1\tsecret\n", &masks, &key).unwrap(), "1\ta\\tb\\\\\n");
        for row in ["1\tsec", "ret\n", "secret\n1\tx\n", "1\t2\tsecret\n"] {
            assert!(masked(row, &masks, &key).is_err(), "{row:?}");
        }
    }
}
