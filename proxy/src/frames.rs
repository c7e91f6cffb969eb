//! Finds the ends of messages in a stream that passes in pieces of any size, with a fixed amount of memory.

/// Longer bodies are skipped.
const BODY_BYTES_MAX: usize = 256;
const HEADER_BYTES: usize = 5;

#[derive(Default)]
pub struct Frames {
    /// The header of the current message, and its body if that is short.
    kept: Vec<u8>,
    /// How much of the body is still to come.
    remaining: usize,
    is_long: bool,
}

impl Frames {
    /// Calls `on_message` with the tag and the body of each message that ends in `bytes`. A long body is passed as empty.
    pub fn feed(&mut self, mut bytes: &[u8], mut on_message: impl FnMut(u8, &[u8])) {
        while !bytes.is_empty() {
            let in_header = self.kept.len() < HEADER_BYTES;
            let wanted = if in_header { HEADER_BYTES - self.kept.len() } else { self.remaining };
            let piece;
            (piece, bytes) = bytes.split_at(wanted.min(bytes.len()));
            if in_header || !self.is_long {
                self.kept.extend_from_slice(piece);
            }
            let Some((&[tag, length @ ..], body)) = self.kept.split_first_chunk::<HEADER_BYTES>() else { return };
            if in_header {
                // The receiver refuses a length below 4.
                self.remaining = (u32::from_be_bytes(length) as usize).saturating_sub(4);
                self.is_long = self.remaining > BODY_BYTES_MAX;
            } else {
                self.remaining -= piece.len();
            }
            if self.remaining == 0 {
                on_message(tag, body);
                self.kept.clear();
            }
        }
    }

    pub fn is_between_messages(&self) -> bool {
        self.kept.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tagged;

    #[test]
    fn messages_are_found_wherever_the_stream_is_cut() {
        let stream = [tagged(b'Q', &[b"x\0"]), tagged(b'd', &[&[b'X'; 1000]]), tagged(b'S', &[]), b"X\0\0\0\0".to_vec()].concat();
        for size in 1..=stream.len() {
            let (mut frames, mut found) = (Frames::default(), Vec::new());
            for piece in stream.chunks(size) {
                frames.feed(piece, |tag, body| found.push((tag, body.to_vec())));
                assert!(frames.kept.len() <= HEADER_BYTES + BODY_BYTES_MAX);
            }
            assert_eq!(found, [(b'Q', b"x\0".to_vec()), (b'd', vec![]), (b'S', vec![]), (b'X', vec![])]);
            assert!(frames.is_between_messages());
        }
    }
}
