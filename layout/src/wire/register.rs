//! The registers of tenants at a safekeeper, over `Admin` connections. Each request and each reply is followed by `length` bytes
//! in `Part` frames.

use super::payload;
use crate::bucket::RawRegister;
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
    Create = 5,
}

impl Operation {
    pub fn from_number(number: u32) -> Option<Operation> {
        use Operation::*;
        [Read, Fetch, List, Write, Create].into_iter().find(|operation| *operation as u32 == number)
    }
}

payload! {
    RegisterRequest, 60 { tenant: [u8; 16], operation: U32, register: RawRegister, process: U64, length: U32 }
}

payload! {
    /// The register after the request. If the request has changed it, it is durable.
    RegisterReply, 44 {
        /// 0 if the safekeeper has no register for the tenant.
        exists: U32,
        register: RawRegister,
        /// A random number that the safekeeper draws at its start.
        process: U64,
        length: U32,
    }
}
