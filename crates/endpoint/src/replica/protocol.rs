//! The part of Postgres's streaming replication protocol that a WAL receiver uses (doc/src/sgml/protocol.sgml, and
//! replication/libpqwalreceiver/libpqwalreceiver.c).

use ironpage_layout::Lsn;
use ironpage_storage_client::Identity;
use std::io::{self, Read};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A WAL receiver sends nothing longer.
const MESSAGE_BYTES_MAX: usize = 10_000;
/// From 1970 to 2000, where Postgres's timestamps begin.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);
const TEXT_TYPE: u32 = 25;

/// A message of the WAL receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asked {
    IdentifySystem,
    StartReplication,
    Applied(Lsn),
    /// With its epoch.
    Xmin(Option<u64>),
    /// The end of the connection, or anything that is not understood.
    End,
}

/// Reads a length and what it covers. The first message of a connection is just that, and nothing in it matters.
pub fn read_body(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = (u32::from_be_bytes(length) as usize).checked_sub(4).filter(|length| *length <= MESSAGE_BYTES_MAX);
    let mut body = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
    stream.read_exact(&mut body).map(|()| body)
}

pub fn read(stream: &mut impl Read) -> io::Result<Asked> {
    let mut kind = [0];
    stream.read_exact(&mut kind)?;
    Ok(parse(kind[0], &read_body(stream)?).unwrap_or(Asked::End))
}

fn parse(kind: u8, body: &[u8]) -> Option<Asked> {
    let word = |at: usize| Some(u64::from_be_bytes(*body.get(at..)?.first_chunk()?));
    match (kind, body.first()?) {
        (b'Q', _) => match Vec::from_iter(std::str::from_utf8(body).ok()?.trim_end_matches('\0').split(' '))[..] {
            ["IDENTIFY_SYSTEM"] => Some(Asked::IdentifySystem),
            ["START_REPLICATION", _, "TIMELINE", "1"] => Some(Asked::StartReplication),
            _ => None,
        },
        (b'd', b'r') => word(17).map(|lsn| Asked::Applied(Lsn(lsn))),
        // The xmin comes before its epoch.
        (b'd', b'h') => word(9).map(|both| Asked::Xmin(Some(both.rotate_left(32)).filter(|xmin| *xmin as u32 != 0))),
        _ => None,
    }
}

fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length = 4 + parts.iter().map(|part| part.len()).sum::<usize>() as u32;
    [&[&[kind][..], &length.to_be_bytes()][..], parts].concat().concat()
}

fn ready() -> Vec<u8> {
    message(b'Z', &[b"I"])
}

pub fn welcome(identity: Identity) -> Vec<u8> {
    let version = format!("server_version\0{}.{}\0", identity.postgres_version / 10_000, identity.postgres_version % 10_000);
    [message(b'R', &[&[0; 4]]), message(b'S', &[version.as_bytes()]), message(b'K', &[&[0; 8]]), ready()].concat()
}

/// The answer to IDENTIFY_SYSTEM.
pub fn system(identity: Identity, lsn: Lsn) -> Vec<u8> {
    let fields = [
        ("systemid", identity.system_id.to_string()),
        ("timeline", "1".into()),
        ("xlogpos", lsn.to_string()),
        ("dbname", "".into()),
    ];
    let count = (fields.len() as u16).to_be_bytes();
    // After the name: no table and column, the type, no fixed length and no modifier, and the text format.
    let describe = |name: &str| [name.as_bytes(), &[0; 7], &TEXT_TYPE.to_be_bytes(), &[0xFF; 6], &[0; 2]].concat();
    let columns: Vec<u8> = fields.iter().flat_map(|(name, _)| describe(name)).collect();
    let values: Vec<u8> = fields.iter().flat_map(|(_, it)| [&(it.len() as u32).to_be_bytes(), it.as_bytes()].concat()).collect();
    [message(b'T', &[&count, &columns]), message(b'D', &[&count, &values]), message(b'C', &[b"IDENTIFY_SYSTEM\0"]), ready()]
        .concat()
}

/// The answer to START_REPLICATION.
pub fn begin_stream() -> Vec<u8> {
    message(b'W', &[&[0; 3]])
}

pub fn wal(begin: Lsn, bytes: &[u8]) -> Vec<u8> {
    message(b'd', &[b"w", &begin.0.to_be_bytes(), &(begin.0 + bytes.len() as u64).to_be_bytes(), &clock(), bytes])
}

/// Asks the WAL receiver how far replay is.
pub fn keepalive(sent: Lsn) -> Vec<u8> {
    message(b'd', &[b"k", &sent.0.to_be_bytes(), &clock(), &[1]])
}

fn clock() -> [u8; 8] {
    (SystemTime::now().duration_since(UNIX_EPOCH + POSTGRES_EPOCH).unwrap_or_default().as_micros() as u64).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_a_wal_receiver_sends_and_nothing_else() {
        let asked = |kind, parts: &[&[u8]]| read(&mut &message(kind, parts)[..]).unwrap();
        assert_eq!(asked(b'Q', &[b"START_REPLICATION 1/3000000 TIMELINE 1\0"]), Asked::StartReplication);
        assert_eq!(asked(b'd', &[b"r", &[9; 16], &77u64.to_be_bytes(), &[0; 9]]), Asked::Applied(Lsn(77)));
        assert_eq!(asked(b'd', &[b"h", &[9; 8], &[0, 0, 0, 5, 0, 0, 0, 2], &[0; 8]]), Asked::Xmin(Some(2 << 32 | 5)));
        assert_eq!(asked(b'd', &[b"h", &[9; 8], &[0, 0, 0, 0, 0, 0, 0, 2], &[0; 8]]), Asked::Xmin(None));
        for (kind, body) in [(b'Q', &b"BASE_BACKUP\0"[..]), (b'd', b"r"), (b'd', b""), (b'X', b"")] {
            assert_eq!(asked(kind, &[body]), Asked::End);
        }
        for length in [0u32, 3, 1 << 30] {
            assert!(read_body(&mut &length.to_be_bytes()[..]).is_err());
        }
    }
}
