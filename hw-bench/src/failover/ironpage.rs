//! Installs Ironpage on a rack, as docs/operations/servers.md does.

use super::Primary;
use super::rack::{MACHINES, Rack, SWITCH, address, eventually};
use crate::{Options, command};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Only the rack reaches its store.
const KEY: &str = "ironpage-bench";

fn command(rack: &Rack, options: &Options, machine: usize, line: &str) -> Command {
    let mut command = rack.command(machine, options.bin_dir.join("ironpage"));
    command.arg("--dir").arg(rack.dir.join(machine.to_string())).args(line.split(' '));
    command
        .env("AWS_ACCESS_KEY_ID", KEY)
        .env("AWS_SECRET_ACCESS_KEY", KEY)
        .env("PG_CONFIG", options.postgres_bindir.join("pg_config"));
    command
}

/// `victim` gets the endpoint, and all tenants.
pub fn start(rack: &mut Rack, options: &Options, minio: &Path, victim: usize) -> anyhow::Result<Primary> {
    std::fs::create_dir_all(rack.dir.join("store/bench"))?;
    let (mut server, store) = (rack.command(SWITCH, minio), format!("{}:9000", address(SWITCH)));
    server.env("MINIO_ROOT_USER", KEY).env("MINIO_ROOT_PASSWORD", KEY).env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off");
    rack.serve(server.args(["server", "store", "--address", &store]))?;
    let run = |machine, line: &str| command::run(&mut command(rack, options, machine, line));
    let json = |line| anyhow::Ok(serde_json::from_str::<Value>(&run(0, line)?)?);
    eventually("the store", || run(0, &format!("init --bucket s3://bench/first --s3-endpoint http://{store}")))?;
    for machine in 1..MACHINES {
        std::fs::write(rack.dir.join("token"), run(0, "machine invite")?)?;
        run(machine, &format!("join {} --token-file token --roles all", address(0)))?;
    }
    run(0, "up")?;
    let for_others = |line: &dyn Fn(usize) -> String| {
        (1..=MACHINES).filter(|it| *it != victim + 1).try_for_each(|it| run(0, &line(it)).map(drop))
    };
    for_others(&|number| format!("machine set db{number} --cpus 0"))?;
    for_others(&|number| format!("pageserver drain {number}"))?;
    run(0, "project create bench")?;
    run(0, "psql --project bench -- -c select")?;
    for_others(&|number| format!("pageserver drain {number} --cancel"))?;
    for_others(&|number| format!("machine set db{number} --cpus auto"))?;
    eventually("a cluster that would survive the loss", || {
        let machine = &json("machine list --json")?[victim];
        ensure!(machine["failover"]["survives_loss"] == true, "{machine}");
        Ok(())
    })?;
    let uri = run(0, "connstr --project bench")?;
    let (login, rest) =
        uri.trim().split_once('@').and_then(|(login, rest)| Some((login, rest.split_once('/')?.1))).context("no URI")?;
    Ok(Primary { machine: victim, login: login.into(), port: 25441, rest: rest.into() })
}

/// Removes the cgroups and the shared memory of the endpoints.
pub fn clean_up(rack: &Rack, options: &Options) {
    (0..MACHINES).for_each(|machine| rack.kill_all(machine));
    // A machine that was never set up has nothing to remove.
    (0..MACHINES).for_each(|machine| _ = command::clean_up(&mut command(rack, options, machine, "down")));
}
