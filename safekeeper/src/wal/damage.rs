//! Tells a damaged record at the end of the WAL from one whose write a crash has torn.
//!
//! A torn record was never acknowledged, and is cleared. A damaged one may have been. If it were cleared too, this safekeeper and
//! one that lags could elect a leader without its commit.
//!
//! WAL is written over zeros, and a disk writes a sector whole or not at all. So after a crash, each sector has the beginning of
//! its WAL, and then zeros. Only the zeros at the end of a sector can be wrong.

use ironpage_layout::Lsn;
use ironpage_layout::crc::flipped_byte;
use ironpage_layout::postgres::wal::{Next, RECORD_HEADER_SIZE, WalError, WalStream};

/// How much is examined. In a torn record of this size, a flipped bit explains the CRC by chance once in 16,000 times.
pub const EXAMINED_BYTES: usize = 32 << 10;
const SECTOR_SIZE: u64 = 512;
/// Where xl_crc is in a record. It covers the body, and then the header up to here.
const CRC_OFFSET: usize = 20;

/// Whether no torn write explains that `rest` does not begin with a valid record. `stream` stands before `rest`.
pub fn is_certain(stream: &WalStream, rest: &[u8]) -> bool {
    let begin = stream.position();
    let sector_end = |index: usize| Lsn((begin.0 + index as u64 + 1).next_multiple_of(SECTOR_SIZE)).since(begin) as usize;
    let may_be_torn = |index: &usize| rest[*index..sector_end(*index).min(rest.len())].iter().all(|byte| *byte == 0);
    let written = (0..rest.len()).find(may_be_torn).unwrap_or(rest.len());
    if written == 0 {
        return false;
    }
    // Intact records have zeros at the end of a sector too. Beyond those, only a single flipped bit can be proved.
    let is_flipped = |index: usize| {
        (0..8).any(|bit| {
            let mut repaired = rest.to_vec();
            repaired[index] ^= 1 << bit;
            has_record(stream, &repaired) == Ok(true)
        })
    };
    has_record(stream, &rest[..written]).is_err()
        || suspects(begin, rest).into_iter().filter(|index| !may_be_torn(index)).any(is_flipped)
}

fn has_record(stream: &WalStream, bytes: &[u8]) -> Result<bool, WalError> {
    let mut stream = stream.clone();
    stream.feed(stream.position(), bytes)?;
    Ok(matches!(stream.next_record()?, Next::Record(_)))
}

/// The bytes that may have a flipped bit: those of all headers, and the one to which the record's CRC points.
fn suspects(begin: Lsn, rest: &[u8]) -> Vec<usize> {
    let is_page_header = |at: Lsn| at.page_offset() < at.page_start().header_size_here();
    let (page_headers, record): (Vec<_>, Vec<_>) = (0..rest.len()).partition(|index| is_page_header(begin + *index as u64));
    let Some(header) = record.get(..RECORD_HEADER_SIZE) else { return page_headers };
    let word = |offset: usize| u32::from_le_bytes(std::array::from_fn(|byte| rest[header[offset + byte]]));
    let covered = [record.get(RECORD_HEADER_SIZE..word(0) as usize).unwrap_or_default(), &header[..CRC_OFFSET]].concat();
    let bytes: Vec<u8> = covered.iter().map(|index| rest[*index]).collect();
    let by_crc = flipped_byte(&bytes, word(CRC_OFFSET)).map(|byte| covered[byte]);
    by_crc.into_iter().chain(header.iter().copied()).chain(page_headers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::Major;
    use ironpage_layout::postgres::wal::Verify;
    use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};

    /// One record of mostly zeros that crosses a page, and the zeros after it. Its header is on the first page, on both, or on the
    /// second.
    fn cases() -> [(WalStream, Vec<u8>); 3] {
        [600, 8, 0].map(|before_page| {
            let (begin, prev) = (Lsn(0x0100_4000 - before_page), Lsn(0x0100_1000));
            let mut writer = WalWriter::new(Major::OLDEST, begin, prev, 5);
            writer.append(0, 0x20, 0, &main_data_payload(&[1, 0, 0, 0, 0, 0, 0].repeat(110)));
            (WalStream::new(begin, Verify::Crc).with_prev(prev), [writer.bytes(), &[0; 600]].concat())
        })
    }

    /// The WAL with zeros from `index` to the end of its sector.
    fn torn(stream: &WalStream, wal: &[u8], index: usize) -> Vec<u8> {
        let length = SECTOR_SIZE - (stream.position().0 + index as u64) % SECTOR_SIZE;
        let mut torn = wal.to_vec();
        torn.iter_mut().skip(index).take(length as usize).for_each(|byte| *byte = 0);
        torn
    }

    #[test]
    fn finds_every_flipped_bit_that_no_torn_write_could_give() {
        for (stream, wal) in cases() {
            for bit in 0..wal.len() * 8 {
                let mut damaged = wal.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let is_excused = has_record(&stream, &damaged) == Ok(true) || damaged == torn(&stream, &wal, bit / 8);
                assert!(is_excused || is_certain(&stream, &damaged), "bit {bit} after {}", stream.position());
            }
        }
    }

    #[test]
    fn takes_no_torn_or_unfinished_write_for_damage() {
        for (stream, wal) in cases() {
            for index in 0..wal.len() {
                for rest in [torn(&stream, &wal, index), [&wal[..index], &vec![0; wal.len() - index]].concat()] {
                    let is_whole = has_record(&stream, &rest) == Ok(true);
                    assert!(is_whole || !is_certain(&stream, &rest), "byte {index} after {}", stream.position());
                }
            }
        }
    }

    #[test]
    fn finds_garbage_in_place_of_a_record() {
        assert!(cases().iter().all(|(stream, _)| is_certain(stream, &[0xA5; 600])));
    }
}
