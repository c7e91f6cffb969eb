//! Tests of opening, changing and saving a cluster.

use super::Cluster;
use crate::cluster::storage;
use crate::error::Error;
use crate::settings::file::Settings;
use ironpage_agent::machine::ports::ENDPOINTS_MAX;
use ironpage_endpoint::names::{self, MAIN};
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, sys};
use std::fs;
use std::net::SocketAddr;

/// Postgres's user can enter it, so that a cluster keeps its endpoints' files inside.
fn scratch(name: &str) -> tempfile::TempDir {
    tempfile::Builder::new().prefix(&format!("ironpage-cluster-{name}-")).tempdir().unwrap()
}

#[test]
fn settings_round_trip_and_ports_follow_the_base() {
    let temporary = scratch("settings");
    let dir = temporary.path().to_path_buf();
    let owner = Owner::of_postgres().unwrap();
    let mut cluster = Cluster::create(&dir, 40000, &owner).unwrap();
    let second = cluster.endpoint_for("second", MAIN, MAIN).unwrap();
    let third = cluster.endpoint_for("third", MAIN, MAIN).unwrap();
    assert_eq!(cluster.endpoint_for("second", MAIN, MAIN).unwrap(), second);
    assert!(matches!(cluster.endpoint_for("second", MAIN, "other"), Err(Error::OtherBranch { .. })));
    let other_tenant = cluster.endpoint_for("second", "other", MAIN).unwrap_err().to_string();
    assert!(other_tenant.contains("branch 'main', not branch 'main' of tenant 'other'"), "{other_tenant}");
    assert_eq!(cluster.endpoints_of(MAIN, MAIN).count(), 3);
    assert_eq!(cluster.endpoints_of("other", MAIN).count(), 0);
    cluster.save().unwrap();
    let opened = Cluster::open(&dir).unwrap();
    assert_eq!(opened, cluster);
    let port = |name: &str| opened.machine().endpoint_address(opened.endpoint(name).unwrap()).port();
    assert_eq!((port(MAIN), port("second"), port("third")), (40000, 40010, 40011));
    assert_eq!(third.branch, MAIN);
    assert_eq!(opened.roster().addresses().values().map(SocketAddr::port).collect::<Vec<_>>(), [40001, 40002, 40003]);
    assert_eq!((opened.pageserver().address.port(), opened.pageserver_http().address.port()), (40004, 40005));
}

#[test]
fn directories_and_ports_that_cannot_be_used_are_refused() {
    let temporary = scratch("foreign");
    let dir = temporary.path().to_path_buf();
    let owner = Owner::of_postgres().unwrap();
    assert!(matches!(Cluster::create(&dir, 65500, &owner), Err(Error::PortRange(65500))));
    fs::write(dir.join("letter.txt"), "dear").unwrap();
    assert!(matches!(Cluster::create(&dir, 40000, &owner), Err(Error::ForeignDirectory(_))));
    assert!(matches!(Cluster::open(&dir), Err(Error::NoCluster(_))));
    fs::write(dir.join("cluster.json"), "{").unwrap();
    assert!(matches!(Cluster::open(&dir), Err(Error::Endpoint(EndpointError::Damaged { .. }))));
    let temporary = scratch("co:lon");
    let dir = temporary.path().to_path_buf();
    assert!(matches!(Cluster::create(&dir, 40000, &owner), Err(Error::Refused(_))));
}

#[test]
fn outdated_and_damaged_settings_are_refused_until_the_spare_replaces_them() {
    let temporary = scratch("spare");
    let mut cluster = Cluster::create(temporary.path(), 40000, &Owner::of_postgres().unwrap()).unwrap();
    let [path, spare] = [storage::SETTINGS_FILE, storage::SPARE_FILE].map(|name| cluster.dir.join(name));
    cluster.save().unwrap();
    let earlier = fs::read(&path).unwrap();
    cluster.endpoint_for("dev", MAIN, "dev").unwrap();
    cluster.save().unwrap();
    let current = fs::read_to_string(&path).unwrap();
    let flipped = current.replace("40000", "40400");
    let of_copy = current.replace(cluster.dir.to_str().unwrap(), "/copy").replace("checksum", "edited");
    for (bytes, what) in [
        (Some(&earlier[..]), "is an outdated copy"),
        (Some(&earlier[..100]), "is damaged"),
        (Some(of_copy.as_bytes()), "is that of another directory"),
        (Some(flipped.as_bytes()), "its checksum is wrong"),
        (None, "is missing"),
    ] {
        bytes.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        let said = Cluster::open(&cluster.dir).unwrap_err().to_string();
        assert!(said.contains(what) && said.contains("cluster.spare.json"), "{said}");
        assert_eq!(Cluster::open_or_spare(&cluster.dir).unwrap(), cluster);
        fs::copy(&spare, &path).unwrap();
        assert_eq!(Cluster::open(&cluster.dir).unwrap(), cluster);
    }
    // A crash between the two writes leaves the spare behind, and its damage does no harm.
    for bytes in [&earlier[..], &earlier[..100]] {
        fs::write(&spare, bytes).unwrap();
        assert_eq!(Cluster::open(&cluster.dir).unwrap(), cluster);
    }
}

#[test]
fn an_endpoint_stays_in_the_settings_until_its_files_are_removed() {
    let temporary = scratch("forget");
    let dir = temporary.path().to_path_buf();
    let mut cluster = Cluster::create(&dir, 40000, &Owner::of_postgres().unwrap()).unwrap();
    cluster.endpoint_for("second", MAIN, MAIN).unwrap();
    cluster.settings.compute_dir.clone_from(&dir);
    cluster.save().unwrap();
    // `endpoints` is a file here, so nothing can be removed from it.
    fs::write(dir.join("endpoints"), "").unwrap();
    cluster.forget_endpoints(|endpoint| endpoint.name == "second").unwrap_err();
    assert!(Cluster::open(&dir).unwrap().endpoint("second").is_ok());
    fs::remove_file(dir.join("endpoints")).unwrap();
    cluster.forget_endpoints(|endpoint| endpoint.name == "second").unwrap();
    assert!(Cluster::open(&dir).unwrap().endpoint("second").is_err());
}

#[test]
#[expect(clippy::print_stdout, reason = "the test runner counts skips by this line")]
fn locking_another_users_cluster_is_refused() {
    if !sys::is_root() {
        return println!("skipped: needs root, to change the owner of a file");
    }
    let temporary = scratch("owner");
    let dir = temporary.path().to_path_buf();
    Cluster::create(&dir, 40000, &Owner::of_postgres().unwrap()).unwrap().save().unwrap();
    drop(Cluster::lock(&dir).unwrap());
    std::os::unix::fs::chown(dir.join("cluster.json"), Some(65_534), None).unwrap();
    let said = Cluster::lock(&dir).err().unwrap().to_string();
    assert!(said.contains("belongs to nobody") && said.contains("sudo -u nobody"), "{said}");
}

#[test]
fn names_are_safe_in_paths() {
    for good in ["main", "a", "Test_2-x", &"x".repeat(63)] {
        names::check_name(good).unwrap();
    }
    for bad in ["", "..", "a/b", "-a", "a b", "ä", &"x".repeat(64)] {
        assert!(names::check_name(bad).is_err(), "{bad}");
    }
}

#[test]
fn safekeepers_and_endpoints_never_get_the_same_port() {
    let temporary = scratch("offsets");
    let dir = temporary.path().to_path_buf();
    let mut cluster = Cluster::create(&dir, 31900, &Owner::of_postgres().unwrap()).unwrap();
    let mut add = || {
        let offset = cluster.free_safekeeper_offset().unwrap();
        cluster.settings.safekeepers.reserve(offset, None, None).port_offset
    };
    assert_eq!([add(), add(), add(), add(), add(), add()], [6, 7, 8, 9, 99, 98]);
    let offsets = (0..ENDPOINTS_MAX).map_while(|number| cluster.endpoint_for(&format!("e{number}"), MAIN, MAIN).ok());
    assert_eq!(offsets.map(|endpoint| endpoint.port_offset).max(), Some(97));
    assert!(cluster.free_safekeeper_offset().is_err());
}

#[test]
fn earlier_formats_have_three_safekeepers_and_are_upgraded_before_a_daemon_starts() {
    let temporary = scratch("format");
    let dir = temporary.path().to_path_buf();
    let new = Cluster::create(&dir, 40000, &Owner::of_postgres().unwrap()).unwrap();
    fs::create_dir(new.run()).unwrap();
    for (format, has_main) in [(3, false), (3, true), (4, true)] {
        let mut json = serde_json::to_value(Settings { format, has_main, ..new.settings.clone() }).unwrap();
        json.as_object_mut().unwrap().remove("safekeepers");
        fs::write(dir.join("cluster.json"), json.to_string()).unwrap();
        let mut cluster = Cluster::open(&dir).unwrap();
        assert!(cluster.is_of_earlier_release() && cluster.roster() == new.roster());
        cluster.prepare_for_daemons().unwrap();
        let upgraded = Cluster::open(&dir).unwrap();
        assert_eq!(upgraded.settings.format, 5);
        assert!(upgraded.settings.safekeepers.list.iter().all(|entry| entry.was_ready == has_main));
        assert_eq!(fs::read_to_string(new.roster_file()).unwrap().parse(), Ok(new.roster()));
    }
}
