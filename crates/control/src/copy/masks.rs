//! Replaces values in the rows of COPY's text format (Postgres's manual, "COPY", "Text Format").

// Nothing iterates over the hash table, and its random key keeps users from choosing values that collide.
#![allow(clippy::disallowed_types)]

use crate::error::{Error, Result};
use ironpage_control_api::{Mask, MaskingRule};
use ring::hmac;
use serde::Deserialize;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, Hash};

const NULL: &str = r"\N";
const HASH_LENGTH: usize = 32;
/// RFC 2606 reserves this domain, so no mail to it reaches anybody.
const DOMAIN: &str = "@example.com";
const EMAIL_LETTERS: std::ops::RangeInclusive<usize> = 8..=20;
/// Results with this many random characters do not collide by chance, even if all are digits.
const UNIQUE_LENGTH: usize = 20;
/// The table of short results takes 36 MB at this size. Further results are not remembered, and may collide.
const REMEMBERED_MAX: usize = 1_800_000;
const ATTEMPTS_MAX: u64 = 256;

/// Gives equal values the same result in all tables of one load, and different values different results.
pub struct Masker {
    /// It is random for each branch, and is never stored. So nobody can test guesses of an original value.
    key: hmac::Key,
    /// The suffixes and rooms of all [`ColumnMask::Letters`].
    rooms: BTreeSet<(&'static str, usize)>,
    /// Maps the hash of a mask and a short result to the hash of the value that has it.
    owners: HashMap<u64, u64>,
}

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
        /// The column's limit of characters, including the suffix, or the mask's full length if that is less.
        room: usize,
        suffix: &'static str,
    },
    Scramble,
    Unpadded(Box<ColumnMask>),
}

impl ColumnMask {
    /// `length` is the column's limit of characters. The error says why the mask does not fit.
    pub fn new(rule: &MaskingRule, of: Type, length: Option<usize>) -> std::result::Result<ColumnMask, &'static str> {
        let room = length.unwrap_or(usize::MAX);
        match (rule.mask, of) {
            (_, Type::Padded) => ColumnMask::new(rule, Type::Text, length).map(|mask| ColumnMask::Unpadded(Box::new(mask))),
            (Mask::Null, _) => Ok(ColumnMask::Constant(NULL.into())),
            (Mask::Value, _) => Ok(ColumnMask::Constant(escaped(rule.value.as_deref().unwrap_or_default()))),
            (Mask::Hash, Type::Text) => Ok(ColumnMask::Letters { room: HASH_LENGTH.min(room), suffix: "" }),
            // Postgres also reads a UUID without hyphens.
            (Mask::Hash, Type::Uuid) => Ok(ColumnMask::Digits { prefix: "" }),
            (Mask::Hash, Type::Bytes) => Ok(ColumnMask::Digits { prefix: r"\\x" }),
            (Mask::Hash, Type::Other) => Err("the mask hash is for text, uuid and bytea, so use value or null"),
            (Mask::Email, Type::Text) => match room.saturating_sub(DOMAIN.len()).min(*EMAIL_LETTERS.end()) {
                count if EMAIL_LETTERS.contains(&count) => Ok(ColumnMask::Letters { room: count + DOMAIN.len(), suffix: DOMAIN }),
                _ => Err("the mask email needs room for 20 characters, so use hash"),
            },
            (Mask::Scramble, Type::Text) => Ok(ColumnMask::Scramble),
            (Mask::Email | Mask::Scramble, _) => Err("this mask is for text, so use value or null"),
            (Mask::NoRows, _) => Err("the mask no_rows is for a whole table"),
        }
    }

    fn room(&self) -> Option<(&'static str, usize)> {
        match self {
            ColumnMask::Letters { room, suffix } => Some((suffix, *room)),
            ColumnMask::Unpadded(mask) => mask.room(),
            _ => None,
        }
    }
}

impl Masker {
    /// `masks` are all masks of the load.
    pub fn new<'a>(masks: impl Iterator<Item = &'a ColumnMask>) -> Result<Masker> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        let key = key.map_err(|_| Error::internal("the kernel gives no random bytes"))?;
        Ok(Masker { key, rooms: masks.filter_map(ColumnMask::room).collect(), owners: HashMap::new() })
    }

    /// Appends the masked row to `out`. Anything but exactly one row is an error, so that no value can slip past its mask.
    pub fn apply(&mut self, row: &[u8], masks: &[Option<ColumnMask>], out: &mut Vec<u8>) -> Result<()> {
        if masks.iter().all(Option::is_none) {
            out.extend_from_slice(row);
            return Ok(());
        }
        let line = str::from_utf8(row).ok().and_then(|row| row.strip_suffix('\n'));
        let line = line.filter(|line| !line.contains('\n') && line.split('\t').count() == masks.len());
        let line = line.ok_or_else(|| Error::internal("the source has sent a row of an unexpected form"))?;
        for (index, (value, mask)) in line.split('\t').zip(masks).enumerate() {
            match mask {
                Some(mask) => out.extend_from_slice(self.masked(mask, value)?.as_bytes()),
                None => out.extend_from_slice(value.as_bytes()),
            }
            out.push(if index + 1 == masks.len() { b'\n' } else { b'\t' });
        }
        Ok(())
    }

    fn masked(&mut self, mask: &ColumnMask, value: &str) -> Result<String> {
        Ok(match mask {
            _ if value == NULL => NULL.into(),
            ColumnMask::Constant(constant) => constant.clone(),
            ColumnMask::Unpadded(mask) => self.masked(mask, value.trim_end_matches(' '))?,
            ColumnMask::Digits { prefix } => {
                let digits = self.bytes(value, 0).take(HASH_LENGTH).filter_map(|byte| char::from_digit(u32::from(byte % 16), 16));
                prefix.chars().chain(digits).collect()
            }
            ColumnMask::Letters { room, suffix } => self.letters(value, *room, suffix)?,
            ColumnMask::Scramble => {
                let lower = lower_case(value);
                let is_short = unescaped(value).filter(|character| character.is_alphanumeric()).count() < UNIQUE_LENGTH;
                // There are more characters than the 26 that replace them, so a shape can run out of results.
                let attempt = self.free_attempt(&lower, is_short, |random| ("scramble", scrambled(&lower, random))).unwrap_or(0);
                scrambled(value, self.bytes(&lower, attempt))
            }
        })
    }

    /// The result has the length of the shortest masked column that the value fits in, so it is the same in all columns.
    fn letters(&mut self, value: &str, own_room: usize, suffix: &'static str) -> Result<String> {
        let shorter = self.rooms.range((suffix, unescaped(value).count().min(own_room))..=(suffix, own_room));
        let room = shorter.map(|(_, room)| *room).next().unwrap_or(own_room);
        let count = room - suffix.len();
        let letters = |random: Random| String::from_iter(random.take(count).map(|byte| char::from(b'a' + byte % 26)));
        let (lower, is_short) = (lower_case(value), count < UNIQUE_LENGTH);
        let too_few = || {
            Error::conflict(format!(
                "a masked column of length {room} has too few results for all values of all columns that would fit in it. An admin \
                has to give the columns of that length another mask"
            ))
        };
        let attempt = self.free_attempt(&lower, is_short, |random| (suffix, letters(random))).ok_or_else(too_few)?;
        let mut result = letters(self.bytes(&lower, attempt));
        if lower != value {
            let attempt = self.free_attempt(value, is_short, |random| (suffix, with_capitals(&result, random)));
            result = with_capitals(&result, self.bytes(value, attempt.ok_or_else(too_few)?));
        }
        Ok(result + suffix)
    }

    /// The first attempt whose result no other value has. An owner never changes, so a value always gets the same attempt.
    fn free_attempt<R: Hash>(&mut self, value: &str, is_short: bool, result: impl Fn(Random) -> R) -> Option<u64> {
        if !is_short {
            return Some(0);
        }
        let owner = self.owners.hasher().hash_one(value);
        (0..ATTEMPTS_MAX).find(|&attempt| {
            let result = self.owners.hasher().hash_one(result(self.bytes(value, attempt)));
            match self.owners.len() < REMEMBERED_MAX {
                true => *self.owners.entry(result).or_insert(owner) == owner,
                false => self.owners.get(&result).is_none_or(|other| *other == owner),
            }
        })
    }

    fn bytes(&self, value: &str, attempt: u64) -> Random {
        let seed = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&self.key, value.as_bytes()).as_ref());
        Box::new((attempt << 32..).flat_map(move |block| hmac::sign(&seed, &block.to_le_bytes()).as_ref().to_vec()))
    }
}

/// An endless series that depends only on the key, the value and the attempt.
type Random = Box<dyn Iterator<Item = u8>>;

/// Changes at least one of the letters to upper case. There are at most [`HASH_LENGTH`].
fn with_capitals(letters: &str, random: Random) -> String {
    let number = random.take(8).fold(0, |number, byte| number << 8 | u64::from(byte));
    let capitals = 1 + number % ((1 << letters.len()) - 1);
    letters
        .char_indices()
        .map(|(at, letter)| if capitals >> at & 1 == 1 { letter.to_ascii_uppercase() } else { letter })
        .collect()
}

fn scrambled(value: &str, random: Random) -> String {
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
    value.chars().zip(random).map(replace).collect()
}

/// The value's characters, with one backslash for each escape. COPY TO writes only escapes of two characters.
fn unescaped(value: &str) -> impl Iterator<Item = char> {
    let mut characters = value.chars();
    std::iter::from_fn(move || {
        let character = characters.next()?;
        if character == '\\' {
            characters.next();
        }
        Some(character)
    })
}

/// One character for each, as `towlower` gives.
fn lower_case(value: &str) -> String {
    value.chars().filter_map(|character| character.to_lowercase().next()).collect()
}

fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('\t', r"\t").replace('\n', r"\n").replace('\r', r"\r")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(rows: &str, masks: &[Option<ColumnMask>]) -> Result<String> {
        let (mut masker, mut out) = (Masker::new(masks.iter().flatten())?, Vec::new());
        rows.split('|').try_for_each(|row| masker.apply(row.as_bytes(), masks, &mut out))?;
        Ok(String::from_utf8(out).unwrap())
    }

    fn hash(room: usize) -> Option<ColumnMask> {
        Some(ColumnMask::Letters { room, suffix: "" })
    }

    #[test]
    fn scramble_keeps_the_shape_and_the_escapes_but_no_letter_of_any_script() {
        let row = masked("1\tÄb 田中+49\\n\\\\t.\n", &[None, Some(ColumnMask::Scramble)]).unwrap();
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
        let [one, other] = [0, 1].map(|_| masked("x\tx\t\\N\n", &[32; 3].map(hash)).unwrap());
        assert!(one[..32] == one[33..65] && one.ends_with("\t\\N\n") && one != other, "{one}{other}");
    }

    #[test]
    fn equal_values_stay_equal_in_columns_of_different_lengths() {
        let rows = masked("ä\\tc\tä\\tc\tä\\tc\n|\\N\tabcd\tabcd\n|\\N\t\\N\tabcdefghijk\n", &[3, 10, 32].map(hash)).unwrap();
        let results = rows.lines().map(|row| BTreeSet::from_iter(row.split('\t').filter(|value| *value != NULL)));
        let lengths = results.map(|results| Vec::from_iter(results.into_iter().map(str::len)));
        assert_eq!(Vec::from_iter(lengths), [[3], [10], [32]], "{rows}");
    }

    #[test]
    fn short_values_stay_different_and_a_hash_without_room_for_them_is_refused() {
        let numbers = |last: usize| Vec::from_iter((100..=last).chain(100..=last).map(|number| format!("{number}\n"))).join("|");
        for mask in [hash(3), Some(ColumnMask::Scramble)] {
            let rows = masked(&numbers(799), &[mask]).unwrap();
            assert_eq!(rows[..rows.len() / 2], rows[rows.len() / 2..]);
            assert_eq!(BTreeSet::from_iter(rows.lines()).len(), 700);
        }
        let characters = Vec::from_iter(('0'..='9').chain('a'..='z').map(|character| format!("{character}\n"))).join("|");
        assert!(masked(&characters, &[hash(1)]).unwrap_err().message.contains("column of length 1"));
    }

    #[test]
    fn short_values_that_differ_only_in_case_stay_different() {
        let spellings = |number| ["ab", "Ab", "aB", "AB"].map(|letters| format!("{letters}{number}\n"));
        let rows = masked(&Vec::from_iter((0..100).flat_map(spellings)).join("|"), &[hash(4)]).unwrap();
        assert_eq!([rows.to_lowercase(), rows].map(|rows| BTreeSet::from_iter(rows.lines()).len()), [100, 400]);
    }

    #[test]
    fn a_message_that_is_not_exactly_one_row_is_refused() {
        let masks = [None, Some(ColumnMask::Constant(escaped("a\tb\\")))];
        assert_eq!(masked("1\tsecret\n", &masks).unwrap(), "1\ta\\tb\\\\\n");
        for row in ["1\tsec", "ret\n", "secret\n1\tx\n", "1\t2\tsecret\n"] {
            assert!(masked(row, &masks).is_err(), "{row:?}");
        }
    }
}
