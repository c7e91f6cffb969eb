//! An encrypted bucket whose wrapping keys are in a real Vault, with the policy of the manual.

use super::encryption::{MARKER, Safe, id_of, lose, objects_with, wait_settled};
use super::{MINUTE, assert_says, exits, starting, up, wait_confirmed, wait_for_problem};
use ironpage_tests::s3::Server;
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, signal, wait_until};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const MANUAL: &str = include_str!("../../../../docs/operations/encryption.md");

/// A development server with TLS, on loopback.
struct Vault {
    server: Child,
    address: String,
    home: PathBuf,
}

fn program() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/stores/vault/vault")
}

impl Vault {
    fn start(home: &Path, port: u16) -> Vault {
        must(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/stores.sh")).args(["install", "vault"]));
        let mut command = Command::new(program());
        command.args(["server", "-dev-tls", "-dev-root-token-id=root", "-dev-no-store-token", "-dev-tls-cert-dir"]).arg(home);
        command.arg(format!("-dev-listen-address=127.0.0.1:{port}")).env_clear().env("HOME", home);
        let server = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let vault = Vault { server, address: format!("https://127.0.0.1:{port}"), home: home.into() };
        wait_until("Vault is ready", MINUTE, || vault.command("secrets enable transit").output().unwrap().status.success());
        vault
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(program());
        command.args(line.split(' ')).env_clear().env("HOME", &self.home).env("VAULT_CACERT", self.home.join("vault-ca.pem"));
        command.env("VAULT_ADDR", &self.address).env("VAULT_TOKEN", "root");
        command
    }

    fn run(&self, line: &str) -> String {
        exits(0, self.command(line))[0].trim().into()
    }
}

impl Drop for Vault {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

#[test]
#[ignore = "needs micromamba, for Vault"]
fn deleting_a_transit_key_erases_its_tenant_and_no_other() {
    let (store, cluster, ports) = (Server::start(), Cluster::prepare("vault"), Cluster::prepare("vault-ports"));
    let safe = Safe::with_key(&cluster);
    let vault = Vault::start(&safe.0, ports.port_base);
    let policy = Vec::from_iter(MANUAL.lines().filter(|line| line.trim_start().starts_with("path \"transit/")));
    fs::write(safe.file("policy.hcl"), policy.join("\n")).unwrap();
    vault.run(&format!("policy write ironpage {}", safe.file("policy.hcl")));
    let new_token = || fs::write(safe.file("token"), vault.run("token create -policy=ironpage -field=token")).unwrap();
    up(&cluster, &safe.options(&store, "key"));
    cluster.sql(&format!("create table t as select '{MARKER}'"));

    // The cluster changes from its local key to Vault while it runs.
    fs::write(safe.file("token"), "expired").unwrap();
    let lines = format!(
        "VAULT_ADDR={}\nVAULT_TOKEN_FILE={}\nVAULT_CACERT={}\n",
        vault.address,
        safe.file("token"),
        safe.file("vault-ca.pem")
    );
    fs::write(safe.file("key"), lines + &fs::read_to_string(safe.file("saved")).unwrap()).unwrap();
    wait_for_problem(&cluster, "Check that the token is valid");
    new_token();
    wait_settled(&cluster);
    cluster.must(&["encryption", "retire"]);
    cluster.must(&["tenant", "create", "other"]);
    wait_settled(&cluster);
    let id = id_of(&cluster, "other");
    cluster.must(&["encryption", "rotate"]);
    assert_eq!(wait_settled(&cluster)["wrapping_key"], "vault-1");
    assert_eq!(vault.run(&format!("read -field=latest_version transit/keys/ironpage-{id}")), "2");
    vault.run(&format!("write transit/keys/ironpage-{id}/config min_decryption_version=2"));
    exits(0, cluster.command(&["scrub"]));

    // The key file of another cluster has another label too, but is no rotation.
    let (own, keyrings) = (fs::read_to_string(safe.file("key")).unwrap(), || wait_settled(&cluster)["tenants"].clone());
    let before = keyrings();
    let other = own.lines().filter(|line| !line.starts_with("TRANSIT_")).chain(["TRANSIT_KEY_PREFIX=ironpage-staging-"]);
    fs::write(safe.file("key"), Vec::from_iter(other).join("\n") + "\n").unwrap();
    wait_for_problem(&cluster, "only in the pageserver's memory");
    fs::write(safe.file("key"), own).unwrap();
    assert_eq!(keyrings(), before);
    cluster.must(&["encryption", "rotate"]);
    wait_settled(&cluster);

    // The pageserver has its data keys in memory.
    let delete_key = |id: &str| {
        vault.run(&format!("write transit/keys/ironpage-{id}/config deletion_allowed=true"));
        vault.run(&format!("delete transit/keys/ironpage-{id}"));
    };
    delete_key(&id_of(&cluster, "main"));
    assert_says(&exits(1, cluster.command(&["scrub"])).concat(), "or run `ironpage encryption rotate`");
    cluster.must(&["encryption", "rotate"]);
    wait_settled(&cluster);
    signal(vault.server.id() as i32, libc::SIGSTOP);
    cluster.sql("insert into t table t");
    wait_confirmed(&cluster);
    signal(vault.server.id() as i32, libc::SIGCONT);
    lose(&cluster);
    assert_eq!(objects_with(&store, MARKER), [""; 0]);

    delete_key(&id);
    let said = exits(1, starting(&cluster, &["restore"], &safe.options(&store, "key"))).concat();
    [&format!("tenant '{id}' is not recovered"), "key not found"].iter().for_each(|text| assert_says(&said, text));
    assert_eq!(cluster.sql("select count(*) from t"), "2");
    store.objects().keys().filter(|key| key.starts_with(&format!("tenants/{id}/"))).for_each(|key| store.delete(key));
    cluster.ironpage(&["tenant", "recover", &id, "--accept-loss"]);
    wait_settled(&cluster);
}
