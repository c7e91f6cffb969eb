use super::*;
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::time::timeout;
use ironpage_layout::NodeId;
use ironpage_layout::bucket::{Claim, Claimant, Generation};
use ironpage_layout::members::Membership;
use ironpage_layout::metadata::{Record, TenantRecord, TenantState};
use std::time::Duration;

const TENANT: TenantId = TenantId([1; 16]);

/// One process of a safekeeper, which is killed when `work` returns.
fn process<T>(disk: &Disk, seed: u64, faults: Faults, work: impl AsyncFnOnce(&Registers) -> T) -> T {
    let simulator = Box::new(Simulator::new(seed, disk.clone(), faults));
    ironpage_io::run_on(simulator, || async { work(&Registers::below(Path::new("/"))).await }).unwrap()
}

fn register(generation: u32, claimant: u64, sequence: u64) -> Register {
    let claim = Claim { generation: Generation(generation), claimant: Claimant(claimant) };
    Register { claim, metadata: Version { sequence, ..Version::default() }, ..Register::default() }
}

/// Metadata in which the tenant has this name.
fn metadata(name: &str) -> Vec<u8> {
    let tenant =
        TenantRecord { id: TENANT, name: name.into(), state: TenantState::Active, created_at_us: 0, history_seconds: None };
    Inventory { tenant: TENANT, version: Version::default(), records: vec![Record::Tenant(tenant)], entries: Vec::new() }.encode()
}

fn request(operation: Operation, register: Register, process: u64) -> RegisterRequest {
    RegisterRequest { tenant: TENANT, operation, register, process, length: 0.into() }
}

async fn ask(registers: &Registers, operation: Operation, wanted: Register, name: &str) -> Result<Option<Register>> {
    Ok(registers.serve(&request(operation, wanted, registers.process), &metadata(name)).await?.0.register)
}

async fn fetch(registers: &Registers) -> (Option<Register>, Vec<u8>) {
    let (reply, bytes) = registers.serve(&request(Operation::Fetch, Register::default(), 0), &[]).await.unwrap();
    (reply.register, bytes)
}

#[test]
fn a_register_refuses_lower_claims_and_keeps_the_newest_metadata() {
    process(&Disk::new(), 1, Faults::default(), async |registers| {
        let first = register(5, 1, 3);
        assert_eq!(ask(registers, Operation::Create, first, "first").await.unwrap(), Some(first));
        for operation in [Operation::Write, Operation::Create] {
            for stale in [register(4, 1, 9), register(5, 2, 9), register(5, 1, 2)] {
                assert_eq!(ask(registers, operation, stale, "stale").await.unwrap(), Some(first));
            }
        }
        assert!(registers.serve(&request(Operation::Write, register(9, 1, 9), 0), b"no metadata").await.is_err());
        ask(registers, Operation::Write, register(6, 2, 0), "none").await.unwrap();
        assert_eq!(fetch(registers).await, (Some(register(6, 2, 3)), metadata("first")));
        assert_eq!(registers.serve(&request(Operation::List, first, 0), &[]).await.unwrap().1, TENANT.0);
    });
}

fn with_members(ids: &[u64], register: Register) -> Register {
    Register { membership: Membership::first(ids.iter().copied().map(NodeId).collect()), ..register }
}

#[test]
fn the_membership_changes_only_with_a_newer_version_and_even_on_a_full_disk() {
    let (disk, founded) = (Disk::new(), with_members(&[1, 2, 3], Register::default()));
    let (first, moved) = (with_members(&[1, 2, 4], register(1, 1, 1)), with_members(&[1, 2, 4, 5, 6], register(1, 1, 2)));
    process(&disk, 1, Faults::default(), async |registers| {
        assert_eq!(ask(registers, Operation::Create, founded, "same").await.unwrap(), Some(founded));
        assert_eq!(ask(registers, Operation::Create, with_members(&[7], founded), "same").await.unwrap(), Some(founded));
        for wanted in [first, with_members(&[7], first), register(1, 1, 0)] {
            assert_eq!(ask(registers, Operation::Write, wanted, "same").await.unwrap(), Some(first));
        }
    });
    process(&disk, 2, Faults { disk_full: true, ..Faults::default() }, async |registers| {
        assert_eq!(ask(registers, Operation::Write, moved, "same").await.unwrap(), Some(moved));
    });
    disk.crash(2);
    assert_eq!(process(&disk, 3, Faults::default(), fetch), (Some(moved), metadata("same")));
}

#[test]
fn a_missing_or_damaged_register_takes_no_part_until_this_process_is_asked_to_create_it() {
    let (disk, wanted) = (Disk::new(), register(1, 1, 0));
    let mut earlier = 0;
    for seed in 1..=2 {
        process(&disk, seed, Faults::default(), async |registers| {
            assert_eq!(ask(registers, Operation::Write, wanted, "a").await.unwrap(), None);
            let (reply, _) = registers.serve(&request(Operation::Create, wanted, earlier), &[]).await.unwrap();
            assert_eq!(reply.register, None);
            earlier = reply.process;
            assert_eq!(ask(registers, Operation::Create, wanted, "a").await.unwrap(), Some(wanted));
        });
        disk.flip_bit(seed, |_| true).unwrap();
    }
}

#[test]
fn whatever_a_register_has_answered_survives_a_power_loss() {
    let mut answered = 0;
    for seed in 0..300 {
        let (disk, mut said) = (Disk::new(), None);
        // Each process is killed at some point of a write, and the next one finds what it has left.
        for round in 1..=4 {
            process(&disk, seed * 10 + round, Faults { failed_syncs: 50, ..Faults::default() }, async |registers| {
                let operation = if round == 4 { Operation::Read } else { Operation::Create };
                let (wanted, name) = (register(round as u32, 1, round), round.to_string());
                let limit = Duration::from_micros(ironpage_io::random() % (1000 * round));
                if let Ok(Ok(Some(held))) = timeout(limit, ask(registers, operation, wanted, &name)).await {
                    said = Some(held);
                }
            });
        }
        disk.crash(seed);
        let Some(said) = said else { continue };
        let (found, bytes) = process(&disk, seed, Faults::default(), fetch);
        assert!(found.is_some_and(|found| found.claim.generation >= said.claim.generation), "seed {seed}: {said:?} {found:?}");
        assert!((found.unwrap().metadata.sequence..=3).any(|round| bytes == metadata(&round.to_string())), "seed {seed}");
        answered += 1;
    }
    assert!((50..300).contains(&answered), "{answered}");
}

#[test]
fn a_full_disk_takes_new_claims_but_no_other_metadata() {
    let disk = Disk::new();
    process(&disk, 1, Faults::default(), async |registers| {
        ask(registers, Operation::Create, register(1, 1, 1), "same").await.unwrap()
    });
    for generation in 2..20 {
        let (seed, wanted) = (generation.into(), register(generation, 2, generation.into()));
        process(&disk, seed, Faults { disk_full: true, ..Faults::default() }, async |registers| {
            assert_eq!(ask(registers, Operation::Write, wanted, "same").await.unwrap(), Some(wanted));
            assert!(ask(registers, Operation::Write, register(generation, 2, 99), "other").await.is_err());
        });
        disk.crash(seed);
        assert_eq!(process(&disk, seed, Faults::default(), fetch), (Some(wanted), metadata("same")));
    }
}
