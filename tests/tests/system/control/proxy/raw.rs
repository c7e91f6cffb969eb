//! A Postgres client that takes one step of the protocol at a time.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use ironpage_tests::{Platform, tls};
use ring::{digest, hmac, pbkdf2};
use socket2::{Domain, Socket, Type};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
pub const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];

/// Connects to the proxy from the address 127.0.0.`host`.
pub fn socket_from(platform: &Platform, host: u8) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).unwrap();
    socket.connect(&SocketAddr::from(([127, 0, 0, 1], platform.proxy_port())).into()).unwrap();
    socket.set_read_timeout(Some(crate::control::MINUTE)).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.into()
}

pub fn sized(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// In `parameters`, `|` stands for a zero byte.
pub fn startup(minor_version: u8, parameters: &str) -> Vec<u8> {
    sized(&[&[0, 3, 0, minor_version], parameters.replace('|', "\0").as_bytes(), b"\0"].concat())
}

pub struct Raw<S = tls::Stream>(pub S);

impl<S: Read + Write> Raw<S> {
    pub fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).and_then(|()| self.0.flush()).unwrap();
    }

    pub fn send(&mut self, tag: u8, body: &[u8]) {
        self.write(&[vec![tag], sized(body)].concat());
    }

    /// The tag and body of the next message. An error is its fields, with `|` between them.
    pub fn receive(&mut self) -> Result<(u8, Vec<u8>), String> {
        let mut header = [0; 5];
        self.0.read_exact(&mut header).map_err(|error| error.to_string())?;
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        self.0.read_exact(&mut body).unwrap();
        if tag == b'E' { Err(String::from_utf8_lossy(&body).replace('\0', "|")) } else { Ok((tag, body)) }
    }

    /// The body of the next message with this tag.
    pub fn expect(&mut self, wanted: u8) -> Result<Vec<u8>, String> {
        loop {
            match self.receive()? {
                (tag, body) if tag == wanted => return Ok(body),
                _ => {}
            }
        }
    }

    #[track_caller]
    pub fn assert_error(&mut self, words: &str) {
        let error = self.expect(b'Z').unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

impl Raw {
    pub fn connect(platform: &Platform, host: u8) -> Raw {
        Raw::secure(platform, socket_from(platform, host))
    }

    pub fn secure(platform: &Platform, mut socket: TcpStream) -> Raw {
        let mut answer = [0];
        socket.write_all(&SSL_REQUEST).and_then(|()| socket.read_exact(&mut answer)).unwrap();
        assert_eq!(&answer, b"S");
        Raw(tls::Client::new(&platform.authority(), None).shake_hands(socket, "localhost").unwrap())
    }

    /// Returns the server's first SCRAM message.
    pub fn challenge(&mut self, endpoint: &str, role: &str) -> Result<String, String> {
        self.challenge_with(&format!("user|{role}|database|app|options|endpoint={endpoint}|"))
    }

    pub fn challenge_with(&mut self, parameters: &str) -> Result<String, String> {
        self.write(&startup(0, parameters));
        self.expect(b'R')?;
        self.send(b'p', b"SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc");
        Ok(String::from_utf8(self.expect(b'R')?.split_off(4)).unwrap())
    }

    pub fn prove(&mut self, challenge: &str, password: &str) {
        let [nonce, salt, iterations] = challenge.split(',').map(|field| &field[2..]).collect::<Vec<_>>()[..] else { panic!() };
        let (mut salted, salt) = ([0; 32], BASE64.decode(salt).unwrap());
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations.parse().unwrap(), &salt, password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
        let (key, last) = (sign(&salted, "Client Key"), format!("c=biws,r={nonce}"));
        let signature = sign(digest::digest(&digest::SHA256, key.as_ref()).as_ref(), &format!("n=,r=abc,{challenge},{last}"));
        let proof: Vec<u8> = key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        self.send(b'p', format!("{last},p={}", BASE64.encode(proof)).as_bytes());
    }

    /// Logs in as `app`, and returns the cancel key.
    pub fn log_in(&mut self, endpoint: &str, password: &str) -> Result<Vec<u8>, String> {
        let challenge = self.challenge(endpoint, "app")?;
        self.prove(&challenge, password);
        let key = self.expect(b'K')?;
        self.expect(b'Z').map(|_| key)
    }

    pub fn query(&mut self, sql: &str) {
        self.send(b'Q', format!("{sql}\0").as_bytes());
    }
}
