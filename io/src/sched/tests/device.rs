//! A simulated device on the tests' clock. Like flash, it has channels that serve 8 KiB at a time. Large writes are spread over
//! all channels, and reads have to wait behind them.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use crate::driver::random::SplitMix;
use crate::sched::model::{Percentiles, ReadLatency};
use crate::sched::{Class, DeviceModel, Kind, Request, Scheduler, Ticket};
use crate::time::Instant;

const CHANNELS: usize = 8;
const UNIT: u32 = 8192;

pub(super) struct Device {
    random: SplitMix,
    /// When each channel becomes free.
    free: [Instant; CHANNELS],
    next: usize,
}

impl Device {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: SplitMix(seed), free: [Instant::from_nanos(0); CHANNELS], next: 0 }
    }

    /// Serves an operation that arrives now. Returns when it ends.
    pub(super) fn serve(&mut self, now: Instant, kind: Kind, bytes: u32) -> Instant {
        let mut end = now;
        for _ in 0..bytes.div_ceil(UNIT).max(1) {
            let channel = match kind {
                Kind::Read => self.random.next() as usize % CHANNELS,
                _ => {
                    self.next = (self.next + 1) % CHANNELS;
                    self.next
                }
            };
            let mut micros = match kind {
                Kind::Read => 70 + self.random.next() % 30,
                _ => 100 + self.random.next() % 20,
            };
            // Sometimes a channel is busy with internal work.
            if self.random.next().is_multiple_of(500) {
                micros += 300;
            }
            let free = &mut self.free[channel];
            *free = now.max(*free) + Duration::from_micros(micros);
            end = end.max(*free);
        }
        end + Duration::from_micros(20)
    }
}

/// The background load beside the reads.
#[derive(Clone, Copy)]
pub(super) enum Background {
    None,
    /// Flushes and compactions, as many as the scheduler lets through.
    Scheduled,
    /// Without the scheduler: one piece each time this many nanoseconds have passed, with the usual limit for pieces in flight
    /// beside reads.
    Paced(u64),
}

pub(super) struct Outcome {
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) reads: u64,
    pub(super) background_bytes_per_s: u64,
    /// The share that was learnt by the end, in millionths.
    pub(super) share: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum What {
    Ticket(usize),
    Piece,
}

/// Always keeps `depth` page reads in flight, beside `background`. Runs for `warm_up`, and then measures for `span`.
pub(super) fn run(
    seed: u64,
    model: &DeviceModel,
    depth: u32,
    background: Background,
    warm_up: Duration,
    span: Duration,
) -> Outcome {
    let mut device = Device::new(seed);
    let mut scheduler: Scheduler<u64> = Scheduler::new(model.clone());
    let begin = Instant::from_nanos(1_000_000_000);
    let measured = begin + warm_up;
    let end = measured + span;
    let mut now = begin;
    let mut events: BinaryHeap<Reverse<(Instant, u64, What)>> = BinaryHeap::new();
    let (mut order, mut id) = (0, 0);
    let mut tickets: Vec<Option<Ticket>> = Vec::new();
    let mut free: Vec<usize> = Vec::new();
    let (mut latencies, mut bytes) = (Vec::new(), 0u64);
    let (mut piece_due, mut pieces) = (begin, 0);
    let pieces_max = model.caps.background_in_flight_bytes_beside / u64::from(model.caps.background_piece_bytes);
    let mut reads_due: VecDeque<()> = (0..depth).map(|_| ()).collect();
    while now < end {
        while reads_due.pop_front().is_some() {
            let request = Request { id, class: Class::PageRead, kind: Kind::Read, bytes: UNIT };
            id += 1;
            scheduler.submit(now, request).expect("the depth is below the bound");
        }
        if matches!(background, Background::Scheduled) {
            for class in [Class::Flush, Class::Compaction] {
                while scheduler.queued(class) < 4 {
                    let piece = scheduler.piece_bytes(class, now);
                    scheduler.submit(now, Request { id, class, kind: Kind::Write, bytes: piece }).expect("four are few");
                    id += 1;
                }
            }
        }
        while let Some((_, ticket)) = scheduler.next(now) {
            let place = free.pop().unwrap_or_else(|| {
                tickets.push(None);
                tickets.len() - 1
            });
            tickets[place] = Some(ticket);
            order += 1;
            events.push(Reverse((device.serve(now, ticket.kind, ticket.bytes), order, What::Ticket(place))));
        }
        while let Background::Paced(gap) = background
            && pieces < pieces_max
            && piece_due <= now
        {
            pieces += 1;
            piece_due += Duration::from_nanos(gap);
            order += 1;
            events.push(Reverse((device.serve(now, Kind::Write, model.caps.background_piece_bytes), order, What::Piece)));
        }
        let mut next = events.peek().map_or(end, |Reverse((at, _, _))| *at);
        next = scheduler.wakes_at(now).map_or(next, |wakes| next.min(wakes));
        if matches!(background, Background::Paced(_)) && pieces < pieces_max {
            next = next.min(piece_due);
        }
        now = next.max(now);
        while let Some(Reverse((at, _, _))) = events.peek() {
            if *at > now {
                break;
            }
            let Some(Reverse((_, _, what))) = events.pop() else { break };
            match what {
                What::Piece => {
                    pieces -= 1;
                    // If a piece could not begin in time, do not catch up.
                    piece_due = piece_due.max(now);
                    bytes += if now >= measured { u64::from(model.caps.background_piece_bytes) } else { 0 };
                }
                What::Ticket(place) => {
                    let ticket = tickets[place].take().expect("ends once");
                    free.push(place);
                    scheduler.complete(now, &ticket, now.saturating_duration_since(ticket.begun));
                    if ticket.class == Class::PageRead {
                        reads_due.push_back(());
                        if ticket.submitted >= measured {
                            latencies.push(now.saturating_duration_since(ticket.submitted).as_micros() as u64);
                        }
                    } else if now >= measured {
                        bytes += u64::from(ticket.bytes);
                    }
                }
            }
        }
    }
    latencies.sort_unstable();
    let at = |permille: usize| latencies.get(latencies.len() * permille / 1000).copied().unwrap_or(0);
    Outcome {
        p50_us: at(500),
        p99_us: at(990),
        reads: latencies.len() as u64,
        share: scheduler.background_share(),
        background_bytes_per_s: bytes * 1000 / span.as_millis().max(1) as u64,
    }
}

/// The model that `ironpage-bench hw` would measure on this device.
pub(super) fn measured(seed: u64) -> DeviceModel {
    let mut model = DeviceModel::default();
    // Allow four pieces in flight. That is more than the reads tolerate, so the share must be learnt.
    model.caps.background_piece_bytes = 64 << 10;
    model.caps.background_in_flight_bytes_beside = 256 << 10;
    model.caps.background_share_min = 20;
    // 8 channels, each of which takes 110 us for 8 KiB.
    model.write_bytes_per_s = 595_000_000;
    model.write_iops = 72_000;
    model.read_iops = 94_000;
    model.read_bytes_per_s = 770_000_000;
    model.read_latency = [1, 8, 32]
        .map(|depth| {
            let alone = run(seed, &model, depth, Background::None, Duration::ZERO, Duration::from_secs(2));
            ReadLatency { depth, us: Percentiles { p50: alone.p50_us as u32, p99: alone.p99_us as u32 } }
        })
        .into();
    model
}
