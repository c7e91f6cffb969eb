//! Serves load balancers: reads the header that names their client, and answers their health checks.
//!
//! The header has two versions, text and binary (HAProxy's proxy-protocol.txt, sections 2.1 and 2.2).

use crate::failure::Failure;
use crate::{Proxy, peers};
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const TEXT_BYTES_MAX: usize = 107;
const HEALTH_PATH: &[u8] = b"/health";
/// Enough for a method and that path.
const REQUEST_BYTES: usize = 24;

/// The client of a connection from a load balancer. `None` if the connection is for the balancer itself, or for another proxy.
pub async fn client_of(socket: &mut TcpStream) -> Result<Option<IpAddr>, Failure> {
    let mut start = [0; 8];
    socket.peek(&mut start).await?;
    // Neither of these can log in, so neither needs an address.
    if crate::startup::peer_cancel_request(&Default::default()).starts_with(&start)
        || [&b"GET "[..], b"HEAD ", b"OPTIONS "].iter().any(|it| start.starts_with(it))
    {
        return Ok(None);
    }
    Ok(read_header(socket).await?.map(|address| address.to_canonical()))
}

/// Reads no byte beyond the header.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>, Failure> {
    let wrong =
        || Failure::violation("this address belongs to a load balancer, which must begin with a header of the PROXY protocol");
    match stream.read_u8().await? {
        b'P' => {
            let mut line = b"P".to_vec();
            while !line.ends_with(b"\n") && line.len() < TEXT_BYTES_MAX {
                line.push(stream.read_u8().await?);
            }
            parse_text(&line).ok_or_else(wrong)
        }
        b'\r' => {
            let mut head = [0; 15];
            stream.read_exact(&mut head).await?;
            let [signature @ .., command, family, high, low] = head;
            if signature != SIGNATURE[1..] {
                return Err(wrong());
            }
            let mut body = vec![0; u16::from_be_bytes([high, low]).into()];
            stream.read_exact(&mut body).await?;
            match (command, family, body.len()) {
                (0x20, ..) | (0x21, 0x00 | 0x31, _) => Ok(None),
                (0x21, 0x11, 12..) => Ok(body.first_chunk::<4>().map(|source| (*source).into())),
                (0x21, 0x21, 36..) => Ok(body.first_chunk::<16>().map(|source| (*source).into())),
                _ => Err(wrong()),
            }
        }
        _ => Err(wrong()),
    }
}

fn parse_text(line: &[u8]) -> Option<Option<IpAddr>> {
    match str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "UNKNOWN", ..] => Some(None),
        ["PROXY", "TCP4", source, _, _, _] => Some(Some(IpAddr::V4(source.parse().ok()?))),
        ["PROXY", "TCP6", source, _, _, _] => Some(Some(IpAddr::V6(source.parse().ok()?))),
        _ => None,
    }
}

/// The response, if a request without TLS is a health check.
pub async fn answer_health_check(proxy: &Proxy, socket: &mut TcpStream) -> Option<Vec<u8>> {
    let mut start = Vec::new();
    while start.len() < REQUEST_BYTES && !start.ends_with(b"\n") {
        start.push(socket.read_u8().await.ok()?);
    }
    start.split(u8::is_ascii_whitespace).nth(1).filter(|path| *path == HEALTH_PATH)?;
    let status = if peers::takes_logins(proxy).await { "200 OK" } else { "503 Service Unavailable" };
    Some(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        [&SIGNATURE[..], &[command, family], &(body.len() as u16).to_be_bytes(), body].concat()
    }

    #[tokio::test]
    async fn reads_both_versions_and_leaves_the_bytes_of_the_client() {
        let with_extension = [&[192, 0, 2, 7][..], &[0; 8], &[4, 0, 1, 0]].concat();
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 5432\r\n".to_vec(), Some("192.0.2.7")),
            (b"PROXY TCP6 2001:db8::7 ::1 40000 5432\r\n".to_vec(), Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(0x21, 0x11, &with_extension), Some("192.0.2.7")),
            (binary(0x21, 0x21, &[1; 36]), Some("101:101:101:101:101:101:101:101")),
            (binary(0x20, 0x11, &with_extension), None),
        ] {
            let mut rest = &[&header[..], b"next"].concat()[..];
            assert_eq!(read_header(&mut rest).await, Ok(client.map(|it| it.parse().unwrap())));
            assert_eq!(rest, b"next");
            for length in 0..header.len() {
                assert!(read_header(&mut &header[..length]).await.is_err());
            }
        }
    }

    #[tokio::test]
    async fn refuses_a_missing_or_malformed_header() {
        for header in [
            vec![0, 0, 0, 8, 4, 210, 22, 47],
            b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7\r\n".to_vec(),
            vec![b'P'; 500],
            binary(0x21, 0x11, &[1; 11]),
            binary(0x31, 0x11, &[1; 12]),
            binary(0x21, 0x12, &[1; 12]),
        ] {
            assert!(read_header(&mut &header[..]).await.unwrap_err().to_string().contains("PROXY protocol"), "{header:?}");
        }
    }
}
