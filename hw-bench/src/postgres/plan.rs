//! Decides what is measured on which sides, and how much of it fits the requested time.

use super::{Arguments, Part, Side};
use crate::plan::slice;
use std::time::Duration;

/// Time for everything that is not timed, such as creating six databases, three of them with standbys. The second part grows with
/// the scale.
const REST: Duration = Duration::from_secs(45);
const REST_PER_SIDE_AND_SCALE: Duration = Duration::from_millis(300);
/// Time per round for everything except pgbench: bulk measurements and starts.
const REST_PER_ROUND: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    TpcB(u32),
    SelectOnly(u32),
    Oltp(u32),
    Bulk,
    Start,
    ColdScan,
    ColdSelectOnly(u32),
    BranchScan,
}

impl Work {
    pub fn name(self) -> String {
        match self {
            Work::TpcB(clients) => format!("TPC-B, {clients} clients"),
            Work::SelectOnly(clients) => format!("select-only, {clients} clients"),
            Work::Oltp(clients) => format!("oltp_read_write, {clients} clients"),
            Work::BranchScan => "scan of a new branch".into(),
            Work::Bulk => "COPY, index, scan".into(),
            Work::Start => "start".into(),
            Work::ColdScan => "cold scan".into(),
            Work::ColdSelectOnly(clients) => format!("cold select-only, {clients} clients"),
        }
    }
}

/// The work to do, each with the sides to do it on.
pub fn works(arguments: &Arguments) -> Vec<(Work, Vec<Side>)> {
    let has = |part: &Part| arguments.only.contains(part);
    let mut works = Vec::new();
    let alone = || arguments.sides().into_iter().filter(|side| matches!(side, Side::Ironpage | Side::Alone)).collect();
    let clients: Vec<u32> = arguments.clients.iter().copied().filter(|clients| *clients > 0).collect();
    if has(&Part::Tpcb) {
        works.extend(clients.iter().map(|clients| (Work::TpcB(*clients), arguments.sides())));
    }
    if has(&Part::SelectOnly) {
        works.extend(clients.iter().rev().take(2).rev().map(|clients| (Work::SelectOnly(*clients), alone())));
    }
    if has(&Part::Oltp) {
        works.extend(clients.iter().map(|clients| (Work::Oltp(*clients), arguments.sides())));
    }
    if has(&Part::Branch) {
        works.push((Work::BranchScan, vec![Side::Ironpage]));
    }
    if has(&Part::Bulk) {
        works.push((Work::Bulk, arguments.sides()));
    }
    if has(&Part::Start) {
        works.push((Work::Start, alone()));
    }
    if has(&Part::Cold) {
        works.push((Work::ColdScan, alone()));
        works.extend(clients.last().map(|clients| (Work::ColdSelectOnly(*clients), alone())));
    }
    works
}

/// What fits the requested time. Reduces first the rounds, then the length of runs, but always leaves one round.
#[derive(PartialEq, Eq, Debug)]
pub struct Plan {
    pub rounds: u32,
    /// Length of a pgbench run.
    pub seconds: u64,
    pub expected: Duration,
}

impl Plan {
    pub fn of(arguments: &Arguments) -> Plan {
        let runs = works(arguments)
            .into_iter()
            .filter(|(work, _)| matches!(work, Work::TpcB(_) | Work::SelectOnly(_) | Work::Oltp(_) | Work::ColdSelectOnly(_)));
        let with_checkpoints = if arguments.only.contains(&Part::Checkpoints) { arguments.sides().len() } else { 0 };
        let runs = (runs.map(|(_, sides)| sides.len()).sum::<usize>() + with_checkpoints) as u32;
        let rest = REST + REST_PER_SIDE_AND_SCALE * arguments.scale * arguments.sides().len() as u32;
        let left = arguments.time.saturating_sub(rest);
        let shortest = REST_PER_ROUND + Duration::from_secs(1) * runs;
        let rounds = ((left.as_secs() / shortest.as_secs()) as u32).clamp(1, arguments.rounds);
        let slice = slice(left, REST_PER_ROUND * rounds, (runs * rounds) as usize);
        let seconds = slice.as_secs().clamp(1, arguments.options.seconds.max(1));
        Plan { rounds, seconds, expected: rest + (REST_PER_ROUND + Duration::from_secs(seconds) * runs) * rounds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn plan(line: &str) -> Plan {
        Plan::of(&Line::parse_from(line.split(' ')).arguments)
    }

    #[test]
    fn the_time_that_was_asked_for_is_kept() {
        for time in [3, 5, 15, 60] {
            let plan = plan(&format!("postgres --time {time}m"));
            assert!(plan.expected <= Duration::from_secs(time * 60), "{time}: {plan:?}");
        }
        assert_eq!(plan("postgres").rounds, 5);
        // If the time is too short, the plan says so: one round with the shortest runs.
        let shortest = plan("postgres --time 10s");
        assert_eq!((shortest.rounds, shortest.seconds), (1, 1));
        assert!(shortest.expected > Duration::from_secs(60));
        // The run is long enough for a verdict if the user asks for that.
        assert_eq!(plan("postgres --time 10h --seconds 300 --rounds 1").seconds, 300);
    }
}
