//! Starts Patroni on a rack, with its default timers and a synchronous standby, so that it loses no commit either.

use super::Primary;
use super::rack::{MACHINES, Rack, address, eventually};
use crate::{Options, command};
use anyhow::Context;
use serde_json::json;
use std::path::Path;

pub fn start(rack: &mut Rack, options: &Options, patroni: &Path) -> anyhow::Result<Primary> {
    command::run(rack.command(0, "chown").args(["postgres", "."]))?;
    let members = Vec::from_iter((0..MACHINES).map(|machine| format!("m{machine}=http://{}:2380", address(machine)))).join(",");
    for machine in 0..MACHINES {
        let [client, peer, api, sql] = [2379, 2380, 8008, 5432].map(|port| format!("{}:{port}", address(machine)));
        let flags = format!(
            "--name m{machine} --initial-cluster {members} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}"
        );
        rack.serve(rack.command(machine, "etcd").args(flags.split(' ')))?;
        // JSON is YAML too.
        let settings = json!({
            "scope": "bench", "name": format!("m{machine}"),
            "restapi": { "listen": api, "connect_address": api },
            "etcd3": { "hosts": Vec::from_iter((0..MACHINES).map(|it| format!("{}:2379", address(it)))) },
            "bootstrap": { "dcs": { "synchronous_mode": true } },
            "watchdog": { "mode": "off" },
            "postgresql": {
                "listen": sql, "connect_address": sql, "bin_dir": options.postgres_bindir, "data_dir": rack.dir.join(machine.to_string()),
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "standby" } },
                "parameters": { "unix_socket_directories": "", "dynamic_shared_memory_type": "mmap" },
                "pg_hba": ["host all,replication all all trust"],
            },
        });
        let file = format!("m{machine}.yml");
        std::fs::write(rack.dir.join(&file), settings.to_string())?;
        rack.serve(
            rack.command(machine, "setpriv")
                .args(["--reuid=postgres", "--regid=postgres", "--clear-groups"])
                .arg(patroni)
                .arg(file),
        )?;
    }
    let at =
        |machine| Primary { machine, login: "postgresql://postgres".into(), port: 5432, rest: "postgres?sslmode=disable".into() };
    let is_ready = |it: &Primary| {
        let sql = "select count(*) = 2 and bool_or(sync_state = 'sync') from pg_stat_replication";
        it.sql(rack, options, &[it.machine], sql).is_ok_and(|answer| answer.trim() == "t")
    };
    eventually("Patroni", || {
        (0..MACHINES).map(at).find(is_ready).with_context(|| format!("no primary has a synchronous standby\n{}", rack.log_end()))
    })
}
