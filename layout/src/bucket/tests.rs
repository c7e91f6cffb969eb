use super::*;
use crate::members::{MEMBERS_MAX, Members, Membership};
use crate::metadata::{Record, TenantRecord, TenantState};
use crate::{Lsn, NodeId, Slot, TenantId, TimelineId};

const TENANT: TenantId = TenantId([0x11; 16]);
const TIMELINE: TimelineId = TimelineId([0x22; 16]);
const VERSION: Version = Version { epoch: Epoch(1), generation: Generation(2), sequence: 26 };
const VERSION_BYTES: &[u8] = b"\x01\0\0\0\x02\0\0\0\x1a\0\0\0\0\0\0\0";

#[test]
fn names_are_pinned_and_only_these_are_understood() {
    let layer = LayerName { sequence: Generation(3).first_sequence() + 9, slot_bits: 2, slot: Slot(1), header_crc: 0xab };
    let part = WalPiece { begin: Lsn(0x1_0700_0028), end: Lsn(0x1_0701_0000) };
    for (item, name) in [
        (Item::Inventory(VERSION), "inventories/00000001-00000002-000000000000001a"),
        (Item::Metadata(VERSION), "metadata/00000001-00000002-000000000000001a"),
        (Item::Manifest(TIMELINE, VERSION), "T/manifests/00000001-00000002-000000000000001a"),
        (Item::Layer(TIMELINE, layer), "T/layers/02-0001-0000000300000009-000000ab.layer"),
        (Item::Wal(TIMELINE, WalPiece::segment_of(part.end)), "T/wal/000000010000000100000007"),
        (Item::Wal(TIMELINE, part), "T/wal/000000010000000100000007.000028-010000.partial"),
    ] {
        let key = format!("tenants/{TENANT}/{}", name.replace('T', &TIMELINE.to_string()));
        assert_eq!((item.key(TENANT), Name::parse(&key)), (key.clone(), Some(Name { tenant: TENANT, item })));
        assert_eq!([".tmp", "0", "/", "ä"].map(|tail| Name::parse(&format!("{key}{tail}"))), [None; 4]);
    }
}

fn check(bytes: &[u8], pinned: &[&[u8]], decodes: impl Fn(&[u8]) -> bool) {
    assert!(bytes.starts_with(&pinned.concat()) && decodes(bytes), "{bytes:x?}");
    for at in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1;
        assert!(!decodes(&damaged) && !decodes(&bytes[..at]), "byte {at}");
    }
}

fn register(membership: Membership) -> Register {
    Register { claim: Claim { generation: Generation(2), claimant: Claimant(7) }, metadata: VERSION, membership }
}

#[test]
fn a_register_with_members_is_pinned_and_keeps_its_length_within_a_sector() {
    let set = |ids: std::ops::Range<u64>| ids.map(NodeId).collect::<Members>();
    let small = register(Membership::first(set(1..2)).followed_by(set(1..2), set(4..5)));
    let membership =
        [&[2, 0, 0, 0, 0, 0, 0, 0][..], &[0; 8], &[1, 1, 0, 0, 0, 0, 0, 0, 0], &[1, 4, 0, 0, 0, 0, 0, 0, 0]].concat();
    let pinned = [b"IPREGIS2", &TENANT.0[..], b"\x07\0\0\0\0\0\0\0\x02\0\0\0", VERSION_BYTES, &membership, &[0; 240]];
    check(&small.encode(TENANT), &pinned, |bytes| Register::decode(TENANT, bytes).is_some());
    let most = MEMBERS_MAX as u64;
    let large = register(small.membership.followed_by(set(0..most), set(most..2 * most)));
    for register in [small, large] {
        let bytes = register.encode(TENANT);
        assert_eq!((bytes.len(), Register::decode(TENANT, &bytes)), (330, Some(register)));
    }
}

#[test]
fn formats_are_pinned_and_any_damage_is_found() {
    let register = register(Membership::default());
    let pinned = [b"IPREGIS1", &TENANT.0[..], b"\x07\0\0\0\0\0\0\0\x02\0\0\0", VERSION_BYTES];
    check(&register.encode(TENANT), &pinned, |bytes| Register::decode(TENANT, bytes).is_some());
    assert_eq!([TENANT, TenantId([0; 16])].map(|id| Register::decode(id, &register.encode(TENANT))), [Some(register), None]);

    let attachment = Attachment { copied: VERSION, uploaded: Version::default(), is_purged: true };
    let pinned = [b"IPATTAC1", &TENANT.0[..], VERSION_BYTES, &[0; 16], &[1]];
    check(&attachment.encode(TENANT), &pinned, |bytes| Attachment::decode(TENANT, bytes).is_some());
    assert_eq!(Attachment::decode(TENANT, &attachment.encode(TENANT)), Some(attachment));

    let tenant =
        TenantRecord { id: TENANT, name: "t".into(), state: TenantState::Active, created_at_us: 1, history_seconds: None };
    let entry = Entry { timeline: TIMELINE, manifest: VERSION, layers_confirmed_below: u64::MAX, wal_confirmed: Lsn(8) };
    let inventory = Inventory { tenant: TENANT, version: VERSION, records: vec![Record::Tenant(tenant)], entries: vec![entry] };
    let pinned = [b"IPINVEN1", &TENANT.0[..], VERSION_BYTES, &[1, 0, 0, 0], &TIMELINE.0, VERSION_BYTES, &[0xff; 8], &[8, 0]];
    check(&inventory.encode(), &pinned, |bytes| Inventory::decode(bytes).is_ok());
    assert_eq!(Inventory::decode(&inventory.encode()), Ok(inventory));
    assert_eq!(Inventory::decode(&seal(b"IPINVEN2", &[])), Err(InventoryError::TooNew));
}
