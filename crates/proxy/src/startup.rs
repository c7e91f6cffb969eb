//! The first packets of a connection. `ProcessStartupPacket` in Postgres's postmaster.c reads the same ones.

use crate::failure::{Failure, state};
use crate::message;
use ironpage_pool::{CancelKey, STARTUP_PARAMETER};

/// Postgres's MAX_STARTUP_PACKET_LENGTH.
pub const BYTES_MAX: usize = 10_000;
/// Postgres cuts longer names of roles and databases. The proxy does so first, to check the role that will be logged in.
const NAME_BYTES_MAX: usize = 63;
const VERSION_3_0: u32 = 3 << 16;
const CANCEL: u32 = 1234 << 16 | 5678;
const TLS: u32 = 1234 << 16 | 5679;
const GSS: u32 = 1234 << 16 | 5680;
/// Our own code, for a cancel request that another proxy passes on.
const PEER_CANCEL: u32 = 1234 << 16 | 25_678;

#[derive(PartialEq, Eq, Debug)]
pub enum Packet {
    Tls,
    Gss,
    Cancel(CancelKey),
    PeerCancel(CancelKey),
    Startup(Startup),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Startup {
    pub role: String,
    /// All other parameters, in the client's order. If a name comes twice, the last value counts. Values are in the client's encoding.
    pub parameters: Vec<(String, Vec<u8>)>,
    /// NegotiateProtocolVersion, if the client has asked for more than version 3.0. Otherwise empty.
    pub negotiation: Vec<u8>,
}

/// `body` is what follows the length.
pub fn parse(body: &[u8]) -> Result<Packet, Failure> {
    match message::number(body).ok_or_else(malformed)? {
        (TLS, []) => Ok(Packet::Tls),
        (GSS, []) => Ok(Packet::Gss),
        (CANCEL, key) => key.try_into().map(Packet::Cancel).map_err(|_| malformed()),
        (PEER_CANCEL, key) => key.try_into().map(Packet::PeerCancel).map_err(|_| malformed()),
        (version, parameters) if version >> 16 == 3 => Startup::parse(version, parameters).map(Packet::Startup),
        (version, _) => {
            let text = format!("unsupported frontend protocol {}.{}: the server supports 3.0", version >> 16, version & 0xffff);
            Err(Failure::new(state::NOT_SUPPORTED, text))
        }
    }
}

pub fn cancel_request(key: &CancelKey) -> Vec<u8> {
    message::untagged(&[&CANCEL.to_be_bytes(), key])
}

pub fn peer_cancel_request(key: &CancelKey) -> Vec<u8> {
    message::untagged(&[&PEER_CANCEL.to_be_bytes(), key])
}

impl Startup {
    /// For a client that sends no packet. Parameters with empty values are left out.
    pub fn new(role: &[u8], parameters: &[(&str, &[u8])]) -> Result<Startup, Failure> {
        // A zero byte would end the value, and Postgres would read the rest as further parameters.
        if role.contains(&0) || parameters.iter().any(|(_, value)| value.contains(&0)) {
            return Err(Failure::violation("the connection string has a zero byte; remove %00"));
        }
        let mut startup = Startup { role: role_name(role)?, parameters: Vec::new(), negotiation: Vec::new() };
        parameters.iter().for_each(|(name, value)| startup.set(name, value.to_vec()));
        if startup.packet().len() > BYTES_MAX {
            return Err(Failure::violation(format!("the connection string has more than {BYTES_MAX} bytes; shorten it")));
        }
        Ok(startup)
    }

    fn parse(version: u32, mut rest: &[u8]) -> Result<Startup, Failure> {
        let (mut role, mut parameters, mut extensions) = (None, Vec::new(), Vec::new());
        while rest != [0] {
            let (name, after_name) = message::string(rest).filter(|(name, _)| !name.is_empty()).ok_or_else(malformed)?;
            let (value, after_value) = message::string(after_name).ok_or_else(malformed)?;
            // This also keeps out the parameter that only the pool may send.
            let name = str::from_utf8(name).map_err(|_| malformed())?;
            match name {
                "user" => role = Some(value),
                _ if name.starts_with("_pq_.") => extensions.push(format!("{name}\0")),
                _ => parameters.push((name.to_string(), value.to_vec())),
            }
            rest = after_value;
        }
        let mut negotiation = Vec::new();
        if version != VERSION_3_0 || !extensions.is_empty() {
            let count = (extensions.len() as u32).to_be_bytes();
            negotiation = message::tagged(b'v', &[&VERSION_3_0.to_be_bytes(), &count, extensions.concat().as_bytes()]);
        }
        Ok(Startup { role: role_name(role.unwrap_or_default())?, parameters, negotiation })
    }

    /// The packet for Postgres. It is built anew, so Postgres cannot read anything in it that the proxy has not seen.
    pub fn packet(&self) -> Vec<u8> {
        self.packet_with(&self.settings())
    }

    /// The packet for a backend of the pool. The client's settings come later.
    pub fn packet_for_pool(&self) -> Vec<u8> {
        let (name, value) = STARTUP_PARAMETER;
        self.packet_with(&[name, b"\0", value, b"\0"].concat())
    }

    fn packet_with(&self, settings: &[u8]) -> Vec<u8> {
        let (version, role) = (VERSION_3_0.to_be_bytes(), self.role.as_bytes());
        message::untagged(&[&version, b"user\0", role, b"\0database\0", self.database(), b"\0", settings, b"\0"])
    }

    /// The parameters besides the role and the database, as they stand in a packet.
    pub fn settings(&self) -> Vec<u8> {
        let settings = self.parameters.iter().filter(|(name, _)| name != "database");
        settings.flat_map(|(name, value)| [name.as_bytes(), b"\0", value, b"\0"].concat()).collect()
    }

    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.parameters.iter().rfind(|(other, _)| other == name).map(|(_, value)| &value[..])
    }

    /// An empty value removes the parameter.
    pub fn set(&mut self, name: &str, value: Vec<u8>) {
        self.parameters.retain(|(other, _)| other != name);
        if !value.is_empty() {
            self.parameters.push((name.into(), value));
        }
    }

    pub fn database(&self) -> &[u8] {
        cut(self.get("database").filter(|name| !name.is_empty()).unwrap_or(self.role.as_bytes()))
    }
}

fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

fn role_name(name: &[u8]) -> Result<String, Failure> {
    let problem = match str::from_utf8(cut(name)) {
        Ok("") => "the connection names no role; add a user name to the connection string".into(),
        Ok(name) => return Ok(name.into()),
        Err(_) if name.len() > NAME_BYTES_MAX => {
            format!("the role's name has {} bytes, and the limit is {NAME_BYTES_MAX}", name.len())
        }
        Err(_) => "the role's name must be in UTF-8".into(),
    };
    Err(Failure::new(state::NOT_AUTHORIZED, problem))
}

fn malformed() -> Failure {
    Failure::violation("the startup packet is malformed")
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// `|` stands for a zero byte.
    fn read(version: u32, parameters: &str) -> Result<Startup, Failure> {
        match parse(&[&version.to_be_bytes(), parameters.replace('|', "\0").as_bytes()].concat())? {
            Packet::Startup(startup) => Ok(startup),
            other => panic!("{other:?}"),
        }
    }

    pub fn startup(parameters: &str) -> Startup {
        read(VERSION_3_0, &format!("user|app|{parameters}|")).unwrap()
    }

    #[test]
    fn a_packet_is_rebuilt_with_all_its_parameters() {
        let startup = startup("database|shop|options||");
        assert_eq!(startup.packet(), b"\0\0\0\x29\0\x03\0\0user\0app\0database\0shop\0options\0\0\0");
        assert_eq!((startup.database(), &startup.negotiation[..]), (&b"shop"[..], &[][..]));
    }

    #[test]
    fn requests_are_told_apart_by_code_and_length() {
        assert_eq!(parse(&[4, 210, 22, 47]), Ok(Packet::Tls));
        assert_eq!(parse(&[4, 210, 22, 48]), Ok(Packet::Gss));
        assert_eq!(parse(&cancel_request(&[7; 8])[4..]), Ok(Packet::Cancel([7; 8])));
        for body in [&[4, 210, 22, 47, 0][..], &[4, 210, 22, 46, 1, 2, 3, 4], &[0, 3, 0], &[]] {
            assert!(parse(body).is_err(), "{body:?}");
        }
    }

    #[test]
    fn a_newer_client_is_told_to_use_version_3_0() {
        assert_eq!(read(VERSION_3_0 + 2, "user|a||").unwrap().negotiation, b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0");
        let startup = read(VERSION_3_0, "user|a|_pq_.x|1||").unwrap();
        assert_eq!(startup.negotiation, b"v\0\0\0\x13\0\x03\0\0\0\0\0\x01_pq_.x\0");
        assert_eq!(startup.parameters, []);
        assert_eq!(read(2 << 16, "").unwrap_err().state(), state::NOT_SUPPORTED);
    }

    #[test]
    fn postgres_gets_the_one_role_and_database_that_it_would_have_chosen() {
        let twice = read(VERSION_3_0, "user|postgres|database|a|x|1|user|app|X|2|database|b||").unwrap();
        assert_eq!(twice.packet()[8..], *b"user\0app\0database\0b\0x\x001\0X\x002\0\0");
        let long = read(VERSION_3_0, &format!("user|{}|database|{}||", "r".repeat(64), "d".repeat(64))).unwrap();
        assert_eq!((long.role.len(), long.database().len()), (63, 63));
        for parameters in ["user|a||user|postgres||", "user|||", "|", &format!("user|{}||", "é".repeat(32))] {
            assert!(read(VERSION_3_0, parameters).is_err(), "{parameters}");
        }
    }

    #[test]
    fn a_client_cannot_send_the_parameter_of_the_pool() {
        assert_eq!(parse(&startup("").packet_for_pool()[4..]), Err(malformed()));
    }

    #[test]
    fn a_packet_that_is_cut_anywhere_is_refused() {
        let whole = "user|a|database|b||";
        assert!((0..whole.len()).all(|end| read(VERSION_3_0, &whole[..end]).is_err()));
    }
}
