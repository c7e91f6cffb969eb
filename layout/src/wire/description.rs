//! What a safekeeper needs to know of a peer's timeline to copy it. The peer answers an empty `Describe` on a `WalReader`
//! connection with a `Description`.
//!
//! ```text
//! | Standing, 40 | revision, 8 | length of the next part, 4 | TimelineCreate | Elected |
//! ```

use super::admin::TimelineCreate;
use super::append::{Elected, TermHistory};
use super::walstream::Standing;
use super::{WireError, payload};
use crate::members::Revision;
use zerocopy::little_endian::{U32, U64};

payload! {
    RawDescription, 52 { standing: Standing, revision: U64, create_length: U32 }
}

/// What a safekeeper had on disk of a timeline at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    pub standing: Standing,
    pub revision: Revision,
    /// The timeline's properties. `prefix_length` is 0, because the prefix is read like other WAL.
    pub create: TimelineCreate,
    pub history: TermHistory,
}

impl Description {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut create = Vec::new();
        self.create.encode(&mut create);
        let create_length = U32::new(create.len() as u32);
        RawDescription { standing: self.standing, revision: self.revision.0.into(), create_length }.encode(out);
        out.extend_from_slice(&create);
        Elected { history: self.history.clone() }.encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<Description, WireError> {
        let (raw, rest) = RawDescription::decode_prefix(payload)?;
        let parts = rest.split_at_checked(raw.create_length.get() as usize);
        let (create, history) = parts.ok_or(WireError::BadPayload { what: "Description", why: "too short" })?;
        Ok(Description {
            standing: raw.standing,
            revision: Revision(raw.revision.get()),
            create: TimelineCreate::decode(create)?,
            history: Elected::decode(history)?.history,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Lsn, TenantId, Term, TimelineId};
    use zerocopy::FromZeros;

    #[test]
    fn a_description_comes_back_and_no_part_of_one_decodes() {
        let create = TimelineCreate {
            tenant: TenantId([1; 16]),
            timeline: TimelineId([2; 16]),
            start_lsn: Lsn(64),
            prev_record_lsn: Lsn(32),
            system_id: 5,
            postgres_version: 150_000,
            name: "main".into(),
            readable_lsn: Lsn::INVALID,
            kind: 0,
            prefix_length: 0,
        };
        let standing = Standing { record_end: 96.into(), ..Standing::new_zeroed() };
        let description = Description { standing, revision: Revision(3), create, history: TermHistory(vec![(Term(1), Lsn(64))]) };
        let mut bytes = Vec::new();
        description.encode(&mut bytes);
        assert_eq!((bytes.len(), bytes[24], bytes[40], bytes[48]), (160, 96, 3, 84));
        assert_eq!(Description::decode(&bytes), Ok(description));
        assert!((0..bytes.len()).all(|short| Description::decode(&bytes[..short]).is_err()));
    }
}
