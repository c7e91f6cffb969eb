//! Three safekeepers. One of them lacks WAL that its leader does not have, and pulls it from the others.

use crate::common::Daemon;
use crate::common::client::{self, Client};
use crate::common::cluster::{Cluster, append_all, wait_caught_up};
use crate::common::wal::{self, Random, START};
use ironpage_layout::postgres::wal::build::WalWriter;
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::{Lsn, Term};
use ironpage_safekeeper::limits::RECENT_BYTES_MAX;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::time::Instant;

/// Appends all of `writer`, from `START` on. Nothing of the first 2 MiB stays in memory, however slow the disk is, because the
/// WAL after them is more than a member keeps.
fn append_beyond_memory(proposer: &mut Client, term: u64, writer: &WalWriter) {
    let (first, end) = (START + (2 << 20), writer.position());
    assert!(end.since(first) > RECENT_BYTES_MAX as u64);
    append_all(proposer, term, writer, START, first);
    append_all(proposer, term, writer, first, end);
}

#[test]
fn a_laggard_pulls_from_whoever_has_it() {
    let mut cluster = Cluster::start("peers");
    let mut writer = wal::writer();
    let end = *wal::fill(&mut writer, &mut Random(11), 20 << 20).last().unwrap();
    let first = [(1, START)];
    // Members 0 and 1 get all WAL. Member 2 gets only the beginning, which ends within a record. It votes for term 2 before the
    // others have any WAL, because without a leader it would get theirs.
    append_all(&mut cluster.elect(2, 1, &first), 1, &writer, START, START + 1_000_001);
    let (mut leader, _, _) = Client::proposer(cluster.get(2).address);
    assert!(leader.vote(2).unwrap().1.granted);
    for index in 0..2 {
        append_all(&mut cluster.elect(index, 1, &first), 1, &writer, START, end);
    }

    // Term 2 begins at `end`. Member 0 is down.
    drop(cluster.daemons[0].take());
    let second = [(1, START), (2, end)];
    assert_eq!(leader.elected(2, &second).unwrap().0, Term(2));
    leader.append(2, end, Lsn(0), &[]);
    assert!(leader.append_reply().unwrap().1.flush_lsn.get() < end.0);
    // Member 1 has the WAL, but gives it away only once it knows that it belongs to term 2's log.
    cluster.daemons[2].as_mut().unwrap().wait_for_log("cannot be had");
    let _elsewhere = cluster.elect(1, 2, &second);
    wait_caught_up(&mut leader, 2, end);
    // From `end` on, the leader itself has the WAL.
    let more = *wal::fill(&mut writer, &mut Random(12), 1 << 20).last().unwrap();
    append_all(&mut leader, 2, &writer, end, more);
    leader.append(2, more, more, &[]);
    assert_eq!(leader.append_reply().unwrap().1.commit_lsn.get(), more.0);
    let there = Client::reader(cluster.get(2).address).read_wal(0, START, more, 0).unwrap();
    assert!(there == wal::slice(&writer, START, more));
}

#[test]
fn a_member_with_an_empty_disk_and_one_that_was_killed_catch_up() {
    let mut cluster = Cluster::start("empty");
    let mut writer = wal::writer();
    let end = *wal::fill(&mut writer, &mut Random(21), 40 << 20).last().unwrap();
    let history = [(1, START), (3, end)];
    append_all(&mut cluster.elect(0, 1, &[(1, START)]), 1, &writer, START, end);
    let _donor = cluster.elect(0, 3, &history);
    // Member 1 has none of it yet. It is killed while it pulls the WAL, and continues by itself after the restart.
    drop(cluster.elect(1, 3, &history));
    let recovered = |status: ironpage_layout::wire::admin::StatusReply| status.timelines[0].flush_lsn;
    while recovered(cluster.get(1).status()) == START {
        std::thread::yield_now();
    }
    cluster.daemons[1].take().unwrap().kill();
    cluster.start_one(1);
    let deadline = Instant::now() + crate::common::PATIENCE;
    while recovered(cluster.get(1).status()) < end {
        assert!(Instant::now() < deadline);
        std::thread::yield_now();
    }
    let there = Client::reader(cluster.get(1).address).read_wal(3, START, end, 1).unwrap();
    assert!(there == wal::slice(&writer, START, end));
}

/// Flips a bit in the first segment of a member.
fn rot(cluster: &Cluster, index: usize, offset: u64) {
    let timeline = cluster.dir.0.join(index.to_string()).join(wal::TENANT.to_string()).join(wal::TIMELINE.to_string());
    let segment = OpenOptions::new().read(true).write(true).open(timeline.join(START.segment_file_name())).unwrap();
    let mut byte = [0];
    segment.read_exact_at(&mut byte, offset).unwrap();
    segment.write_all_at(&[byte[0] ^ 4], offset).unwrap();
    segment.sync_all().unwrap();
}

#[test]
fn wal_that_rotted_on_a_peers_disk_is_not_taken_from_it() {
    let mut cluster = Cluster::start("rotten");
    let mut writer = wal::writer();
    let end = *wal::fill(&mut writer, &mut Random(31), 8 << 20).last().unwrap();
    // Members 0 and 1 have all WAL, and know that it is committed.
    for index in 0..2 {
        let mut leader = cluster.elect(index, 1, &[(1, START)]);
        append_beyond_memory(&mut leader, 1, &writer);
        leader.append(1, end, end, &[]);
        assert_eq!(leader.append_reply().unwrap().1.commit_lsn.get(), end.0);
    }
    rot(&cluster, 0, 1_000_000);
    let history = [(1, START), (2, end)];
    let _donors: Vec<Client> = (0..2).map(|index| cluster.elect(index, 2, &history)).collect();
    let mut leader = cluster.elect(2, 2, &history);
    cluster.daemons[2].as_mut().unwrap().wait_for_log("WAL that does not decode was refused");
    wait_caught_up(&mut leader, 2, end);
    let there = Client::reader(cluster.get(2).address).read_wal(2, START, end, 1).unwrap();
    assert!(there == wal::slice(&writer, START, end));
}

#[test]
fn who_finds_its_uncommitted_wal_rotten_votes_no_more() {
    let mut cluster = Cluster::start("donor");
    let mut writer = wal::writer();
    let ends = wal::fill(&mut writer, &mut Random(32), 8 << 20);
    let (after, end) = (ends[ends.len() / 4], *ends.last().unwrap());
    // Term 2 continues with WAL that only member 0 has, and that is damaged on its disk.
    append_beyond_memory(&mut cluster.elect(0, 1, &[(1, START)]), 1, &writer);
    rot(&cluster, 0, 1_000_000);
    let history = [(1, START), (2, end)];
    let _donor = cluster.elect(0, 2, &history);
    drop(cluster.elect(2, 2, &history));
    cluster.daemons[0].as_mut().unwrap().wait_for_log("is not there any more");
    let connected = Client::connect(cluster.get(0).address, &client::hello(Role::Proposer));
    let refused = connected.and_then(|mut client| client.receive()).err().unwrap();
    assert_eq!(refused.code, ErrorCode::Corrupt);
    assert!(refused.message.contains("ironpage safekeeper replace "), "{}", refused.message);
    // Member 0 must not pass for healthy, and must not count when the others find out what is committed.
    assert_eq!(Client::reader(cluster.get(0).address).standing().err().unwrap().code, ErrorCode::Corrupt);
    assert_eq!(Client::admin(cluster.get(0).address).create(&wal::create()).err().unwrap().code, ErrorCode::Corrupt);
    // The others go on without it.
    for index in 1..3 {
        append_all(&mut cluster.elect(index, 3, &[(3, START)]), 3, &writer, START, after);
    }
    // After an election without it, the files of a peer can take the place of the damaged ones.
    let dir = |index: usize| cluster.dir.0.join(index.to_string()).join(wal::TENANT.to_string()).join(wal::TIMELINE.to_string());
    for daemon in &mut cluster.daemons[..2] {
        assert!(daemon.take().unwrap().stop().success());
    }
    std::fs::remove_dir_all(dir(0)).unwrap();
    std::fs::create_dir(dir(0)).unwrap();
    for file in std::fs::read_dir(dir(1)).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), dir(0).join(file.file_name())).unwrap();
    }
    cluster.start_one(0);
    let (mut proposer, term, _) = Client::proposer(cluster.get(0).address);
    assert_eq!(term, Term(3));
    let vote = proposer.vote(4).unwrap().1;
    assert!(vote.granted && vote.flush_lsn == after, "{vote:?}");
}

#[test]
fn a_member_with_another_history_is_cut_and_refilled() {
    let cluster = Cluster::start("diverged");
    let mut good = wal::writer();
    let ends = wal::fill(&mut good, &mut Random(31), 4 << 20);
    let (middle, end) = (ends[ends.len() / 2], *ends.last().unwrap());
    append_all(&mut cluster.elect(0, 1, &[(1, START)]), 1, &good, START, middle);
    append_all(&mut cluster.elect(0, 3, &[(1, START), (3, middle)]), 3, &good, middle, end);
    // Member 2 followed a leader of term 2 that nobody else heard of.
    let mut lone = wal::writer();
    let lone_end = *wal::fill(&mut lone, &mut Random(32), 20 << 20).last().unwrap();
    append_all(&mut cluster.elect(2, 2, &[(2, START)]), 2, &lone, START, lone_end);

    let history = [(1, START), (3, middle), (4, end)];
    let _donor = cluster.elect(0, 4, &history);
    let mut leader = cluster.elect(2, 4, &history);
    wait_caught_up(&mut leader, 4, end);
    let there = Client::reader(cluster.get(2).address).read_wal(4, START, end, 1).unwrap();
    assert!(there == wal::slice(&good, START, end));
}

/// Waits until a member knows that WAL up to `end` is committed.
fn wait_committed(daemon: &Daemon, end: Lsn) {
    let deadline = Instant::now() + crate::common::PATIENCE;
    loop {
        let commit_lsn = daemon.status().timelines[0].commit_lsn;
        assert!(commit_lsn <= end, "{commit_lsn} is committed, no further than {end} may be");
        if commit_lsn == end {
            return;
        }
        assert!(Instant::now() < deadline, "still at {commit_lsn}");
        std::thread::yield_now();
    }
}

fn peers_asked(daemon: &Daemon) -> u64 {
    daemon.status().counters.iter().find(|(name, _)| name == "peers_asked").unwrap().1
}

/// The leader dies before it tells anybody what a quorum has acknowledged. There is no later leader to say it either.
#[test]
fn what_a_quorum_has_becomes_committed_without_the_leader() {
    let mut cluster = Cluster::start("gone");
    let mut writer = wal::writer();
    let ends = wal::fill(&mut writer, &mut Random(41), 3 << 20);
    let (middle, end) = (ends[ends.len() / 2], *ends.last().unwrap());
    let first = [(1, START)];
    let mut leaders = [cluster.elect(0, 1, &first), cluster.elect(1, 1, &first), cluster.elect(2, 1, &first)];
    append_all(&mut leaders[0], 1, &writer, START, end);
    append_all(&mut leaders[1], 1, &writer, START, end);
    append_all(&mut leaders[2], 1, &writer, START, middle);
    drop(leaders);
    // Member 2 lacks half of the WAL at first. It gets the rest from the others, and learns that it is committed.
    for member in 0..3 {
        wait_committed(cluster.get(member), end);
    }
    let there = Client::reader(cluster.get(2).address).read_wal(0, START, end, 0).unwrap();
    assert!(there == wal::slice(&writer, START, end));

    // Nothing is open any more, so no member asks its peers, not even during a second with a new leader.
    let asked: Vec<u64> = (0..3).map(|member| peers_asked(cluster.get(member))).collect();
    assert!(asked.iter().sum::<u64>() > 0);
    let mut leader = cluster.elect(0, 2, &[(1, START), (2, end)]);
    let begun = Instant::now();
    while begun.elapsed() < std::time::Duration::from_secs(1) {
        leader.append(2, end, end, &[]);
        leader.append_reply().unwrap();
    }
    assert_eq!(asked, (0..3).map(|member| peers_asked(cluster.get(member))).collect::<Vec<_>>());
    drop(leader);

    // All members are killed at once. After the restart, two of them find out what is committed.
    let more = *wal::fill(&mut writer, &mut Random(42), 1 << 20).last().unwrap();
    let second = [(1, START), (3, end)];
    let mut leaders = [cluster.elect(0, 3, &second), cluster.elect(1, 3, &second)];
    leaders.iter_mut().for_each(|leader| append_all(leader, 3, &writer, end, more));
    for daemon in &mut cluster.daemons[..3] {
        daemon.take().unwrap().kill();
    }
    for member in 0..2 {
        cluster.start_one(member);
    }
    for member in 0..2 {
        wait_committed(cluster.get(member), more);
    }
    // Member 2 did not hear of term 3. So it has none of its WAL, and does not take any of it for committed.
    cluster.start_one(2);
    let deadline = Instant::now() + crate::common::PATIENCE;
    loop {
        // Until the timeline's WAL was looked at, the status only has what is known without that.
        let timeline = cluster.get(2).status().timelines.remove(0);
        assert!(timeline.commit_lsn <= end && timeline.flush_lsn <= end, "{timeline:?}");
        if timeline.flush_lsn == end {
            break;
        }
        assert!(Instant::now() < deadline, "{timeline:?}");
    }
}

/// Two of three members are up. Only one of them has the WAL, which the third member may have acknowledged too.
#[test]
fn what_one_of_two_has_is_given_to_the_other_and_committed() {
    let mut cluster = Cluster::start("gone-both");
    let mut writer = wal::writer();
    let end = *wal::fill(&mut writer, &mut Random(51), 3 << 20).last().unwrap();
    let first = [(1, START)];
    let mut leaders = [cluster.elect(0, 1, &first), cluster.elect(1, 1, &first)];
    append_all(&mut leaders[0], 1, &writer, START, end);
    cluster.daemons[2].take().unwrap().kill();
    drop(leaders);
    wait_committed(cluster.get(0), end);
    wait_committed(cluster.get(1), end);
}

/// Two members are up, and one of them has promised its vote to a candidate that never comes. WAL that only the other one has
/// must not be taken for committed, and the first one must not take it.
#[test]
fn who_promised_itself_to_another_term_takes_nothing_more() {
    let mut cluster = Cluster::start("promised");
    let mut writer = wal::writer();
    let end = *wal::fill(&mut writer, &mut Random(61), 1 << 20).last().unwrap();
    let first = [(1, START)];
    let (mut leader, other) = (cluster.elect(0, 1, &first), cluster.elect(1, 1, &first));
    cluster.daemons[2].take().unwrap().kill();
    // The vote comes before there is any WAL on which the two could agree.
    let (mut candidate, _, _) = Client::proposer(cluster.get(1).address);
    assert!(candidate.vote(2).unwrap().1.granted);
    append_all(&mut leader, 1, &writer, START, end);
    drop((candidate, other, leader));
    let asked = peers_asked(cluster.get(0));
    while peers_asked(cluster.get(0)) < asked + 5 {
        // If a reader waits for the outcome, the member asks its peers without long pauses.
        let standing = Client::reader(cluster.get(0).address).standing().unwrap();
        assert_eq!((standing.record_end.get(), standing.commit_lsn.get()), (end.0, START.0));
    }
    let standing = Client::reader(cluster.get(1).address).standing().unwrap();
    assert_eq!((standing.accepted_term.get(), standing.flush_lsn.get()), (1, START.0));
    // The candidate's next attempt settles the question.
    let history = [(1, START), (3, end)];
    let leaders = [cluster.elect(0, 3, &history), cluster.elect(1, 3, &history)];
    drop(leaders);
    wait_committed(cluster.get(0), end);
    wait_committed(cluster.get(1), end);
}
