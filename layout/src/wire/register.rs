//! The registers of tenants at a safekeeper, over `Admin` connections. Each request and each reply is followed by `length` bytes
//! in `Part` frames. The register's membership comes after the fixed part. If it has none, the frame is that of earlier releases.

use super::{WireError, payload};
use crate::bucket::{RawRegister, Register};
use crate::id::TenantId;
use crate::members::Membership;
use zerocopy::little_endian::{U32, U64};

/// What a `RegisterRequest` asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum Operation {
    Read = 1,
    /// Like `Read`, and the copy of the metadata follows the reply.
    Fetch = 2,
    /// The ids of all tenants that have a register follow the reply.
    List = 3,
    /// Makes a claim. If the request names a version of the metadata, that inventory follows it.
    Write = 4,
    /// Like `Write`, but also creates a missing register, if the safekeeper is still the `process` of the request.
    /// The new register has the request's membership, even without metadata.
    Create = 5,
}

impl Operation {
    pub fn from_number(number: u32) -> Option<Operation> {
        use Operation::*;
        [Read, Fetch, List, Write, Create].into_iter().find(|operation| *operation as u32 == number)
    }
}

payload! {
    RawRequest, 60 { tenant: [u8; 16], operation: U32, register: RawRegister, process: U64, length: U32 }
}

payload! {
    RawReply, 44 { exists: U32, register: RawRegister, process: U64, length: U32 }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterRequest {
    pub tenant: TenantId,
    pub operation: Operation,
    pub register: Register,
    pub process: u64,
    pub length: U32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterReply {
    /// The register after the request, which is durable. `None` if the safekeeper has none for the tenant.
    pub register: Option<Register>,
    /// A random number that the safekeeper draws at its start.
    pub process: u64,
    pub length: U32,
}

impl RegisterRequest {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (operation, process) = ((self.operation as u32).into(), self.process.into());
        RawRequest { tenant: self.tenant.0, operation, register: self.register.into(), process, length: self.length }.encode(out);
        encode_membership(&self.register, out);
    }

    pub fn decode(payload: &[u8]) -> Result<RegisterRequest, WireError> {
        let bad = |why| WireError::BadPayload { what: "RegisterRequest", why };
        let (raw, rest) = RawRequest::decode_prefix(payload).map_err(|_| bad("too short"))?;
        Ok(RegisterRequest {
            tenant: TenantId(raw.tenant),
            operation: Operation::from_number(raw.operation.get()).ok_or(bad("unknown operation"))?,
            register: raw.register.with(decode_membership(rest).map_err(bad)?),
            process: raw.process.get(),
            length: raw.length,
        })
    }
}

impl RegisterReply {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (exists, register) = (u32::from(self.register.is_some()).into(), self.register.unwrap_or_default());
        RawReply { exists, register: register.into(), process: self.process.into(), length: self.length }.encode(out);
        encode_membership(&register, out);
    }

    pub fn decode(payload: &[u8]) -> Result<RegisterReply, WireError> {
        let bad = |why| WireError::BadPayload { what: "RegisterReply", why };
        let (raw, rest) = RawReply::decode_prefix(payload).map_err(|_| bad("too short"))?;
        let register = raw.register.with(decode_membership(rest).map_err(bad)?);
        Ok(RegisterReply {
            register: (raw.exists.get() != 0).then_some(register),
            process: raw.process.get(),
            length: raw.length,
        })
    }
}

fn encode_membership(register: &Register, out: &mut Vec<u8>) {
    if register.membership.is_set() {
        register.membership.encode(out);
    }
}

fn decode_membership(bytes: &[u8]) -> Result<Membership, &'static str> {
    match Membership::decode_prefix(bytes) {
        None if bytes.is_empty() => Ok(Membership::default()),
        Some((membership, [])) if membership.is_set() => Ok(membership),
        _ => Err("its membership does not decode"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[test]
    fn a_membership_follows_the_frames_of_earlier_releases() {
        let one = Membership::first([NodeId(4)].into_iter().collect());
        let pinned = [&[1, 0, 0, 0, 0, 0, 0, 0][..], &[0; 8], &[1, 4, 0, 0, 0, 0, 0, 0, 0], &[0]].concat();
        for (membership, tail) in [(Membership::default(), &[][..]), (one, &pinned)] {
            let (register, process, length) = (Register { membership, ..Register::default() }, 9, U32::new(3));
            let end = [&[0; 28][..], &[9, 0, 0, 0, 0, 0, 0, 0], &[3, 0, 0, 0], tail].concat();
            let request = RegisterRequest { tenant: TenantId([7; 16]), operation: Operation::Write, register, process, length };
            let reply = RegisterReply { register: Some(register), process, length };
            let (mut asked, mut answered) = (Vec::new(), Vec::new());
            request.encode(&mut asked);
            reply.encode(&mut answered);
            assert_eq!(asked, [&[7; 16][..], &[4, 0, 0, 0], &end].concat());
            assert_eq!(answered, [&[1, 0, 0, 0][..], &end].concat());
            assert_eq!((RegisterRequest::decode(&asked).unwrap(), RegisterReply::decode(&answered).unwrap()), (request, reply));
            asked.push(0);
            answered.pop();
            assert!(RegisterRequest::decode(&asked).is_err() && RegisterReply::decode(&answered).is_err());
        }
    }
}
