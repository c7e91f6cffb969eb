//! Branches of a followed server get the settings that give its data their meaning.

use super::{wait_level, wait_state};
use ironpage_tests::{Stock, Tenant};

#[test]
fn a_branch_gets_the_settings_of_the_followed_server_and_not_those_of_its_client() {
    let stock = Stock::init(&Stock::scratch("follow-settings").join("data"), &[]);
    let settings = "datestyle = 'German, DMY'\ntimezone = 'Asia/Tokyo'\nsearch_path = '\"it''s\", public'\napp.region = 'east'\n\
                    work_mem = '77MB'\nshared_preload_libraries = 'pg_stat_statements'\n";
    std::fs::write(stock.dir.join("postgresql.auto.conf"), settings).unwrap();
    stock.start();
    stock.sql("create role copier replication login; alter role copier set timezone = 'UTC'");
    let query = "select timestamptz '01/02/2020 00:00 UTC', current_setting('search_path'), current_setting('app.region', true)";

    for (name, role, region) in [("follow-settings", "postgres", "east"), ("follow-settings-role", "copier", "")] {
        let tenant = Tenant::named(name);
        let url = stock.url().replace("user=postgres", &format!("user={role}"));
        let client =
            [("PGTZ", "Europe/Paris"), ("PGDATESTYLE", "SQL, MDY"), ("PGOPTIONS", "-c search_path=ours -c timezone=UTC")];
        let output = tenant.cluster.command(&["follow", &url, "--tenant", name]).envs(client).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        let warning = if role == "postgres" { "'pg_stat_statements'" } else { "pg_file_settings" };
        assert!(output.status.success() && said.contains(warning), "{said}");
        wait_state(tenant.cluster, name, "streaming");
        wait_level(tenant.cluster, &stock, name);
        tenant.must(&["branch", "create", "dev", "--from", "main"]);
        let endpoint = tenant.start("dev");
        assert_eq!(tenant.cluster.sql_on(&endpoint, query), format!("01.02.2020 09:00:00 JST|\"it's\", public|{region}"));
        assert_ne!(tenant.cluster.sql_on(&endpoint, "show work_mem"), "77MB");
    }
}
