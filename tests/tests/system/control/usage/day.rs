//! A scripted day across the end of a month. Its facts are put into the files of the pageserver and the agent, because real
//! endpoints would need a real day. pageserver/tests/upkeep/meter.rs and `processes` check that such files are right.

use super::{ORGANISATION, number, usage};
use crate::control::MINUTE;
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, wait_until};
use serde_json::{Value, json};
use std::fs;

/// 2024-02-29T12:00:00Z.
const START: usize = 1_709_208_000;
const DAY: usize = 86_400;
const PERIOD: &str = "from=2024-02-29T12:00:00Z&to=2024-03-01T12:00:00Z";
const FIGURES: [&str; 4] = ["compute_seconds", "wal_bytes", "data_byte_seconds", "history_byte_seconds"];
const NAMES: [&str; 3] = ["main", "=cmd|' /C calc'!A0", "a,\"b\""];
const PRICES: &str = "\u{feff}currency = 'EUR'\r\nfrom = '2024-02'\r\ncompute_hour = 0.16\r\ndata_gib_month = 0.35\r\n\
    history_gib_month = 0.2\r\nwal_gib = 0.015\r\n";

/// The facts, and what each branch uses in each second, in the order of [`FIGURES`].
struct Script {
    segments: Vec<String>,
    runs: Vec<Value>,
    seconds: [Vec<[u64; 4]>; 3],
}

fn script(tenant: &str, branches: &[String; 3]) -> Script {
    let mut state = 7_u64;
    let mut random = move |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 20) % below
    };
    let line = |json: Value| format!("{:08x} {json}\n", crc32c::crc32c(json.to_string().as_bytes()));
    let reading = |time: usize, timeline: usize, branch: &str, [wal, data, history]: [u64; 3]| {
        line(json!({ "reading": {
            "time": START + time, "tenant_id": format!("{:032x}", 1), "timeline": format!("{timeline:032x}"), "tenant": tenant,
            "branch": branch, "data_bytes": data, "history_bytes": history, "wal_bytes": wal,
        } }))
    };
    let mut script = Script { segments: Vec::new(), runs: Vec::new(), seconds: [0; 3].map(|_| vec![[0; 4]; DAY]) };
    // Branch 0 is always busy, and has two timelines. Branch 1 rests from its second hour on. Branch 2 gets timeline 3 as a backup.
    let (mut timelines, mut owners) = ([[0, 1, 0]; 4], [0, 1, 2, 0]);
    for time in 0..DAY {
        if time % 20_000 == 0 {
            // The pageserver restarts, and has lost some WAL from its memory. Timeline 2 is gone without a last reading.
            timelines[2] = if time >= 60_000 { [0; 3] } else { timelines[2] };
            let present = timelines.iter().enumerate().filter(|(_, it)| it[1] > 0);
            let census =
                present.map(|(id, [wal, data, history])| reading(time, id, &branches[owners[id]], [wal / 2, *data, *history]));
            script.segments.push(census.collect::<String>() + &line(json!({ "census": { "time": START + time } })));
        }
        for (id, timeline) in timelines.iter_mut().enumerate() {
            let is_busy = [true, time < 3600, time < 60_000, time < 30_000][id] && (random(100) == 0 || time % 3600 == 3599);
            let wal = if is_busy { random(1 << 24) } else { 0 };
            if is_busy {
                *timeline = [timeline[0] + wal, 1 + random(1 << 40), random(1 << 33)];
            }
            let is_moved = (id, time) == (3, 40_123);
            owners[id] = if is_moved { 2 } else { owners[id] };
            if is_busy || is_moved {
                *script.segments.last_mut().unwrap() += &reading(time, id, &branches[owners[id]], *timeline);
            }
            let [_, written, data, history] = &mut script.seconds[owners[id]][time];
            (*written, *data, *history) = (*written + wal, *data + timeline[1], *history + timeline[2]);
        }
    }
    script.segments.push(line(json!({ "census": { "time": START + DAY } })));
    // More runs than one answer of the agent has. Some overlap, as those of several endpoints do, and some were killed.
    for index in 0..2100 {
        let (branch, length) = (index % 2, random(if index % 50 == 0 { 20_000 } else { 90 }) as usize);
        let start = random((DAY - length) as u64) as usize;
        script.seconds[branch][start..start + length].iter_mut().for_each(|second| second[0] += 1);
        script.runs.push(json!({
            "format": 1, "tenant": tenant, "branch": branches[branch], "started_at": START + start, "seconds": length,
            "is_closed": index % 7 != 0, "supervisor": { "pid": 1, "started_ticks": 0, "boot_id": "an earlier boot" },
        }));
    }
    script
}

fn sums(seconds: &[[u64; 4]]) -> [u64; 4] {
    std::array::from_fn(|figure| seconds.iter().map(|second| second[figure]).sum())
}

#[test]
fn a_scripted_day_is_exact_although_the_control_plane_is_killed_around_its_commits() {
    let platform = &Platform::up("usage-day", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("old name"));
    let made = |name| {
        platform.must(
            "POST",
            &format!("{}/branches", project.path),
            &json!({ "name": name, "no_endpoint": true, "keep_passwords": true }),
        )
    };
    let branches =
        ["main".to_string(), text(&made(NAMES[1])["branch"]["id"]).into(), text(&made(NAMES[2])["branch"]["id"]).into()];
    platform.must("PATCH", &project.path, &json!({ "name": "@shop" }));
    platform.must("DELETE", &format!("{}?purge=true", project.path), &Value::Null);
    let is_gone = || usage(platform, ORGANISATION, "by=total&step=month").last().unwrap()["data_bytes"] == 0;
    wait_until("the project's files are gone", MINUTE, is_gone);

    let [control, pageserver, tables] =
        [cluster.process("control", "control"), cluster.nth("pageserver", 0), cluster.process("postgres", "control")];
    let [mut plane, mut storage] = [&control, &pageserver].map(|process| cluster.command_of(process));
    cluster.kill(&control);
    let mut psql = platform.client("psql");
    psql.env_remove("PGHOSTADDR").args(["-U", "postgres", "-p", "5432", "-h"]).arg(tables.data_dir.with_file_name("socket"));
    let output =
        psql.args(["-c", "UPDATE ironpage_control.usage_progress SET readings_until = 0, runs_until = 0"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.kill(&pageserver);
    let script = script(project.path.rsplit('/').next().unwrap(), &branches);
    for (index, segment) in script.segments.iter().enumerate() {
        fs::write(pageserver.data_dir.join(format!("usage/{}-0.1", 100 + index)), format!("{segment}3f a line that is to"))
            .unwrap();
    }
    let runs = cluster.dir.join("control/runs");
    script
        .runs
        .iter()
        .enumerate()
        .for_each(|(index, run)| fs::write(runs.join(format!("{index}.json")), run.to_string()).unwrap());
    fs::write(runs.join("damaged.json"), [0; 512]).unwrap();
    let mut storage = storage.spawn().unwrap();
    // Odd points lie before a commit, and even ones after it. The runs come after the readings.
    for point in [1, 2, 4, 3] {
        let status = plane.env("IRONPAGE_USAGE_FAULT", point.to_string()).status().unwrap();
        assert!(status.code().is_none(), "point {point}: {status}");
    }
    let has_runs = || fs::read_dir(&runs).unwrap().count() > 1;
    for point in [2, 3].into_iter().cycle().take(40).take_while(|_| has_runs()) {
        let mut child = plane.env("IRONPAGE_USAGE_FAULT", point.to_string()).spawn().unwrap();
        wait_until("the control plane is killed or done", MINUTE, || child.try_wait().unwrap().is_some() || !has_runs());
        let _ = (child.kill(), child.wait());
    }
    let _ = (storage.kill(), storage.wait());
    assert!(!has_runs(), "the kills have ended before the runs were counted");
    platform.start();

    let hours = usage(platform, ORGANISATION, &format!("{PERIOD}&step=hour&limit=7"));
    for (name, seconds) in NAMES.iter().zip(&script.seconds) {
        let own: Vec<_> = hours.iter().filter(|hour| hour["branch"] == *name).collect();
        let found: Vec<_> = own.iter().map(|hour| (FIGURES.map(|it| number(&hour[it])), number(&hour["data_bytes"]))).collect();
        assert_eq!(found, seconds.chunks(3600).map(|hour| (sums(hour), hour[3599][2])).collect::<Vec<_>>(), "{name}");
        assert!(own.iter().all(|hour| hour["project"] == "@shop" && hour["deleted"] == true), "{own:?}");
    }
    let halves = [0..DAY / 2, DAY / 2..DAY].map(|half| sums(&script.seconds.each_ref().map(|all| sums(&all[half.clone()]))));
    for query in ["step=day&by=total", "step=month&by=project&limit=1"] {
        let found = usage(platform, ORGANISATION, &format!("{PERIOD}&{query}"));
        assert_eq!(found.iter().map(|item| FIGURES.map(|it| number(&item[it]))).collect::<Vec<_>>(), halves, "{query}");
    }
    let resting = usage(
        platform,
        ORGANISATION,
        &format!("from=2024-03-01T03:59:59Z&to=2024-03-01T04:00:00Z&step=hour&branch={}", branches[1]),
    );
    assert_eq!(
        resting.iter().map(|hour| number(&hour["data_byte_seconds"])).collect::<Vec<_>>(),
        [3600 * script.seconds[1][3600][2]]
    );
    assert!(runs.join("damaged.unusable").exists() && !has_runs());
    assert_eq!(fs::read_dir(pageserver.data_dir.join("usage")).unwrap().count(), 1, "segments that are counted stay");
    check_statements(platform, &script);
}

fn check_statements(platform: &Platform, script: &Script) {
    let (cluster, february) = (&platform.cluster, format!("{ORGANISATION}/statements/2024-02"));
    assert!(cluster.must_fail(1, &["statement", "2024-02"]).contains("no price list covers 2024-02"));
    let file = cluster.dir.join("prices.toml");
    fs::write(&file, PRICES).unwrap();
    assert!(cluster.must_fail(1, &["prices", "set", file.to_str().unwrap()]).contains("or add --backdate"));
    assert!(cluster.must(&["prices", "set", file.to_str().unwrap(), "--backdate"]).contains("0.015"));
    let statement = platform.get(&february);
    // In millionths of a euro, for each unit.
    let gib_month = (1_u128 << 30) * 29 * 86_400;
    let prices = [
        ("compute_hour", 160_000, 3600),
        ("wal_gib", 15_000, 1 << 30),
        ("data_gib_month", 350_000, gib_month),
        ("history_gib_month", 200_000, gib_month),
    ];
    let mut total = 0;
    for (name, seconds) in NAMES.iter().zip(&script.seconds) {
        for (used, (item, price, unit)) in sums(&seconds[..DAY / 2]).into_iter().zip(prices).filter(|(used, _)| *used > 0) {
            let line = statement["lines"]
                .as_array()
                .unwrap()
                .iter()
                .find(|line| line["branch"] == *name && line["item"] == item)
                .unwrap();
            let amount = (2 * u128::from(used) * price + unit) / (2 * unit);
            assert_eq!(
                (number(&line["used"]), text(&line["amount"])),
                (used, &*format!("{}.{:06}", amount / 1_000_000, amount % 1_000_000))
            );
            total += amount;
        }
    }
    let cents = (total + 5000) / 10_000;
    let total = format!("{}.{:02}", cents / 100, cents % 100);
    assert_eq!((text(&statement["total"]), &statement["is_final"]), (&*total, &json!(true)));
    assert!(cluster.must(&["statement", "2024-02"]).contains(&format!("for 2024-02: {total} EUR")));

    let csv = cluster.must(&["statement", "2024-02", "--csv"]);
    for wanted in
        [r#","'@shop","#, r#","'=cmd|' /C calc'!A0","#, r#","a,""b""","#, &format!(r#""total","","","","{total}","EUR""#)]
    {
        assert!(csv.contains(wanted), "{wanted} is not in {csv}");
    }
    assert_eq!(csv.lines().count(), 2 + statement["lines"].as_array().unwrap().len());

    platform.call("PUT", "/v1/prices", &json!({ "toml": PRICES.replace("from = '2024-02'", "").replace("0.16", "9") }));
    assert_eq!(platform.get(&february), statement, "a new list has changed a past month");
    let present = cluster.json(&["statement"]);
    assert_eq!((&present["prices"]["compute_hour"], &present["is_final"]), (&json!("9"), &json!(false)));
    let shown = cluster.must(&["usage", "main", "--from", "2024-02-01", "--to", "2024-03-01"]);
    assert!(shown.lines().count() == 2 && shown.contains("2024-02     @shop    main (deleted)"), "{shown}");
    let refused = [
        ("usage?from=2024-02-01T00:00:00Z&step=hour", "more than 1000 periods"),
        ("usage?from=2024-02-01T00:00:00Z&to=2024-01-01T00:00:00Z", "from must be before to"),
        ("usage?step=week", "must be one of"),
        ("usage?cursor=YQ", "not the next_cursor"),
        ("statements/2999-01", "has not begun"),
        ("statements/2024-2", "is no month"),
    ];
    for (path, why) in refused {
        let (status, answer) = platform.call("GET", &format!("{ORGANISATION}/{path}"), &Value::Null);
        assert!(matches!(status, 400 | 422) && answer.to_string().contains(why), "{path}: {answer}");
    }
    for query in ["from=9999-01-01T00:00:00Z", "to=0001-01-01T00:00:00Z&step=hour"] {
        assert_eq!(usage(platform, ORGANISATION, query), [Value::Null; 0], "{query}");
    }
}
