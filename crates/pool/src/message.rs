//! The few messages that the pool and the proxy read or write themselves ("Message Formats" in Postgres's manual).

/// The kinds of an Authentication message.
pub const AUTHENTICATED: u32 = 0;
pub const PASSWORD: u32 = 3;
pub const SASL: u32 = 10;
pub const SASL_CONTINUE: u32 = 11;
pub const SASL_FINAL: u32 = 12;

/// A tag, a length, and the parts of the body.
pub fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[tag][..], &untagged(parts)].concat()
}

/// The first packet of a connection has no tag.
pub fn untagged(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32 + 4).to_be_bytes()[..], &body].concat()
}

pub fn authentication(kind: u32, data: &[u8]) -> Vec<u8> {
    tagged(b'R', &[&kind.to_be_bytes(), data])
}

pub fn fatal(state: &str, text: &str) -> Vec<u8> {
    tagged(b'E', &[b"SFATAL\0VFATAL\0C", state.as_bytes(), b"\0M", text.replace('\0', " ").as_bytes(), b"\0\0"])
}

pub fn warning(text: &str) -> Vec<u8> {
    tagged(b'N', &[b"SWARNING\0VWARNING\0C01000\0M", text.replace('\0', " ").as_bytes(), b"\0\0"])
}

/// A field of an ErrorResponse; empty if it is missing.
pub fn error_field(body: &[u8], field: u8) -> &[u8] {
    body.split(|byte| *byte == 0).find_map(|text| text.strip_prefix(&[field])).unwrap_or_default()
}

pub fn sasl_initial_response(mechanism: &str, data: &str) -> Vec<u8> {
    tagged(b'p', &[mechanism.as_bytes(), b"\0", &(data.len() as u32).to_be_bytes(), data.as_bytes()])
}

/// Returns the mechanism and its first message.
pub fn parse_sasl_initial_response(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mechanism, rest) = string(body)?;
    let (length, data) = number(rest)?;
    (length as usize == data.len()).then_some((mechanism, data))
}

/// Splits off a string and its zero byte.
pub fn string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (text, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
    Some((text, rest.get(1..)?))
}

pub fn number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u32::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_byte_in_a_text_cannot_add_a_field_to_an_error() {
        let error = fatal("28000", "a\0Hb");
        assert_eq!(error[..5], [b'E', 0, 0, 0, error.len() as u8 - 1]);
        assert_eq!(b"CMH".map(|field| error_field(&error[5..], field)), [&b"28000"[..], b"a Hb", b""]);
    }

    #[test]
    fn an_initial_response_must_have_the_length_that_it_claims() {
        let message = sasl_initial_response("M", "data");
        assert_eq!(parse_sasl_initial_response(&message[5..]), Some((&b"M"[..], &b"data"[..])));
        for end in 5..message.len() {
            assert_eq!(parse_sasl_initial_response(&message[5..end]), None);
        }
    }
}
